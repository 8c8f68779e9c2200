//! The cases for event streams, subscriptions and the archive.

use std::sync::Arc;
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use parking_lot::Mutex;
use quorate_replicator::ShardKey;
use quorate_services::events::{
    Append, Appended, Archive, ArchivedStream, Archiver, Filter, GroupOptions, Head, Removed,
    Start, StorageError,
};
use quorate_shard::Kv;
use tokio::task::JoinSet;

use super::fixture::{Fixture, newest};

async fn append(fixture: &Fixture, client: usize, stream: &str, append: Append) {
    let store = fixture.store(client);
    let appended = store.append(&fixture.shard, stream, None, &append);
    let appended = fixture.must("an append is answered", appended).await;
    assert!(matches!(appended, Appended::Done { .. }), "{}: {appended:?}", fixture.case);
}

/// Of concurrent appends that expect the same last event, one succeeds as a whole. Every client
/// reads its events, with their types and their time.
pub async fn one_of_concurrent_appends_wins(clients: &[Kv]) {
    let fixture = Fixture::new("one_of_concurrent_appends_wins", clients);
    let (case, time) = (fixture.case, SystemTime::UNIX_EPOCH + Duration::from_secs(1 << 30));
    let mut tasks = JoinSet::new();
    for client in 0..3 {
        let (fixture, data) = (fixture.clone(), format!("client {client}"));
        tasks.spawn(async move {
            let append =
                Append::default().at(time).typed_event("opened", data.clone()).event(data.clone());
            let store = fixture.store(client);
            let appended = store.append(&fixture.shard, "order", Some(0), &append);
            match fixture.must("an append is answered", appended).await {
                Appended::Done { .. } => Some(data),
                Appended::Conflict { last, missed } => {
                    assert_eq!((last, missed.len()), (2, 2), "{case}: a conflict has the events");
                    None
                }
            }
        });
    }
    let winners: Vec<_> = tasks.join_all().await.into_iter().flatten().collect();
    let [winner] = &winners[..] else { panic!("{case}: one append wins; got: {winners:?}") };
    for client in 0..clients.len() {
        let store = fixture.store(client);
        let history =
            fixture.must("a stream is read", store.load(&fixture.shard, "order", newest())).await;
        let events =
            history.events.iter().map(|it| (&it.data[..], it.event_type.as_deref(), it.time()));
        let expected = [Some("opened"), None].map(|it| (winner.as_bytes(), it, Some(time)));
        assert_eq!(events.collect::<Vec<_>>(), expected, "{case}: each client reads the winner");
    }
}

/// A subscriber that resumes at its stored position gets each selected event once.
pub async fn subscriber_resumes_on_any_client(clients: &[Kv]) {
    let fixture = Fixture::new("subscriber_resumes_on_any_client", clients);
    let mut start = Start::Oldest;
    for client in 0..3 {
        let (store, data) = (fixture.store(client), format!("event {client}"));
        let subscribing = store.subscribe(&fixture.shard, Filter::default().prefix("order"), start);
        let mut subscription = fixture.must("a subscription begins", subscribing).await;
        let (batch, ()) =
            tokio::join!(fixture.must("an event is pushed", subscription.next()), async {
                append(&fixture, client + 1, "user", Append::default().event("not selected")).await;
                append(&fixture, client + 1, "order", Append::default().event(data.clone())).await;
            });
        let events: Vec<_> = batch.events.iter().map(|(_, event)| &event.data).collect();
        assert_eq!(events, [data.as_bytes()], "{}: each event arrives once", fixture.case);
        start = Start::After(batch.next);
    }
}

/// The next member of a consumer group continues at the position that the last one has committed.
pub async fn group_continues_where_its_member_left(clients: &[Kv]) {
    let fixture = Fixture::new("group_continues_where_its_member_left", clients);
    for client in 0..2 {
        let (store, data) = (fixture.store(client), format!("event {client}"));
        append(&fixture, client + 1, "order", Append::default().event(data.clone())).await;
        let options = GroupOptions::default().start(Start::Oldest).lease(Duration::from_secs(3600));
        let mut member =
            fixture.must("a member joins", store.join(&fixture.shard, "billing", options)).await;
        let batch = fixture.must("a sole member gets an event", member.next()).await;
        let events: Vec<_> = batch.events.iter().map(|(_, event)| &event.data).collect();
        assert_eq!(events, [data.as_bytes()], "{}: a group gets each event once", fixture.case);
        fixture.must("a position is committed", member.commit(batch.next)).await;
        fixture.must("a member leaves", member.leave()).await;
    }
}

/// An archive in memory.
#[derive(Default)]
struct Streams(Mutex<Vec<ArchivedStream>>);

#[async_trait]
impl Archive for Streams {
    async fn store(&self, stream: &ArchivedStream) -> Result<(), StorageError> {
        self.0.lock().push(stream.clone());
        Ok(())
    }

    async fn load(&self, _: &ShardKey, name: &str) -> Result<Vec<ArchivedStream>, StorageError> {
        Ok(self.0.lock().iter().filter(|stream| stream.name == name).cloned().collect())
    }
}

/// An archiver stores all events of a closed stream, and then the cluster deletes it.
pub async fn archived_stream_is_read_back_and_deleted(clients: &[Kv]) {
    let fixture = Fixture::new("archived_stream_is_read_back_and_deleted", clients);
    let (case, shard, store) = (fixture.case, &fixture.shard, fixture.store(0));
    append(&fixture, 1, "order", Append::default().event("opened").event("paid").status("done"))
        .await;
    let history = fixture.must("a stream is read", store.load(shard, "order", newest())).await;
    let closed = fixture.must("a stream is closed", store.archive(shard, "order", Some(2))).await;
    assert_eq!(closed, Removed::Done { last: 2 }, "{case}: a stream is closed");

    let archive = Arc::new(Streams::default());
    let archiver = Archiver::new(fixture.store(2), shard.clone(), Arc::clone(&archive) as _);
    fixture.must("a closed stream is archived", archiver.next()).await;
    let stored = fixture.must("an archive is read", archive.load(shard, "order")).await;
    let events = stored.last().map(|stream| &stream.events);
    assert_eq!(events, Some(&history.events), "{case}: the archive has all events");
    let left = fixture.must("a stream is read", store.load(shard, "order", newest())).await;
    assert_eq!((left.head, left.events), (Head::default(), Vec::new()), "{case}: nothing is left");
}
