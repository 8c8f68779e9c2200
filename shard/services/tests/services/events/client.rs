//! Client tests against an in-memory node.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_driver_local::{Local, LocalConfig};
use quorate_host::{HostConfig, Hosted};
use quorate_replicator::{Driver as _, Durability, Env, MonotonicClock, NodeId, Session, ShardKey};
use quorate_services::events::{Append, Appended, EventStore, Events, HistoryItem, Place, Saved};
use quorate_shard::kv::{KvError, KvReadError, ReadOptions};
use quorate_shard::{Extension, Kv, Shards, envelope};

use crate::events::support::APPEND;

/// Longer than any test runs.
pub(crate) const LONG: Duration = Duration::from_secs(600);

const WRITERS: u64 = 8;
const UPDATES: u64 = 25;

pub(crate) async fn open() -> (EventStore, ShardKey) {
    open_with(Events).await
}

pub(crate) async fn open_with(extension: impl Extension) -> (EventStore, ShardKey) {
    let (machine, shards) = Shards::builder().extension(extension).build();
    let mut env = Env::new(NodeId::new(1), "unused", Arc::new(MonotonicClock::new()), 1);
    env.durability = Durability::Memory;
    let local = Hosted::new(Local, HostConfig::default());
    let node = local.open(LocalConfig::default(), env, Box::new(machine)).await.unwrap();
    let kv = Kv::new(Arc::new(Session::new(node).unwrap()), &shards);
    (EventStore::new(kv).within(LONG), ShardKey::new("acme", "orders").unwrap())
}

pub(crate) fn reads() -> ReadOptions {
    ReadOptions::default().within(LONG)
}

pub(crate) fn done(appended: Result<Appended, KvError>) {
    assert!(matches!(appended, Ok(Appended::Done { .. })), "{appended:?}");
}

/// Counts events. A snapshot holds the count of the events that it covers.
fn count(state: &mut u64, past: HistoryItem<'_>) {
    match past {
        HistoryItem::Snapshot(snapshot) => {
            *state = u64::from_le_bytes((&*snapshot.data).try_into().unwrap());
        }
        HistoryItem::Event(event) => {
            *state += 1;
            assert_eq!(*state, event.number, "no event is folded twice or left out");
        }
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn concurrent_updates_count_exactly_once_while_others_trim_and_read() {
    let (store, shard) = open().await;
    let writers: Vec<_> = (0..WRITERS)
        .map(|_| {
            let (store, shard) = (store.clone(), shard.clone());
            tokio::spawn(async move {
                let mut numbers = Vec::new();
                for _ in 0..UPDATES {
                    let decide = |count: &u64| Append::default().event(count.to_string());
                    let done = store.update(&shard, "hits", count, decide).await.unwrap();
                    assert_eq!(done.state, done.last);
                    numbers.push(done.last);
                }
                numbers
            })
        })
        .collect();

    // Read the feed, and trim the events that have been read.
    let (mut seen, mut place) = (0, Place::default());
    while seen < WRITERS * UPDATES {
        let feed = store.feed(&shard, place, 7, reads()).await.unwrap();
        assert!(!feed.lost);
        for (stream, event) in &feed.events {
            seen += 1;
            assert_eq!((stream.as_str(), event.number), ("hits", seen), "none lost, none twice");
            assert_eq!(event.data, (seen - 1).to_string());
        }
        place = feed.next;
        if seen > 0 && !feed.events.is_empty() {
            let saved = store.save(&shard, "hits", seen, &seen.to_le_bytes()).await.unwrap();
            assert_eq!(saved, Saved::Done);
            store.trim(&shard, "hits", place).await.unwrap();
        }
    }

    let mut numbers = BTreeSet::new();
    for writer in writers {
        numbers.extend(writer.await.unwrap());
    }
    assert!(numbers.into_iter().eq(1..=WRITERS * UPDATES));
    let history = store.load(&shard, "hits", reads()).await.unwrap();
    assert_eq!(history.head.last, WRITERS * UPDATES);
}

#[tokio::test(flavor = "multi_thread")]
async fn only_one_append_with_the_same_expected_number_succeeds() {
    let (store, shard) = open().await;
    let writers: Vec<_> = (0..20)
        .map(|writer: u64| {
            let (store, shard) = (store.clone(), shard.clone());
            tokio::spawn(async move {
                let append = Append::default().event(writer.to_string());
                (writer, store.append(&shard, "first", Some(0), &append).await.unwrap())
            })
        })
        .collect();
    let (mut winners, mut told) = (Vec::new(), Vec::new());
    for writer in writers {
        match writer.await.unwrap() {
            (writer, Appended::Done { last: 1, .. }) => winners.push(writer.to_string()),
            (_, Appended::Conflict { last: 1, missed }) => told.extend(missed),
            other => panic!("{other:?}"),
        }
    }
    assert_eq!((winners.len(), told.len()), (1, 19));
    assert!(told.iter().all(|event| event.data == winners[0]));
}

#[tokio::test(flavor = "multi_thread")]
async fn empty_update_after_conflict_returns_the_latest_state() {
    let (store, shard) = open().await;
    let (kv, other) = (store.kv().clone(), shard.clone());
    let mut is_first = true;
    let decide = |_: &u64| {
        if !std::mem::take(&mut is_first) {
            return Append::default();
        }
        // Another writer appends between the update's read and its append.
        let body = ("stream", None::<u64>, [Bytes::from("theirs")], None::<&str>, [(); 0]);
        let faster = kv.session().begin(&other, envelope::encode_op(APPEND, &body), None);
        let (store, runtime) = (store.clone(), tokio::runtime::Handle::current());
        done(std::thread::spawn(move || runtime.block_on(store.resume(faster))).join().unwrap());
        Append::default().event("ours")
    };
    let updated = store.update(&shard, "stream", count, decide).await.unwrap();
    assert_eq!((updated.state, updated.last, updated.revision), (1, 1, 1));
}

/// A cluster restored from an older copy has different events at the same positions.
#[tokio::test]
async fn reading_ahead_of_the_feed_is_an_error() {
    let (store, shard) = open().await;
    done(store.append(&shard, "stream", None, &Append::default().event("e")).await);
    let feed = async |revision| {
        let after = Place { revision, number: 1 };
        store.feed(&shard, after, 10, reads()).await.map(|feed| feed.events.len())
    };
    assert_eq!(feed(1).await, Ok(0));
    assert!(matches!(feed(2).await, Err(KvReadError::NotReached { at_least: 2, revision: 1, .. })));
}

#[tokio::test]
async fn a_long_stream_is_loaded_page_by_page() {
    let (store, shard) = open().await;
    let events = |count| (0..count).fold(Append::default(), |append, _| append.event("e"));
    for _ in 0..3 {
        done(store.append(&shard, "long", None, &events(900)).await);
    }
    let all = store.events(&shard, "long", 0, reads()).await.unwrap();
    assert!(all.events.iter().map(|event| event.number).eq(1..=2700));
    let saved = store.save(&shard, "long", 1200, b"early").await.unwrap();
    assert_eq!(saved, Saved::Done);
    let history = store.load(&shard, "long", reads()).await.unwrap();
    assert_eq!(history.snapshot.unwrap().data, "early");
    assert!(history.events.iter().map(|event| event.number).eq(1201..=2700));
    assert_eq!(store.trim(&shard, "long", Place::END).await.unwrap(), 1200);

    let refused = store.append(&shard, "long", None, &events(1001)).await.unwrap_err();
    assert_eq!(refused.to_string(), "number of events is 1001, at most 1000 are allowed");
}

#[tokio::test]
async fn resumed_append_is_applied_once_and_returns_the_same_result() {
    let (store, shard) = open().await;
    let body = ("stream", Some(0), ["once"; 0], Some("open"), [("l", "x")]);
    let payload = envelope::encode_op(APPEND, &body);
    let attempt = store.kv().session().begin(&shard, payload, None);
    let done = store.resume(attempt.clone()).await.unwrap();
    assert!(matches!(done, Appended::Done { last: 0, revision: 1 }), "{done:?}");
    assert_eq!(store.resume(attempt).await.unwrap(), done);
    assert_eq!(store.load(&shard, "stream", reads()).await.unwrap().revision, 1);
}
