//! Locks that outlive their guard, and holders that resume them.

use std::time::Duration;

use quorate_services::lock::{LockError, LockOptions};
use quorate_shard::kv::ReadOptions;
use tokio::time::{sleep, timeout};

use crate::lock::support::{Delivery, clients, shard};

const TTL: Duration = Duration::from_secs(1);

fn named(holder: &str) -> LockOptions {
    LockOptions::default().ttl(TTL).holder(holder)
}

#[tokio::test(start_paused = true)]
async fn restarted_holder_resumes_its_lock_with_the_same_token() {
    let ([(before, link), (after, _)], shard) = (clients(), shard());
    let token = before.acquire(&shard, "a", named("ann")).await.unwrap().detach();
    before.close(TTL).await;
    let refused = after.try_acquire(&shard, "a", named("bob")).await.unwrap_err();
    assert!(matches!(&refused, LockError::Held { by, .. } if by == "ann"), "{refused}");
    let guard = after.try_acquire(&shard, "a", named("ann")).await.unwrap();
    sleep(5 * TTL).await;
    assert_eq!((guard.token(), guard.is_lost()), (token, false));
    assert!(guard.release().await.unwrap());
    assert_eq!(link.harness().rows(), 0);
}

#[tokio::test(start_paused = true)]
async fn detached_lock_lasts_as_long_as_it_is_renewed_by_hand() {
    let ([(locks, link)], shard) = (clients(), shard());
    let token = locks.acquire(&shard, "a", named("ann")).await.unwrap().detach();
    assert!(!locks.renew(&shard, "a", token + 1, TTL).await.unwrap());
    assert!(locks.renew(&shard, "a", token, 5 * TTL).await.unwrap());
    sleep(4 * TTL).await;
    assert_eq!(link.harness().holder(), Some(("ann".into(), token)));
    sleep(2 * TTL).await;
    assert!(!locks.renew(&shard, "a", token, TTL).await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn restarted_waiter_keeps_its_position() {
    let ([(locks, link)], shard) = (clients(), shard());
    for holder in ["holder", "ann", "bob"] {
        link.harness().acquire(holder, 60_000, 60_000);
    }
    let (guard, released) = tokio::join!(locks.acquire(&shard, "a", named("ann")), async {
        sleep(TTL).await;
        locks.release_holder(&shard, "a", "holder").await
    });
    assert!(released.unwrap());
    let info = locks.inspect(&shard, "a", ReadOptions::default()).await.unwrap().unwrap();
    assert_eq!((info.lock.token, info.waiters.len()), (guard.unwrap().token(), 1));
}

#[tokio::test(start_paused = true)]
async fn failed_or_cancelled_resume_keeps_the_lock() {
    let ([(locks, link)], shard) = (clients(), shard());
    let token = locks.acquire(&shard, "a", named("ann").ttl(100 * TTL)).await.unwrap().detach();
    link.set(Delivery::Answered(TTL / 2));
    timeout(TTL / 4, locks.acquire(&shard, "a", named("ann"))).await.unwrap_err();
    locks.settled().await;
    link.set(Delivery::Lost);
    locks.try_acquire(&shard, "a", named("ann")).await.unwrap_err();
    link.set(Delivery::Answered(Duration::ZERO));
    locks.settled().await;
    assert_eq!(link.harness().holder(), Some(("ann".into(), token)));
}

#[tokio::test(start_paused = true)]
async fn cancelled_waiter_with_a_name_leaves_the_queue() {
    let ([(locks, link)], shard) = (clients(), shard());
    link.harness().acquire("holder", 60_000, 0);
    timeout(TTL, locks.acquire(&shard, "a", named("ann"))).await.unwrap_err();
    locks.settled().await;
    assert_eq!(link.harness().rows(), 1);
}

#[tokio::test(start_paused = true)]
async fn background_release_does_not_end_the_next_claim_of_the_same_holder() {
    let ([(locks, link)], shard) = (clients(), shard());
    let options = || named("ann").ttl(100 * TTL);
    let first = locks.acquire(&shard, "a", options()).await.unwrap();
    link.set(Delivery::Lost);
    drop(first);
    sleep(TTL).await;
    link.set(Delivery::Answered(Duration::ZERO));
    let second = locks.acquire(&shard, "a", options()).await.unwrap();
    locks.settled().await;
    assert_eq!(link.harness().holder(), Some(("ann".into(), second.token())));
}
