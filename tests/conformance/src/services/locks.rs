//! The cases for locks, leases and elections.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::SeqCst};
use std::time::Duration;

use quorate_services::lock::protocol::{self, Acquired};
use quorate_services::lock::{Guard, LockError, LockOptions};
use quorate_shard::Kv;
use tokio::task::{JoinHandle, JoinSet};

use super::fixture::{Fixture, WAIT, newest};

/// A TTL that no case outlasts.
const HOUR: Duration = Duration::from_secs(3600);

fn options() -> LockOptions {
    LockOptions::default().ttl(HOUR).wait(WAIT)
}

async fn acquire(fixture: &Fixture, client: usize, name: &str, options: LockOptions) -> Guard {
    let locks = fixture.locks(client);
    fixture.must("a lock is granted", locks.acquire(&fixture.shard, name, options)).await
}

async fn release(fixture: &Fixture, guard: Guard) {
    let was_held = fixture.must("a release is answered", guard.release()).await;
    assert!(was_held, "{}: a lock is held until it is released", fixture.case);
}

/// Starts a waiter, and returns once it is in the queue.
async fn enqueue(
    fixture: &Fixture,
    client: usize,
    name: &'static str,
    priority: i32,
) -> JoinHandle<Guard> {
    let (holder, own) = (format!("client {client}"), fixture.clone());
    let options = options().holder(&holder).priority(priority);
    let waiter = tokio::spawn(async move { acquire(&own, client, name, options).await });
    let locks = fixture.locks(client + 1);
    let queued = async {
        loop {
            match locks.get(&fixture.shard, name, newest()).await {
                Ok(Some((_, queue))) if queue.iter().any(|it| it.holder == holder) => return Ok(()),
                Ok(_) => tokio::time::sleep(Duration::from_millis(1)).await,
                Err(error) => return Err(error),
            }
        }
    };
    fixture.must("a waiter appears in the queue", queued).await;
    waiter
}

/// Concurrent clients hold a lock one at a time, with increasing tokens.
pub async fn holders_exclude_each_other(clients: &[Kv]) {
    let fixture = Fixture::new("holders_exclude_each_other", clients);
    let (is_held, newest_token) = (Arc::new(AtomicBool::new(false)), Arc::new(AtomicU64::new(0)));
    let mut tasks = JoinSet::new();
    for client in 0..3 {
        let (fixture, case) = (fixture.clone(), fixture.case);
        let (is_held, newest_token) = (Arc::clone(&is_held), Arc::clone(&newest_token));
        tasks.spawn(async move {
            let other = fixture.locks(client + 1);
            for _ in 0..2 {
                let guard = acquire(&fixture, client, "job", options()).await;
                let token = guard.token();
                assert!(!is_held.swap(true, SeqCst), "{case}: a lock has one holder");
                assert!(newest_token.swap(token, SeqCst) < token, "{case}: tokens increase");
                let check = other.check(&fixture.shard, "job", token);
                let is_current = fixture.must("a token is checked", check).await;
                assert!(is_current, "{case}: every client sees the holder's token");
                is_held.store(false, SeqCst);
                release(&fixture, guard).await;
            }
        });
    }
    tasks.join_all().await;
}

/// Waiters get a lock by priority, and then in the order of their arrival.
pub async fn waiters_are_served_by_priority(clients: &[Kv]) {
    let fixture = Fixture::new("waiters_are_served_by_priority", clients);
    let mut guard = acquire(&fixture, 0, "job", options()).await;
    let first = enqueue(&fixture, 1, "job", 0).await;
    let second = enqueue(&fixture, 2, "job", 0).await;
    let urgent = enqueue(&fixture, 3, "job", 1).await;
    for waiter in [urgent, first, second] {
        release(&fixture, guard).await;
        guard = fixture.must("the first waiter gets a released lock", waiter).await;
    }
    release(&fixture, guard).await;
}

/// A lock that is not renewed expires, and its token no longer releases it.
pub async fn expired_lock_goes_to_the_next_client(clients: &[Kv]) {
    let fixture = Fixture::new("expired_lock_goes_to_the_next_client", clients);
    let (case, shard, kv) = (fixture.case, &fixture.shard, fixture.kv(0));
    // A guard would renew the lock.
    let (ttl_ms, wait_ms, priority) = (50, 0, 0);
    let request = ("job", "crashed", ttl_ms, wait_ms, priority, "");
    let acquired = kv.call(shard, protocol::ACQUIRE, &request, WAIT);
    let Acquired::Granted { token, .. } =
        fixture.must("a request is answered", acquired).await.answer
    else {
        panic!("{case}: a free lock is granted");
    };
    let next = acquire(&fixture, 1, "job", options()).await;
    assert!(next.token() > token, "{case}: tokens increase over an expiry");
    let locks = fixture.locks(2);
    let late =
        fixture.must("a release is answered", locks.release_token(shard, "job", token)).await;
    assert!(!late, "{case}: an expired token releases nothing");
    release(&fixture, next).await;
}

/// Revoking a lease hands over all its locks.
pub async fn locks_of_a_lease_end_together(clients: &[Kv]) {
    let fixture = Fixture::new("locks_of_a_lease_end_together", clients);
    let (case, shard) = (fixture.case, &fixture.shard);
    let (owner, operator) = (fixture.locks(0), fixture.locks(1));
    let lease = fixture.must("a lease is granted", owner.grant_lease(shard, HOUR, "")).await;
    let mut claims = Vec::new();
    for (client, name) in [(1, "first"), (2, "second")] {
        let guard = fixture.must("a lock is granted", lease.acquire(name, options())).await;
        claims.push((guard, enqueue(&fixture, client, name, 0).await));
    }
    let revoked =
        fixture.must("a lease is revoked", operator.revoke_lease(shard, lease.id())).await;
    assert!(revoked, "{case}: a lease is alive until it is revoked");
    for (guard, waiter) in claims {
        let next = fixture.must("a waiter gets the lock of a revoked lease", waiter).await;
        assert!(next.token() > guard.token(), "{case}: tokens increase over a revocation");
        release(&fixture, next).await;
    }
    let late = lease.acquire("third", options()).await;
    assert!(matches!(late, Err(LockError::LeaseEnded)), "{case}: a revoked lease gets no lock");
}

/// An observer learns of each leader and of its resignation.
pub async fn observer_follows_an_election(clients: &[Kv]) {
    let fixture = Fixture::new("observer_follows_an_election", clients);
    let election = |client| fixture.locks(client).election(&fixture.shard, "leader");
    let (case, mut observer) = (fixture.case, election(2).observe());
    let leader = fixture.must("an observer reads the leader", observer.next()).await;
    assert_eq!(leader, None, "{case}: an election begins without a leader");
    for (client, value) in ["first", "second"].into_iter().enumerate() {
        let election = election(client);
        let (leader, guard) = tokio::join!(
            fixture.must("an observer learns of a leader", observer.next()),
            fixture.must("a sole candidate wins", election.campaign(value, options())),
        );
        let leader = leader.map(|leader| (leader.token, leader.value));
        assert_eq!(leader, Some((guard.token(), value.into())), "{case}: the winner is the leader");
        fixture.must("a leader resigns", election.resign(guard)).await;
        let leader = fixture.must("an observer learns of a resignation", observer.next()).await;
        assert_eq!(leader, None, "{case}: a leader that has resigned does not lead");
    }
}
