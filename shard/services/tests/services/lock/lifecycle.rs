//! Closing, settling and timeouts of `Locks`, in virtual time.

use std::time::Duration;

use quorate_replicator::{ProposeError, SessionError};
use quorate_services::lock::{LockError, LockOptions};
use quorate_shard::kv::{KvError, ReadOptions};
use tokio::time::{sleep, timeout};

use crate::lock::support::{Delivery, clients, shard};

const SECOND: Duration = Duration::from_secs(1);

#[tokio::test(start_paused = true)]
async fn close_releases_dropped_guards_and_lets_live_ones_expire() {
    let ([(locks, link)], shard) = (clients(), shard());
    let acquire = |name| locks.acquire(&shard, name, LockOptions::default());
    let live = acquire("a").await.unwrap();
    let attentive = acquire("b").await.unwrap();
    tokio::spawn(async move { attentive.lost().await });
    drop(acquire("c").await.unwrap());
    locks.close(SECOND).await;
    assert!(live.is_lost());
    assert_eq!(link.harness().rows(), 1);
    assert_eq!(link.harness().holder().unwrap().1, live.token());
    sleep(LockOptions::default().ttl).await;
    assert_eq!(link.harness().rows(), 0);
}

#[tokio::test(start_paused = true)]
async fn close_removes_waiters_and_refuses_new_ones() {
    let ([(holder, link), (locks, _)], shard) = (clients(), shard());
    let _guard = holder.acquire(&shard, "a", LockOptions::default()).await.unwrap();
    let (waited, ()) = tokio::join!(locks.acquire(&shard, "a", LockOptions::default()), async {
        sleep(SECOND).await;
        assert_eq!(link.harness().rows(), 2);
        locks.close(SECOND).await;
        assert_eq!(link.harness().rows(), 1);
    });
    let error = waited.unwrap_err();
    assert!(error.may_commit(), "the waiter may have been granted the lock: {error}");
    assert!(matches!(error, LockError::Unanswered(Some(ProposeError::Closed { .. }))), "{error}");
    let result = locks.acquire(&shard, "b", LockOptions::default()).await;
    let Err(LockError::Kv(KvError::Session(error))) = result else { panic!("{result:?}") };
    assert!(matches!(error, SessionError::Propose(ProposeError::Closed { .. })), "{error}");
    assert!(!error.may_commit());
}

#[tokio::test(start_paused = true)]
async fn acquire_may_commit_once_any_of_its_requests_may() {
    // Before the refusals, the first request is refused too, is queued, or loses its reply.
    let queued = Delivery::Answered(Duration::ZERO);
    let unanswered = Delivery::Answered(Duration::MAX);
    for (first, may_commit) in [(Delivery::Refused, false), (queued, true), (unanswered, true)] {
        let ([(holder, _), (locks, link)], shard) = (clients(), shard());
        let _guard = holder.acquire(&shard, "a", LockOptions::default()).await.unwrap();
        link.set(first);
        let options = LockOptions::default().wait(5 * SECOND);
        let (waited, ()) = tokio::join!(locks.acquire(&shard, "a", options), async {
            sleep(SECOND).await;
            link.set(Delivery::Refused);
        });
        let error = waited.unwrap_err();
        assert_eq!(error.may_commit(), may_commit, "{first:?}: {error}");
    }
}

#[tokio::test(start_paused = true)]
async fn acquire_that_is_refused_after_it_was_queued_may_commit() {
    let ([(holder, link), (locks, _)], shard) = (clients(), shard());
    let _guard = holder.acquire(&shard, "a", LockOptions::default()).await.unwrap();
    let (waited, ()) = tokio::join!(locks.acquire(&shard, "a", LockOptions::default()), async {
        sleep(SECOND).await;
        // The waiter loses its entry, and the state has no room for a new one.
        let waiters = holder.get(&shard, "a", ReadOptions::default()).await.unwrap().unwrap().1;
        assert!(holder.release_holder(&shard, "a", &waiters[0].holder).await.unwrap());
        link.harness().fill();
    });
    let error = waited.unwrap_err();
    assert!(matches!(error, LockError::RefusedLater(KvError::Refused(_))), "{error}");
    assert!(error.may_commit());
    let error = locks.acquire(&shard, "a", LockOptions::default()).await.unwrap_err();
    assert!(matches!(error, LockError::Kv(KvError::Refused(_))), "{error}");
    assert!(!error.may_commit());
}

#[tokio::test(start_paused = true)]
async fn release_may_commit_after_the_session_of_its_attempt_ended() {
    let ([(holder, _), (locks, link)], shard) = (clients(), shard());
    let guard = holder.acquire(&shard, "a", LockOptions::default()).await.unwrap();
    link.set(Delivery::Answered(Duration::MAX));
    let (released, ()) = tokio::join!(locks.release_token(&shard, "a", guard.token()), async {
        sleep(SECOND).await;
        link.set(Delivery::SessionEnded);
        // Until the first request has timed out and was resumed.
        sleep(SECOND + SECOND / 5).await;
        link.set(Delivery::Refused);
    });
    // The first request only records an intent.
    assert!(link.harness().holder().is_some());
    let error = released.unwrap_err();
    assert!(error.may_commit(), "{error}");
}

#[tokio::test(start_paused = true)]
async fn settled_waits_for_cleanup_but_not_for_live_guards() {
    let ([(locks, link)], shard) = (clients(), shard());
    let acquire = || locks.acquire(&shard, "a", LockOptions::default());
    let guard = acquire().await.unwrap();
    timeout(SECOND, acquire()).await.unwrap_err();
    timeout(SECOND, locks.settled()).await.unwrap();
    assert_eq!(link.harness().rows(), 1);
    drop(guard);
    locks.settled().await;
    assert_eq!(link.harness().rows(), 0);
}

#[tokio::test(start_paused = true)]
async fn within_outlasts_a_shorter_outage_only() {
    let ([(locks, link)], shard) = (clients(), shard());
    let locks = locks.within(20 * SECOND);
    let acquire = || locks.try_acquire(&shard, "a", LockOptions::default().ttl(60 * SECOND));
    let outage = async || {
        link.set(Delivery::Lost);
        sleep(15 * SECOND).await;
        link.set(Delivery::Answered(Duration::ZERO));
    };
    let ((), guard) = tokio::join!(outage(), acquire());
    let ((), released) = tokio::join!(outage(), guard.unwrap().release());
    assert!(released.unwrap());
    link.set(Delivery::Lost);
    assert!(matches!(acquire().await, Err(LockError::Unanswered(_))));
}
