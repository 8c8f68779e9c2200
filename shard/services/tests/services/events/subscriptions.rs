//! Subscriptions and consumers against an in-memory node.

use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::task::{Context, Wake, Waker};
use std::time::Duration;

use quorate_replicator::ShardKey;
use quorate_services::events::protocol::{self, Follow};
use quorate_services::events::{
    Append, Batch, Consumer, EventStore, Filter, GroupOptions, Place, Start, SubscriptionError,
};
use quorate_shard::envelope;
use quorate_shard::kv::Op;

use crate::events::client::{LONG, done, open, reads};
use crate::events::support::harness;

async fn append(store: &EventStore, shard: &ShardKey, stream: &str) {
    done(store.append(shard, stream, None, &Append::default().event("")).await);
}

fn names(batch: &Batch) -> Vec<String> {
    batch.events.iter().map(|(stream, event)| format!("{stream}{}", event.number)).collect()
}

#[test]
fn waiting_reader_is_woken_only_by_its_streams() {
    #[derive(Default)]
    struct Flag(AtomicBool);
    impl Wake for Flag {
        fn wake(self: Arc<Self>) {
            self.0.store(true, Relaxed);
        }
    }
    let mut harness = harness();
    let (kv, shard, woken) = (harness.shards.kv(), harness.shard.clone(), Arc::<Flag>::default());
    let filter = Filter::default().stream("a");
    let request =
        Follow { after: Place::default(), max: 9, filter, partitions: u32::MAX, since: 0 };
    let query = envelope::encode_op(protocol::FOLLOW, &request);
    let waker = Waker::from(Arc::clone(&woken));
    let context = &mut Context::from_waker(&waker);
    let read = || kv.waiting_query(&shard, &query, std::future::pending());
    let mut waiting = pin!(read());
    assert!(waiting.as_mut().poll(context).is_pending());
    let _ = harness.append("ab", 1).unwrap();
    harness.propose(Op::put(b"a", b"").encode());
    assert!(!woken.0.load(Relaxed));
    let _ = harness.append("a", 1).unwrap();
    assert!(woken.0.load(Relaxed) && waiting.poll(context).is_ready());
    assert!(pin!(read()).poll(context).is_ready());
}

#[tokio::test]
async fn subscriber_that_resumes_at_its_position_misses_and_repeats_nothing() {
    let (store, shard) = open().await;
    let filter = || Filter::default().prefix("a");
    let write = async {
        for _ in 0..50 {
            append(&store, &shard, "a").await;
            append(&store, &shard, "b").await;
        }
    };
    let read = async {
        let (mut seen, mut position) = (Vec::new(), Place::default());
        while seen.len() < 50 {
            let start = Start::After(position);
            let mut subscription = store.subscribe(&shard, filter(), start).await.unwrap();
            let batch = subscription.next().await.unwrap();
            seen.extend(names(&batch));
            position = batch.next;
            // A crash loses this batch, together with its position.
            subscription.poll(Duration::ZERO).await.unwrap();
        }
        seen
    };
    let ((), seen) = tokio::join!(write, read);
    assert_eq!(seen, Vec::from_iter((1..=50).map(|number| format!("a{number}"))));

    let mut new = store.subscribe(&shard, filter(), Start::Now).await.unwrap();
    let (batch, ()) = tokio::join!(new.next(), append(&store, &shard, "a"));
    assert_eq!(names(&batch.unwrap()), ["a51"]);
    let ahead = Start::After(Place { revision: 999, number: 0 });
    store.subscribe(&shard, filter(), ahead).await.unwrap_err();
}

#[tokio::test]
async fn loss_is_reported_once_and_not_for_events_removed_before_the_start() {
    let (store, shard) = open().await;
    let subscribe = async || store.subscribe(&shard, Filter::default(), Start::Oldest).await;
    let mut early = subscribe().await.unwrap();
    append(&store, &shard, "a").await;
    append(&store, &shard, "b").await;
    let _ = store.delete(&shard, "a", None).await.unwrap();
    assert!(matches!(early.next().await, Err(SubscriptionError::Lost)));
    assert_eq!(names(&early.next().await.unwrap()), ["b1"]);
    assert_eq!(names(&subscribe().await.unwrap().next().await.unwrap()), ["b1"]);
}

/// Handles and commits what a consumer has, and checks the order in each stream.
async fn drain(consumer: &mut Consumer, seen: &mut BTreeMap<String, u64>) -> usize {
    let mut count = 0;
    consumer.commit(Place::default()).await.unwrap();
    loop {
        let batch = consumer.poll(Duration::ZERO).await.unwrap();
        for (stream, event) in &batch.events {
            let previous = seen.insert(stream.clone(), event.number).unwrap_or(0);
            assert_eq!(event.number, previous + 1, "{stream}");
        }
        count += batch.events.len();
        assert!(consumer.commit(batch.next).await.unwrap());
        if !batch.more {
            return count;
        }
    }
}

#[tokio::test]
async fn consumers_share_the_streams_and_continue_where_others_stopped() {
    let (store, shard) = open().await;
    let write = async || {
        for stream in 0..40 {
            append(&store, &shard, &stream.to_string()).await;
        }
    };
    let join = async || store.join(&shard, "g", GroupOptions::default().lease(LONG)).await.unwrap();
    let (mut first, mut second, seen) = (join().await, join().await, &mut BTreeMap::new());
    write().await;
    let shares = [drain(&mut first, seen).await, drain(&mut second, seen).await];
    assert!(shares[0] + shares[1] == 40 && shares[0] > 0 && shares[1] > 0, "{shares:?}");

    write().await;
    drain(&mut second, seen).await;
    // The first member stops in the middle of a batch, behind the second.
    let batch = first.next().await.unwrap();
    assert_eq!(first.next().await.unwrap().events, batch.events, "it was not committed");
    let (stream, event) = &batch.events[0];
    seen.insert(stream.clone(), event.number);
    first.commit(event.place()).await.unwrap();
    first.leave().await.unwrap();
    write().await;
    drain(&mut second, seen).await;
    assert_eq!(Vec::from_iter(seen.values().copied()), [3; 40]);
}

#[tokio::test]
async fn receipt_commits_the_batch_and_continues_the_member() {
    let (store, shard) = open().await;
    append(&store, &shard, "a").await;
    let mut options = GroupOptions::default().lease(LONG);
    let mut consumer = store.join(&shard, "g", options.clone()).await.unwrap();
    assert_eq!(names(&consumer.next().await.unwrap()), ["a1"]);
    append(&store, &shard, "a").await;
    options.receipt = Some(consumer.receipt());
    let mut consumer = store.join(&shard, "g", options.clone()).await.unwrap();
    assert_eq!(names(&consumer.next().await.unwrap()), ["a2"]);
    assert!(store.remove_group(&shard, "g").await.unwrap());
    store.join(&shard, "g", options).await.unwrap_err();
}

#[tokio::test]
async fn group_learns_of_each_loss_once_although_its_member_starts_again() {
    let (store, shard) = open().await;
    let join = async || store.join(&shard, "g", GroupOptions::default().lease(LONG)).await.unwrap();
    let start = async || {
        let mut consumer = join().await;
        let batch = consumer.next().await;
        consumer.leave().await.unwrap();
        batch
    };
    join().await.leave().await.unwrap();
    append(&store, &shard, "kept").await;
    for erased in ["a", "b"] {
        append(&store, &shard, erased).await;
        let _ = store.delete(&shard, erased, None).await.unwrap();
        assert!(matches!(start().await, Err(SubscriptionError::Lost)));
        assert_eq!(names(&start().await.unwrap()), ["kept1"]);
    }
}

#[tokio::test]
async fn batch_is_committed_in_steps_and_its_streams_move_only_after_the_last() {
    let (store, shard) = open().await;
    let mut options = GroupOptions::default().lease(LONG);
    let mut consumer = store.join(&shard, "g", options.clone()).await.unwrap();
    for _ in 0..4 {
        append(&store, &shard, "a").await;
    }
    let places =
        Vec::from_iter(consumer.next().await.unwrap().events.iter().map(|it| it.1.place()));
    let position = async || store.groups(&shard, reads()).await.unwrap()[0].position;
    for place in &places[..2] {
        assert!(consumer.commit(*place).await.unwrap());
        assert_eq!(position().await, *place);
    }
    options.receipt = Some(consumer.receipt());
    store.join(&shard, "g", options).await.unwrap();
    assert_eq!(position().await, places[1], "the receipt skips no event");

    assert!(consumer.renew().await.unwrap());
    let mut other = store.join(&shard, "g", GroupOptions::default().lease(LONG)).await.unwrap();
    for (place, has_moved) in [(places[2], false), (places[3], true)] {
        assert!(consumer.commit(place).await.unwrap());
        other.commit(Place::default()).await.unwrap();
        assert_eq!(other.is_settled(), has_moved);
    }
}

/// Joins the group `g`, and returns the options with which a call continues as that member.
async fn with_receipt(store: &EventStore, shard: &ShardKey) -> GroupOptions {
    let mut options = GroupOptions::default().lease(LONG);
    options.receipt = Some(store.join(shard, "g", options.clone()).await.unwrap().receipt());
    options
}

#[tokio::test]
async fn repeated_call_with_a_receipt_reports_the_loss_again() {
    let (store, shard) = open().await;
    let options = with_receipt(&store, &shard).await;
    append(&store, &shard, "a").await;
    append(&store, &shard, "b").await;
    let _ = store.delete(&shard, "a", None).await.unwrap();
    let mut later = options.clone();
    for _ in 0..2 {
        let mut consumer = store.join(&shard, "g", options.clone()).await.unwrap();
        assert!(matches!(consumer.next().await, Err(SubscriptionError::Lost)));
        later.receipt = Some(consumer.receipt());
    }
    let mut consumer = store.join(&shard, "g", later).await.unwrap();
    assert_eq!(names(&consumer.next().await.unwrap()), ["b1"]);
}

#[tokio::test]
async fn repeated_call_reports_the_loss_of_a_stream_that_it_has_just_taken_over() {
    let (store, shard) = open().await;
    let first = store.join(&shard, "g", GroupOptions::default().lease(LONG)).await.unwrap();
    let options = with_receipt(&store, &shard).await;
    append(&store, &shard, "a").await;
    let _ = store.delete(&shard, "a", None).await.unwrap();
    first.leave().await.unwrap();
    for _ in 0..2 {
        let mut consumer = store.join(&shard, "g", options.clone()).await.unwrap();
        assert!(matches!(consumer.poll(Duration::ZERO).await, Err(SubscriptionError::Lost)));
    }
}

/// Returns two members of a group with half of the partitions each, and a stream of each.
async fn two_members(store: &EventStore, shard: &ShardKey) -> ([Consumer; 2], [String; 2]) {
    let join = async || store.join(shard, "g", GroupOptions::default().lease(LONG)).await.unwrap();
    let (mut members, mut streams) = ([join().await, join().await], <[String; 2]>::default());
    for number in 0..8 {
        append(store, shard, &format!("s{number}")).await;
    }
    for (member, stream) in members.iter_mut().zip(&mut streams) {
        member.commit(Place::default()).await.unwrap();
        let batch = member.next().await.unwrap();
        *stream = batch.events[0].0.clone();
        member.commit(batch.next).await.unwrap();
    }
    (members, streams)
}

async fn lose(store: &EventStore, shard: &ShardKey, stream: &str) {
    append(store, shard, stream).await;
    let _ = store.delete(shard, stream, None).await.unwrap();
}

/// Polls until the member has caught up, and returns whether it has reported a loss.
async fn reports_loss(member: &mut Consumer) -> bool {
    loop {
        match member.poll(Duration::ZERO).await {
            Ok(batch) if batch.more => {}
            polled => return matches!(polled, Err(SubscriptionError::Lost)),
        }
    }
}

#[tokio::test]
async fn own_loss_hides_none_in_the_streams_that_a_member_takes_over() {
    let (store, shard) = open().await;
    let ([mut first, second], streams) = two_members(&store, &shard).await;
    lose(&store, &shard, &streams[1]).await;
    lose(&store, &shard, &streams[0]).await;
    assert!(reports_loss(&mut first).await && !reports_loss(&mut first).await);
    second.leave().await.unwrap();
    first.commit(Place::default()).await.unwrap();
    assert!(reports_loss(&mut first).await && !reports_loss(&mut first).await);
}

#[tokio::test]
async fn reported_loss_hides_no_later_one_from_a_new_member() {
    let (store, shard) = open().await;
    let ([mut first, mut second], streams) = two_members(&store, &shard).await;
    lose(&store, &shard, &streams[0]).await;
    assert!(reports_loss(&mut first).await && !reports_loss(&mut second).await);
    first.leave().await.unwrap();
    second.leave().await.unwrap();
    lose(&store, &shard, &streams[1]).await;
    let mut third = store.join(&shard, "g", GroupOptions::default()).await.unwrap();
    assert!(reports_loss(&mut third).await && !reports_loss(&mut third).await);
}

#[tokio::test]
async fn receipt_of_another_namespace_is_refused() {
    let ((store, shard), other) = (open().await, ShardKey::new("acme", "other").unwrap());
    let (options, _) = (with_receipt(&store, &shard).await, with_receipt(&store, &other).await);
    let refused = store.join(&other, "g", options).await.unwrap_err();
    assert!(refused.to_string().contains("another group or namespace"), "{refused}");
}

#[tokio::test]
async fn stalled_poll_takes_no_stream_from_its_repeat() {
    let (store, shard) = open().await;
    let options = with_receipt(&store, &shard).await;
    let mut stalled = store.join(&shard, "g", options.clone()).await.unwrap();
    // This makes its next poll begin with a sync.
    stalled.renew().await.unwrap();
    append(&store, &shard, "a").await;
    let mut repeat = store.join(&shard, "g", options.clone()).await.unwrap();
    assert_eq!(names(&repeat.poll(Duration::ZERO).await.unwrap()), ["a1"]);
    let mut other = store.join(&shard, "g", GroupOptions::default().lease(LONG)).await.unwrap();
    stalled.poll(Duration::ZERO).await.unwrap();
    other.commit(Place::default()).await.unwrap();
    assert!(!other.is_settled());

    let mut next = options;
    next.receipt = Some(repeat.receipt());
    store.join(&shard, "g", next).await.unwrap();
    other.commit(Place::default()).await.unwrap();
    assert!(other.is_settled());
}

#[tokio::test]
async fn repeat_with_a_key_gets_no_stream_of_another_member() {
    let (store, shard) = open().await;
    let options = GroupOptions::default().lease(LONG);
    let keyed = || EventStore::new(store.kv().once("key", b"next", LONG).unwrap()).within(LONG);
    keyed().join(&shard, "g", options.clone()).await.unwrap().leave().await.unwrap();
    let mut owner = store.join(&shard, "g", options.clone()).await.unwrap();
    append(&store, &shard, "a").await;
    assert_eq!(names(&owner.next().await.unwrap()), ["a1"]);
    let mut repeat = keyed().join(&shard, "g", options).await.unwrap();
    assert_eq!(repeat.poll(Duration::ZERO).await.unwrap().events, []);
}

#[tokio::test]
async fn late_call_takes_no_stream_from_a_member_with_a_batch() {
    let (store, shard) = open().await;
    append(&store, &shard, "a").await;
    let options = with_receipt(&store, &shard).await;
    let mut busy = store.join(&shard, "g", options.clone()).await.unwrap();
    let batch = busy.next().await.unwrap();
    let mut other = store.join(&shard, "g", GroupOptions::default().lease(LONG)).await.unwrap();
    store.join(&shard, "g", options).await.unwrap();
    other.commit(Place::default()).await.unwrap();
    assert!(!other.is_settled());
    busy.commit(batch.next).await.unwrap();
    other.commit(Place::default()).await.unwrap();
    assert!(other.is_settled());
}

#[tokio::test]
async fn new_group_reports_a_loss_only_after_a_given_position() {
    let (store, shard) = open().await;
    for stream in ["a", "b", "c"] {
        append(&store, &shard, stream).await;
    }
    let _ = store.delete(&shard, "b", None).await.unwrap();
    let mut oldest = store.join(&shard, "oldest", GroupOptions::default()).await.unwrap();
    let first = oldest.next().await.unwrap().events[0].1.place();
    let options = GroupOptions::default().start(Start::After(first));
    let mut resumed = store.join(&shard, "resumed", options).await.unwrap();
    assert!(matches!(resumed.next().await, Err(SubscriptionError::Lost)));
    assert_eq!(names(&resumed.next().await.unwrap()), ["c1"]);
}

#[tokio::test]
async fn member_that_only_renews_and_polls_shares_its_streams() {
    let (store, shard) = open().await;
    append(&store, &shard, "a").await;
    let join = async || store.join(&shard, "g", GroupOptions::default().lease(LONG)).await.unwrap();
    let (mut first, mut second) = (join().await, join().await);
    first.next().await.unwrap();
    assert!(first.renew().await.unwrap());
    first.poll(Duration::ZERO).await.unwrap();
    second.commit(Place::default()).await.unwrap();
    assert!(second.is_settled());
}
