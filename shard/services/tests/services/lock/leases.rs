//! Leases, in the state machine and through clients in virtual time.

use std::sync::atomic::Ordering;
use std::time::Duration;

use proptest::prelude::*;
use quorate_services::lock::limits::LEASE_CLAIMS_MAX;
use quorate_services::lock::protocol::{self, Acquired};
use quorate_services::lock::{LeaseInfo, Lock, LockError, LockFilter, LockOptions, LockPage};
use quorate_shard::kv::ReadOptions;
use quorate_shard::{Refusal, envelope};
use tokio::time::{Instant, sleep, timeout};

use crate::lock::support::{Delivery, Harness, builder, cases, clients, harness, shard};

const TTL: Duration = Duration::from_secs(1);

fn held(harness: &Harness) -> Vec<Lock> {
    harness.ask(protocol::LOCKS, &("", None::<&str>, 100)).unwrap()
}

/// Returns a lease that holds `a` and `b`, for which `next` waits, and that waits for `c`.
fn contested_lease() -> (Harness, u64) {
    let mut harness = harness();
    let lease = harness.grant_lease(100);
    let request =
        |name, holder| envelope::encode_op(protocol::ACQUIRE, &(name, holder, 1000, 1000, 0, ""));
    harness.batch(10, vec![request("c", "other")]);
    for name in ["a", "b", "c"] {
        harness.acquire_in(lease, name, "owner").unwrap();
    }
    harness.batch(0, vec![request("a", "next"), request("b", "next")]);
    (harness, lease)
}

fn assert_handed_over(harness: &Harness) {
    let locks = held(harness);
    let holders: Vec<_> = locks.iter().map(|lock| lock.holder.as_str()).collect();
    assert_eq!((holders, harness.rows()), (vec!["next", "next", "other"], 3));
    assert!(locks[0].token < locks[1].token, "tokens increase in the namespace");
}

#[test]
fn claims_expire_together_with_their_lease() {
    let (mut harness, lease) = contested_lease();
    let rows = harness.rows();
    harness.pass(89);
    assert_eq!(harness.call(protocol::KEEP_ALIVE, &lease), Ok(Some(100)));
    harness.checkpoint();
    harness.restart(builder());
    harness.pass(99);
    assert_eq!(harness.rows(), rows);
    harness.pass(1);
    assert_handed_over(&harness);
    assert_eq!(harness.call(protocol::KEEP_ALIVE, &lease), Ok(None::<u64>));
    assert_eq!(harness.acquire_in(lease, "d", "owner"), None);
    let statistics = harness.statistics();
    assert_eq!((statistics.expired, statistics.waiters_expired), (2, 1));
    assert_eq!(statistics.leases_expired, 1);
}

#[test]
fn revoke_ends_all_claims_at_once_even_if_the_state_is_full() {
    let (mut harness, lease) = contested_lease();
    harness.fill();
    assert_eq!(harness.call(protocol::REVOKE_LEASE, &lease), Ok(true));
    assert_eq!((harness.holder(), held(&harness).len()), (None, 1));
    assert_eq!(harness.call(protocol::REVOKE_LEASE, &lease), Ok(false));
    assert_handed_over(&harness);
    let statistics = harness.statistics();
    assert_eq!((statistics.released, statistics.waiters_cancelled), (2, 1));
    assert_eq!((statistics.expired, statistics.leases_expired), (0, 0));
}

#[test]
fn claim_in_a_lease_gets_no_deadline_of_its_own() {
    let (mut harness, lease) = contested_lease();
    let (token, other) = (harness.holder().unwrap().1, harness.grant_lease(1000));
    let requests = [
        envelope::encode_op(protocol::RENEW, &("a", token, 1000)),
        envelope::encode_op(protocol::ACQUIRE, &("a", "owner", 1000, 0, 0, "")),
        envelope::encode_op(protocol::ACQUIRE, &("c", "owner", 1000, 1000, 0, "")),
        envelope::encode_op(protocol::ACQUIRE_IN_LEASE, &("a", "owner", other, true, 0, "")),
        envelope::encode_op(protocol::ACQUIRE_IN_LEASE, &("c", "other", lease, true, 0, "")),
    ];
    for answer in harness.batch(0, requests) {
        let refusal = envelope::open_answer(&answer).unwrap().unwrap_err();
        assert!(matches!(refusal, Refusal::Other { code: protocol::OTHER_LEASE, .. }), "{refusal}");
    }
}

#[test]
fn claims_of_a_lease_are_limited() {
    let mut harness = harness();
    let lease = harness.grant_lease(100);
    for name in 0..LEASE_CLAIMS_MAX {
        harness.acquire_in(lease, &name.to_string(), "owner").unwrap();
    }
    for (name, holder) in [("free", "owner"), ("0", "waiter")] {
        let body = (name, holder, lease, true, 0, "");
        let refused = harness.call::<Option<Acquired>>(protocol::ACQUIRE_IN_LEASE, &body);
        assert!(matches!(refused, Err(Refusal::TooMany { .. })), "{refused:?}");
    }
    assert_eq!(harness.call(protocol::LEAVE, &("0", "owner")), Ok(true));
    assert!(matches!(harness.acquire_in(lease, "free", "owner"), Some(Acquired::Granted { .. })));
}

proptest! {
    #![proptest_config(cases(100))]

    #[test]
    fn every_claim_has_the_deadline_of_its_lease(
        steps in prop::collection::vec((0..8_u8, 0..3_usize, 0..3_usize, 0..6_u64), 1..80),
    ) {
        let mut harness = harness();
        let mut leases = [0; 3].map(|_| harness.grant_lease(40));
        for (action, name, client, ms) in steps {
            let (name, lease) = (["a", "b", "c"][name], leases[client]);
            let holder = lease.to_string();
            let op = match action {
                0..=2 => {
                    let body = (name, holder, lease, action > 0, 0, "");
                    envelope::encode_op(protocol::ACQUIRE_IN_LEASE, &body)
                }
                3 => envelope::encode_op(protocol::ACQUIRE, &(name, "plain", 9, 20, 0, "")),
                4 => envelope::encode_op(protocol::LEAVE, &(name, holder)),
                5 | 6 => envelope::encode_op(protocol::KEEP_ALIVE, &lease),
                _ => {
                    leases[client] = harness.grant_lease(40);
                    envelope::encode_op(protocol::REVOKE_LEASE, &lease)
                }
            };
            harness.batch(ms, vec![op]);
            harness.pass(1);
            let alive: Vec<LeaseInfo> = harness.ask(protocol::LEASES, &(0, 9)).unwrap();
            let all = (LockFilter::default(), None::<&str>, 9);
            let mut claims = Vec::new();
            for info in harness.ask::<LockPage>(protocol::FIND, &all).unwrap().locks {
                claims.push((info.lease, info.lock.expires));
                claims.extend(info.waiters.iter().map(|waiter| (waiter.lease, waiter.expires)));
            }
            let mut leased: Vec<_> = claims.iter().filter(|it| it.0.is_some()).copied().collect();
            leased.sort();
            let expected =
                alive.iter().flat_map(|it| vec![(Some(it.id), it.expires); it.claims as usize]);
            prop_assert_eq!(&leased, &expected.collect::<Vec<_>>());
            prop_assert_eq!(harness.rows(), claims.len() + leased.len() + alive.len());
        }
        harness.pass(40);
        prop_assert_eq!(harness.rows(), 0);
    }
}

#[tokio::test(start_paused = true)]
async fn one_keep_alive_serves_all_locks_until_the_client_is_cut_off() {
    let ([(owner, link), (other, _)], shard) = (clients(), shard());
    let lease = owner.grant_lease(&shard, TTL, "").await.unwrap();
    let mut guards = Vec::new();
    for name in ["a", "b", "c", "d"] {
        guards.push(lease.acquire(name, LockOptions::default()).await.unwrap());
    }
    let before = link.proposed.load(Ordering::Relaxed);
    sleep(10 * TTL).await;
    assert!(link.proposed.load(Ordering::Relaxed) - before <= 51);
    assert!(!lease.is_lost() && guards.iter().all(|guard| !guard.is_lost()));
    link.set(Delivery::Lost);
    guards[0].lost().await;
    assert!(lease.is_lost() && guards.iter().all(|guard| guard.is_lost()));
    let lost_at = Instant::now();
    let _next = other.acquire(&shard, "a", LockOptions::default()).await.unwrap();
    assert!(lost_at.elapsed() >= TTL / 6, "{:?} to stop", lost_at.elapsed());
    assert_eq!(link.harness().rows(), 1);
}

#[tokio::test(start_paused = true)]
async fn lease_is_revoked_when_its_last_guard_is_dropped() {
    let ([(locks, link)], shard) = (clients(), shard());
    let lease = locks.grant_lease(&shard, TTL, "").await.unwrap();
    let guard = lease.acquire("a", LockOptions::default()).await.unwrap();
    lease.acquire("b", LockOptions::default()).await.unwrap().detach();
    drop(lease);
    sleep(3 * TTL).await;
    assert_eq!((guard.is_lost(), held(&link.harness()).len()), (false, 2));
    drop(guard);
    locks.settled().await;
    assert_eq!(held(&link.harness()), []);
}

#[tokio::test(start_paused = true)]
async fn guards_notice_a_revoked_lease_and_a_forced_release() {
    let ([(locks, _)], shard) = (clients(), shard());
    let lease = locks.grant_lease(&shard, TTL, "").await.unwrap();
    let forced = lease.acquire("a", LockOptions::default()).await.unwrap();
    let other = lease.acquire("b", LockOptions::default()).await.unwrap();
    assert!(locks.release_token(&shard, "a", forced.token()).await.unwrap());
    timeout(TTL / 2, forced.lost()).await.unwrap();
    assert!(!other.is_lost());
    assert!(lease.revoke().await.unwrap());
    assert!(other.is_lost());

    let lease = locks.grant_lease(&shard, TTL, "").await.unwrap();
    assert!(locks.revoke_lease(&shard, lease.id()).await.unwrap());
    let refused = lease.acquire("a", LockOptions::default()).await.unwrap_err();
    assert!(matches!(refused, LockError::LeaseEnded), "{refused}");
    timeout(TTL / 2, lease.lost()).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn restarted_client_resumes_its_lease_and_its_locks() {
    let ([(before, _), (after, _)], shard) = (clients(), shard());
    let options = || LockOptions::default().holder("ann");
    let lease = before.grant_lease(&shard, TTL, "host 7").await.unwrap();
    let token = lease.acquire("a", options()).await.unwrap().detach();
    let id = lease.detach();
    assert_eq!(after.keep_alive(&shard, id).await.unwrap(), Some(TTL));
    let lease = after.resume_lease(&shard, id).await.unwrap();
    sleep(3 * TTL).await;
    assert_eq!(lease.acquire("a", options()).await.unwrap().detach(), token);
    let listed = after.leases(&shard, 0, 9, ReadOptions::default()).await.unwrap().remove(0);
    assert_eq!((listed.id, listed.metadata.as_str(), listed.claims), (id, "host 7", 1));
    lease.detach();
    sleep(2 * TTL).await;
    assert!(matches!(after.resume_lease(&shard, id).await, Err(LockError::LeaseEnded)));
}

#[tokio::test(start_paused = true)]
async fn late_request_leaves_no_claim_in_a_live_lease() {
    for is_cancelled in [false, true] {
        let ([(locks, link)], shard) = (clients(), shard());
        let lease = locks.grant_lease(&shard, 100 * TTL, "").await.unwrap();
        link.set(Delivery::Lost);
        let patience = if is_cancelled { TTL } else { 9 * TTL };
        let acquire = timeout(patience, lease.acquire("a", LockOptions::default()));
        let (acquired, ()) = tokio::join!(acquire, async {
            sleep(3 * TTL).await;
            link.set(Delivery::Answered(Duration::ZERO));
        });
        assert_eq!(acquired.is_err(), is_cancelled);
        drop(acquired);
        locks.settled().await;
        link.deliver_lost();
        assert_eq!((link.harness().holder(), lease.is_lost()), (None, false));
    }
}
