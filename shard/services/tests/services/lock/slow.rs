//! Locks on a cluster that answers slowly.

use std::sync::atomic::Ordering;
use std::time::Duration;

use quorate_services::lock::LockOptions;
use tokio::time::{Instant, sleep};

use crate::lock::support::{Delivery, clients, shard};

const TTL: Duration = Duration::from_secs(10);

#[tokio::test(start_paused = true)]
async fn lock_is_held_while_a_renewal_fits_into_four_fifths_of_its_ttl() {
    let [(locks, link)] = clients();
    let guard = locks.acquire(&shard(), "a", LockOptions::default().ttl(TTL)).await.unwrap();
    for ms in [5900, 6900, 7400, 7650, 0, 5900, 0] {
        link.set(Delivery::Answered(Duration::from_millis(ms)));
        sleep(10 * TTL).await;
        assert!(!guard.is_lost(), "at a latency of {ms} ms");
    }
    let before = link.proposed.load(Ordering::SeqCst);
    sleep(10 * TTL).await;
    assert!(link.proposed.load(Ordering::SeqCst) - before <= 51, "the usual interval returns");
}

#[tokio::test(start_paused = true)]
async fn slow_renewals_count_from_their_requests() {
    let [(locks, link)] = clients();
    let guard = locks.acquire(&shard(), "a", LockOptions::default().ttl(TTL)).await.unwrap();
    link.set(Delivery::Answered(Duration::from_secs(4)));
    sleep(3 * TTL).await;
    link.set(Delivery::Lost);
    let last_applied_by = Instant::now();
    guard.lost().await;
    assert!(last_applied_by.elapsed() <= TTL - TTL / 5);
}

#[tokio::test(start_paused = true)]
async fn lock_is_acquired_although_each_request_takes_longer_than_the_first_timeout() {
    let [(locks, link)] = clients();
    locks.acquire(&shard(), "b", LockOptions::default()).await.unwrap().detach();
    link.set(Delivery::Answered(Duration::from_secs(3)));
    let guard = locks.acquire(&shard(), "a", LockOptions::default().ttl(TTL)).await.unwrap();
    sleep(10 * TTL).await;
    assert!(!guard.is_lost());
}
