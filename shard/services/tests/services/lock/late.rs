//! Requests that a stalled node delivers after a later client has resumed the lock or lease.

use std::time::Duration;

use quorate_services::lock::{LockError, LockOptions, Locks, protocol};
use quorate_shard::kv::ReadOptions;
use tokio::time::timeout;

use crate::lock::support::{Delivery, Link, builder, clients, shard};

const TTL: Duration = Duration::from_secs(1);
const LONG: Duration = Duration::from_secs(30);
const ANSWERED: Delivery = Delivery::Answered(Duration::ZERO);

fn ann() -> LockOptions {
    LockOptions::default().ttl(TTL).holder("ann")
}

/// Lets `end` stall at each of its requests in turn, and delivers them after a new acquire.
async fn check_next_guard_survives(end: impl AsyncFn(&Locks, &Link, Delivery)) {
    for (answered, restarts) in [(0, true), (1, true), (0, false), (1, false)] {
        let [(before, link), (after, _)] = clients();
        end(&before, &link, Delivery::LostAfter(answered)).await;
        before.settled().await;
        link.set(ANSWERED);
        let locks = if restarts { after } else { before };
        let guard = locks.acquire(&shard(), "a", ann()).await.unwrap();
        link.deliver_lost();
        assert_eq!(link.harness().holder(), Some(("ann".into(), guard.token())), "{answered}");
        assert!(guard.release().await.unwrap());
        assert_eq!(link.harness().rows(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn late_release_of_a_dropped_guard_spares_the_next_guard() {
    check_next_guard_survives(async |locks, link, stall| {
        link.harness().acquire("ann", 30_000, 0);
        let _guard = locks.acquire(&shard(), "a", ann()).await.unwrap();
        link.set(stall);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn late_resignation_spares_the_next_guard() {
    check_next_guard_survives(async |locks, link, stall| {
        link.harness().acquire("ann", 30_000, 0);
        let election = locks.election(&shard(), "a");
        let guard = election.campaign("", ann()).await.unwrap();
        link.set(stall);
        election.resign(guard).await.unwrap_err();
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn late_leave_of_a_cancelled_waiter_spares_the_next_guard() {
    check_next_guard_survives(async |locks, link, stall| {
        link.harness().acquire("bob", 500, 0);
        timeout(TTL / 10, locks.acquire(&shard(), "a", ann())).await.unwrap_err();
        link.set(stall);
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn late_release_by_token_spares_the_next_guard() {
    check_next_guard_survives(async |locks, link, stall| {
        let token = locks.acquire(&shard(), "a", ann().ttl(LONG)).await.unwrap().detach();
        link.set(stall);
        locks.release_token(&shard(), "a", token).await.unwrap_err();
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn late_release_by_holder_spares_the_next_guard() {
    check_next_guard_survives(async |locks, link, stall| {
        link.harness().acquire("ann", 30_000, 0);
        link.set(stall);
        locks.release_holder(&shard(), "a", "ann").await.unwrap_err();
    })
    .await;
}

#[tokio::test(start_paused = true)]
async fn late_release_and_revocation_spare_a_resumed_lease_and_its_lock() {
    for answered in 0..=2 {
        let [(before, link), (after, _)] = clients();
        let lease = before.within(TTL).grant_lease(&shard(), LONG, "").await.unwrap();
        let (id, guard) = (lease.id(), lease.acquire("a", ann()).await.unwrap());
        link.set(Delivery::LostAfter(answered));
        let _ = tokio::join!(guard.release(), lease.revoke());
        let lease = after.resume_lease(&shard(), id).await.unwrap();
        let guard = lease.acquire("a", ann()).await.unwrap();
        link.deliver_lost();
        assert_eq!(link.harness().holder(), Some(("ann".into(), guard.token())), "{answered}");
        assert!(lease.revoke().await.unwrap());
    }
}

#[tokio::test(start_paused = true)]
async fn resuming_a_dropped_lease_waits_for_its_revocation() {
    let [(locks, _)] = clients();
    let id = locks.grant_lease(&shard(), LONG, "").await.unwrap().id();
    assert!(matches!(locks.resume_lease(&shard(), id).await, Err(LockError::LeaseEnded)));
}

#[tokio::test(start_paused = true)]
async fn dropping_a_lost_guard_spares_the_guard_that_replaced_it() {
    let [(locks, link)] = clients();
    let lost = locks.acquire(&shard(), "a", ann()).await.unwrap();
    link.set(Delivery::Refused);
    lost.lost().await;
    link.set(ANSWERED);
    let guard = locks.acquire(&shard(), "a", ann()).await.unwrap();
    drop(lost);
    locks.settled().await;
    assert_eq!(link.harness().holder(), Some(("ann".into(), guard.token())));
}

#[tokio::test(start_paused = true)]
async fn dropping_a_lease_spares_the_handle_that_replaced_it() {
    let [(locks, _)] = clients();
    let first = locks.grant_lease(&shard(), LONG, "").await.unwrap();
    let second = locks.resume_lease(&shard(), first.id()).await.unwrap();
    drop(first);
    locks.settled().await;
    assert!(second.revoke().await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn late_acquire_or_renewal_does_not_shorten_a_grant() {
    let ([(locks, link)], shard) = (clients(), shard());
    let guard = locks.acquire(&shard, "a", ann().ttl(LONG)).await.unwrap();
    let before = locks.get(&shard, "a", ReadOptions::default()).await.unwrap();
    link.harness().acquire("ann", 1, 0);
    link.harness().acquire("ann", 1, 1);
    assert_eq!(link.harness().call(protocol::RENEW, &("a", guard.token(), 1)), Ok(true));
    assert_eq!(locks.get(&shard, "a", ReadOptions::default()).await.unwrap(), before);
}

#[tokio::test(start_paused = true)]
async fn late_acquire_does_not_prevent_a_release() {
    let [(locks, link)] = clients();
    let guard = locks.acquire(&shard(), "a", ann().ttl(LONG)).await.unwrap();
    link.set(Delivery::Answered(TTL));
    let mut release = Box::pin(guard.release());
    timeout(TTL / 2, &mut release).await.unwrap_err();
    link.harness().acquire("ann", 1, 0);
    assert!(release.await.unwrap());
    assert_eq!(link.harness().rows(), 0);
}

#[tokio::test(start_paused = true)]
async fn release_succeeds_in_a_full_state() {
    let [(locks, link)] = clients();
    let guard = locks.acquire(&shard(), "a", ann()).await.unwrap();
    link.harness().fill();
    link.set(Delivery::LostAfter(2));
    assert!(guard.release().await.unwrap());
}

#[tokio::test(start_paused = true)]
async fn unconfirmed_intent_is_restored_and_expires() {
    let [(locks, link)] = clients();
    link.harness().acquire("ann", 100_000, 0);
    link.set(Delivery::LostAfter(1));
    locks.release_holder(&shard(), "a", "ann").await.unwrap_err();
    let mut harness = link.harness();
    harness.checkpoint();
    harness.restart(builder());
    assert_eq!(harness.rows(), 2);
    harness.pass(60_000);
    assert_eq!((harness.rows(), harness.holder()), (1, Some(("ann".into(), 1))));
}

#[tokio::test(start_paused = true)]
async fn renewals_whose_answers_take_three_seconds_keep_the_lock() {
    let [(locks, link)] = clients();
    let guard = locks.acquire(&shard(), "a", ann().ttl(10 * TTL)).await.unwrap();
    link.set(Delivery::Answered(3 * TTL));
    assert!(timeout(LONG, guard.lost()).await.is_err());
}
