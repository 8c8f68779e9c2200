//! A watcher and a subscriber that keep their positions through everything, and a consumer group.

use std::time::Duration;

use quorate::events::{Event, EventStore, Filter, GroupOptions, Place, Start, SubscriptionError};
use quorate::kv::Scan;
use quorate::watch::{WatchCursor, WatchError, WatchEvent, WatchOptions};
use quorate::{Bytes, Client};

use super::model::{ORDERS, Record, State, Violations, shard};
use super::users::read_options;
use crate::common::wait::PATIENCE;

/// A reader's position, and the records before it.
#[derive(Debug, Default)]
pub(super) struct Reader<P> {
    position: P,
    seen: Vec<Record>,
    /// Whether the history has forked since the last read. Only then may the position be refused.
    pub(super) has_missed_fork: bool,
}

impl<P: std::fmt::Debug> Reader<P> {
    /// Returns whether the reader can continue in `history`, given the cluster's answer.
    fn continues(&mut self, is_refused: bool, history: &[Record], all: &mut Violations) -> bool {
        let (position, is_valid) = (&self.position, history.starts_with(&self.seen));
        if is_refused && !self.has_missed_fork {
            all.report(format!("{position:?} is refused, although the history has not forked"));
        } else if !is_refused && !is_valid {
            let lost = self.seen.iter().filter(|record| !history.contains(record)).count();
            all.report(format!("{position:?} is accepted, but follows {lost} lost records"));
        }
        self.has_missed_fork = false;
        is_valid && !is_refused
    }

    fn receive(&mut self, record: Record, history: &[Record]) {
        assert_eq!(Some(&record), history.get(self.seen.len()), "after {:?}", self.position);
        self.seen.push(record);
    }
}

/// The last revision that a watcher has seen.
#[derive(Debug, Default)]
pub(super) struct WatchedRevision(u64);

impl Reader<WatchedRevision> {
    pub(super) async fn catch_up(&mut self, client: &Client, state: &State, all: &mut Violations) {
        let revision = revision(client).await;
        // A watch would wait for the revision. The writers report that it went back.
        if self.position.0 > revision {
            return;
        }
        let watch_after = async |revision| {
            let options = WatchOptions::default().after(WatchCursor::after(revision));
            client.watch(&shard(ORDERS), options.within(PATIENCE)).await
        };
        let mut watch = watch_after(self.position.0).await;
        let is_refused = matches!(watch, Err(WatchError::Compacted { .. }));
        if !self.continues(is_refused, &state.changes, all) {
            // The watcher reads the keys again, as `check_state` does.
            (self.position.0, self.seen) = (revision, state.changes.clone());
            watch = watch_after(revision).await;
        }
        let mut watch = watch.unwrap();
        while watch.cursor().revision() < revision {
            if let WatchEvent::Change { change, .. } = watch.next().await.unwrap() {
                let value = change.entry.map(|entry| entry.value);
                let record = Record { revision: change.revision, name: change.key, value };
                self.receive(record, &state.changes);
            }
        }
        assert_eq!(self.seen, state.changes, "the watcher has missed changes");
        self.position.0 = revision;
    }
}

impl Reader<Place> {
    pub(super) async fn catch_up(&mut self, client: &Client, state: &State, all: &mut Violations) {
        if self.position.revision > revision(client).await {
            return;
        }
        let (store, shard) = (event_store(client), shard(ORDERS));
        let subscribe = async |start| store.subscribe(&shard, Filter::default(), start).await;
        let start = if self.seen.is_empty() { Start::Oldest } else { Start::After(self.position) };
        let first = loop {
            match subscribe(start).await.unwrap().poll(Duration::ZERO).await {
                Err(error) if error.is_transient() => {}
                result => break result,
            }
        };
        let is_refused = matches!(first, Err(SubscriptionError::Lost));
        let mut subscription = if self.continues(is_refused, &state.events, all) {
            subscribe(start).await.unwrap()
        } else {
            self.seen.clear();
            subscribe(Start::Oldest).await.unwrap()
        };
        while self.seen.len() < state.events.len() {
            let batch = subscription.next().await.unwrap();
            batch.events.iter().for_each(|event| self.receive(record(event), &state.events));
            self.position = batch.next;
        }
    }
}

/// Joins the consumer group, and commits `count` events. The next member gets the others again.
pub(super) async fn consume(client: &Client, state: &mut State, count: usize) {
    let options = GroupOptions::default().lease(10 * PATIENCE);
    let mut consumer = event_store(client).join(&shard(ORDERS), "billing", options).await.unwrap();
    let end = state.consumed + count;
    while state.consumed < end {
        let batch = consumer.next().await.unwrap();
        let handled = &batch.events[..batch.events.len().min(end - state.consumed)];
        let records: Vec<_> = handled.iter().map(record).collect();
        assert_eq!(records, state.events[state.consumed..][..handled.len()], "the group's events");
        assert!(consumer.commit(handled.last().unwrap().1.place()).await.unwrap());
        state.consumed += handled.len();
    }
    consumer.leave().await.unwrap();
}

pub(super) fn event_store(client: &Client) -> EventStore {
    client.event_store().clone().within(PATIENCE)
}

pub(super) fn record((stream, event): &(String, Event)) -> Record {
    let name = Bytes::from(stream.clone());
    Record { revision: event.revision, name, value: Some(event.data.clone()) }
}

async fn revision(client: &Client) -> u64 {
    client.kv().scan(&shard(ORDERS), &Scan::all(), read_options()).await.unwrap().revision
}
