//! Methods that are called in a `select!` loop, beside a branch that is faster than a round trip.

use std::time::Duration;

use quorate::events::{Append, Filter, GroupOptions, Start, SubscriptionError};
use quorate::testing::LinkFaults;
use tokio::time::{sleep, timeout};

use super::{nodes, raft, shard};

const TICK: Duration = Duration::from_millis(5);

/// Cancels `call` at each tick until it returns.
async fn beside_ticks<T>(mut call: impl AsyncFnMut() -> T) -> T {
    for _ in 0..200 {
        if let Ok(result) = timeout(TICK, call()).await {
            return result;
        }
    }
    panic!("the call starts over after each cancellation");
}

#[tokio::test(start_paused = true)]
async fn cancelled_calls_make_progress_and_repeat_no_write() {
    let cluster = raft("").await;
    let [leader, follower] = nodes(&cluster);
    let (store, shard) = (follower.event_store(), shard());
    let mut subscription = store.subscribe(&shard, Filter::default(), Start::Oldest).await.unwrap();
    let mut consumer = store.join(&shard, "g", GroupOptions::default()).await.unwrap();
    let mut observer = follower.locks().election(&shard, "boss").observe();
    for stream in ["erased", "kept"] {
        let _ = store.append(&shard, stream, None, &Append::default().event("")).await.unwrap();
    }
    let _ = store.delete(&shard, "erased", None).await.unwrap();
    cluster.hub().set_faults(&LinkFaults::none().delay(2 * TICK..=2 * TICK)).unwrap();
    // Now each reader needs a barrier, and the consumer a sync.
    sleep(Duration::from_secs(6)).await;
    let accepted = || leader.status().groups[0].accepted;
    let before = accepted();

    let lost = beside_ticks(async || subscription.next().await).await;
    assert!(matches!(lost, Err(SubscriptionError::Lost)));
    assert_eq!(beside_ticks(async || observer.next().await).await, Ok(None));
    let lost = beside_ticks(async || consumer.next().await).await;
    assert!(matches!(lost, Err(SubscriptionError::Lost)));
    let batch = beside_ticks(async || consumer.next().await).await.unwrap();
    assert_eq!(batch.events.len(), 1);
    assert!(beside_ticks(async || consumer.renew().await).await.unwrap());
    assert!(beside_ticks(async || consumer.commit(batch.next).await).await.unwrap());
    assert_eq!(accepted() - before, 4, "a sync, the loss, the renewal and the commit");
}

#[tokio::test(start_paused = true)]
async fn short_poll_does_not_continue_a_cancelled_long_one() {
    let cluster = raft("").await;
    let [node] = nodes(&cluster);
    let (store, shard) = (node.event_store(), shard());
    let mut subscription = store.subscribe(&shard, Filter::default(), Start::Now).await.unwrap();
    timeout(TICK, subscription.next()).await.unwrap_err();
    timeout(TICK, subscription.poll(Duration::ZERO)).await.unwrap().unwrap();
}
