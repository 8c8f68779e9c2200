//! Tokens and leases after a restore or a recovery, and after the removal of their namespace.

use quorate_services::lock::protocol::{self, Acquired};

use crate::lock::support::{builder, harness};

const NOW: u64 = 1_800_000_000;
const REMOVE_NAMESPACE: u16 = 131;

fn token(acquired: Acquired) -> u64 {
    match acquired {
        Acquired::Granted { token, .. } => token,
        other => panic!("{other:?}"),
    }
}

#[test]
fn holder_of_the_lost_timeline_cannot_renew_the_lock_of_a_new_holder() {
    let old = token(harness().acquire("ann", 100, 0));
    let mut recovered = harness();
    recovered.restore_locks(NOW);
    let new = token(recovered.acquire("bob", 100, 0));
    assert!(new > old);
    assert_eq!(recovered.call(protocol::RENEW, &("a", old, 100)), Ok(false));
    assert_eq!(recovered.call(protocol::RENEW, &("a", new, 100)), Ok(true));
}

#[test]
fn restored_grant_is_not_renewed_but_excludes_others_until_it_expires() {
    let mut harness = harness();
    let old = token(harness.acquire("ann", 100, 0));
    harness.restore_locks(NOW);
    assert_eq!(harness.call(protocol::RENEW, &("a", old, 500)), Ok(false));
    assert_eq!(harness.call(protocol::SET_METADATA, &("a", old, "leader")), Ok(false));
    assert!(matches!(harness.acquire("bob", 100, 500), Acquired::Waiting { left_ms: 100, .. }));
    harness.pass(100);
    assert!(token(harness.acquire("bob", 100, 500)) > NOW * 1_000_000);
}

#[test]
fn holder_resumes_a_restored_grant_with_a_new_token() {
    let mut harness = harness();
    token(harness.acquire("ann", 100, 0));
    harness.restore_locks(NOW);
    let new = NOW * 1_000_000 + 1;
    assert_eq!(harness.acquire("ann", 10, 0), Acquired::Granted { token: new, left_ms: 100 });
    assert_eq!(token(harness.acquire("ann", 10, 0)), new);
}

#[test]
fn restored_lease_can_only_end() {
    let mut harness = harness();
    let lease = harness.grant_lease(100);
    harness.acquire_in(lease, "a", "ann").unwrap();
    harness.restore_locks(NOW);
    assert_eq!(harness.call(protocol::KEEP_ALIVE, &lease), Ok(None::<u64>));
    assert_eq!(harness.acquire_in(lease, "b", "ann"), None);
    assert_eq!(harness.call(protocol::REVOKE_LEASE, &lease), Ok(true));
    let new = harness.grant_lease(100);
    assert_eq!(harness.call(protocol::KEEP_ALIVE, &new), Ok(Some(100)));
}

#[test]
fn tokens_increase_over_the_removal_of_their_namespace() {
    let mut harness = harness();
    assert!(harness.call::<bool>(REMOVE_NAMESPACE, &()).is_err(), "protocol version 3");
    harness.protocol = 4;
    let old = token(harness.acquire("ann", 100, 0));
    assert!(harness.call::<bool>(REMOVE_NAMESPACE, &()).is_err(), "the lock is held");
    harness.pass(100);
    harness.checkpoint();
    assert_eq!(harness.call(REMOVE_NAMESPACE, &()), Ok(true), "statistics do not count");
    harness.checkpoint();
    harness.restart(builder());
    let new = token(harness.acquire("bob", 100, 0));
    assert!(new > old);
    assert_eq!(harness.call(protocol::RENEW, &("a", new, 100)), Ok(true));
}
