//! Validators with skewed clocks, to which proposals appear early or late.

use std::time::Duration;

use quorate_certificate::Scheme;
use quorate_replicator::NodeId;

use crate::harness::{Harness, Validators as _};

const HOUR: Duration = Duration::from_secs(3600);
const AWAY: Duration = Duration::from_secs(10);

#[test]
fn slightly_early_batch_gets_votes_after_delay() {
    let mut harness = Harness::new(Scheme::Ed25519);
    // With one validator down, the other three are all needed.
    harness.stop(4);
    harness.reports_early = true;
    for _ in 0..3 {
        harness.offer();
        harness.settle(&[1, 2, 3]);
    }
    harness.audit(1);
    assert!(
        harness.observer.votes.iter().all(|vote| vote.round == 0),
        "{:?}",
        harness.observer.votes
    );
}

#[test]
fn lagging_clock_adopts_time_of_two_peers() {
    let mut harness = Harness::new(Scheme::Ed25519);
    harness.stop(4);
    harness.set_clock(1, AWAY);
    harness.set_clock(2, AWAY);
    harness.offer();
    harness.settle(&[1, 2, 3]);
    assert_eq!(harness.host(3).ahead, AWAY);
    assert!(harness.observer.votes.iter().all(|vote| vote.round == 0), "it asks before it refuses");
}

#[test]
fn single_fast_clock_is_ignored_and_corrected() {
    let mut harness = Harness::new(Scheme::Ed25519);
    harness.set_clock(1, HOUR);
    for _ in 0..5 {
        harness.offer();
        harness.settle(&[1, 2, 3, 4]);
    }
    let ahead: Vec<_> = harness.hosts.iter().map(|host| host.ahead).collect();
    assert_eq!(ahead, [Duration::ZERO; 5]);
}

/// Otherwise no lease would expire during a Byzantine proposer's turn, which can be long.
#[test]
fn proposer_that_stalls_log_time_is_replaced() {
    let mut harness = Harness::new(Scheme::Ed25519);
    harness.offer();
    harness.settle(&[1, 2, 3, 4]);
    let byzantine = harness.status(1).proposer.expect("a proposer is known");
    harness.stalls_log_time = Some(byzantine.number());
    let proposer = |harness: &Harness| harness.status(1 + byzantine.number() % 4).proposer;
    harness.run(AWAY, |_| false);
    for _ in 0..5 {
        assert_eq!(proposer(&harness), Some(byzantine));
        harness.offer();
        harness.settle(&[1, 2, 3, 4]);
        if proposer(&harness) != Some(byzantine) {
            return;
        }
    }
    panic!("{} still proposes", NodeId::new(byzantine.number()));
}

/// The next batch would make log time jump, and so end the leases of this one early.
#[test]
fn first_batch_of_a_late_clock_is_not_decided() {
    let mut harness = Harness::new(Scheme::Ed25519);
    harness.run(AWAY, |_| false);
    (2..=4).for_each(|node| harness.set_clock(node, HOUR));
    harness.offer();
    harness.settle(&[1, 2, 3, 4]);
    assert_ne!(harness.status(2).proposer, Some(NodeId::new(1)));
}

#[test]
fn validator_that_restarts_in_an_idle_group_sets_its_clock_before_any_batch() {
    let mut harness = Harness::new(Scheme::Ed25519);
    harness.run(AWAY, |_| false);
    harness.stop(1);
    (2..=4).for_each(|node| harness.set_clock(node, HOUR));
    harness.start(1);
    harness.connect(1);
    harness.run(AWAY, |_| false);
    assert_eq!(harness.host(1).ahead, HOUR);
}
