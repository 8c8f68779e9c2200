//! Validators join, leave and rotate their keys while batches are decided.

use std::num::NonZeroU64;
use std::time::Duration;

use bytes::Bytes;
use quorate_certificate::{
    BodyKind, ChainId, ChangeProposal, FaultModel, Header, NewKey, Scheme, ValidatorChange,
    body_hash,
};
use quorate_driver_api::{Body, EngineDriver, Opening, Output, Recovered};
use quorate_driver_quorum::simulation::{self, Ballot};
use quorate_driver_quorum::{QuorumConfig, QuorumDriver, Setup, evidence_in};
use quorate_replicator::{AdminError, GroupId, NodeId, Role};

use crate::harness::{Harness, Validators as _, genesis, key, next_key};

pub(crate) fn chain(harness: &Harness) -> ChainId {
    harness.observer.genesis.chain(0)
}

fn change_proposal(change: ValidatorChange) -> ChangeProposal {
    ChangeProposal::new(vec![change], Vec::new()).unwrap()
}

fn add_five(harness: &Harness) -> ChangeProposal {
    let key = key(Scheme::Ed25519, 5);
    let change = ValidatorChange::add(&chain(harness), 5, 1, &key).unwrap();
    ChangeProposal::new(vec![change], vec![(5, "host-5:7000".into())]).unwrap()
}

fn rotate_two(harness: &Harness) -> ChangeProposal {
    let (old, new) = (key(Scheme::Ed25519, 2), next_key(Scheme::Ed25519, 2));
    change_proposal(ValidatorChange::RotateKey(
        NewKey::new(&chain(harness), 2, &old, &new).unwrap(),
    ))
}

fn remove(node: u64) -> ChangeProposal {
    change_proposal(ValidatorChange::Remove { node })
}

fn members(harness: &Harness, node: u64) -> Vec<u64> {
    harness.status(node).members.iter().map(|node| node.number()).collect()
}

#[test]
fn four_become_five_and_four_again_while_batches_are_decided() {
    let mut harness = Harness::new(Scheme::Ed25519);
    // The future validator first follows as a learner.
    for _ in 0..2 {
        harness.offer();
        harness.settle(&[1, 2, 3, 4, 5]);
    }
    assert_eq!(harness.status(5).role, Role::Learner);
    let add = add_five(&harness);
    harness.change(&add, &[1, 2, 3, 4]);
    harness.settle(&[5]);
    assert_eq!(members(&harness, 5), [1, 2, 3, 4, 5]);
    let reached = &harness.host(1).members;
    let there = reached.iter().find(|member| member.node == NodeId::new(5)).unwrap();
    assert_eq!(there.address, "host-5:7000");
    // With one of five validators down, a quorum needs the new one.
    harness.stop(4);
    harness.offer();
    harness.settle(&[1, 2, 3, 5]);
    harness.start(4);
    harness.offer();
    harness.settle(&[4]);

    harness.change(&remove(1), &[2, 3, 4, 5]);
    assert_eq!(members(&harness, 2), [2, 3, 4, 5]);
    assert_eq!(harness.status(1).role, Role::Learner, "it has learned that it is out");
    harness.stop(1);
    harness.stop(2);
    harness.offer();
    harness.settle(&[3, 4, 5]);
    for node in [3, 4, 5] {
        assert_eq!(harness.audit(node).epoch, 2);
    }
    // Approving a completed change has no effect.
    let ticket = harness.approve(3, &remove(1));
    assert_eq!(harness.answer(3, ticket), Some(&Ok(())));
    assert_eq!(harness.audit(3).epoch, 2);
}

/// The node votes only at heights after its removal, so its forgotten votes cannot conflict.
#[test]
fn readded_validator_with_empty_directory_votes_immediately() {
    let mut harness = Harness::new(Scheme::Ed25519);
    harness.change(&remove(4), &[1, 2, 3]);
    harness.lose_disk(4);
    harness.settle(&[1, 2, 3, 4]);
    let add = ValidatorChange::add(&chain(&harness), 4, 1, &key(Scheme::Ed25519, 4)).unwrap();
    let tickets =
        [1, 2, 3].map(|node| (node, harness.approve(node, &change_proposal(add.clone()))));
    let is_answered = |(node, ticket): &(u64, u64), harness: &Harness| {
        harness.answer(*node, *ticket) == Some(&Ok(()))
    };
    let all = |harness: &Harness| tickets.iter().all(|asked| is_answered(asked, harness));
    assert!(harness.run(Duration::from_secs(60), all));
    // A quorum needs node 4 at the first height after its return.
    harness.stop(3);
    harness.offer();
    harness.settle(&[1, 2, 4]);
    // If node 4 loses its disk as a validator, it must skip the heights where it may have voted.
    harness.start(3);
    harness.lose_disk(4);
    harness.settle(&[1, 2, 3, 4]);
    let reason = |harness: &Harness| harness.status(4).reason.expect("it does not vote");
    let is_reported =
        |harness: &Harness| reason(harness).contains("disk was lost: it votes from height");
    assert!(harness.run(Duration::from_secs(1), is_reported), "{}", reason(&harness));
}

#[test]
fn validator_signs_with_next_key_once_rotation_takes_effect() {
    let mut harness = Harness::new(Scheme::Ed25519);
    let rotate = rotate_two(&harness);
    harness.change(&rotate, &[1, 2, 3, 4]);
    // A quorum now needs node 2.
    harness.stop(1);
    harness.offer();
    harness.settle(&[2, 3, 4]);
    // Node 2 also uses the new key after a restart.
    harness.stop(2);
    harness.start(2);
    harness.offer();
    harness.settle(&[2, 3, 4]);
    assert_eq!(harness.audit(4).epoch, 1);
}

/// The genesis does not contain the new key, and an empty directory has no record of the rotation.
#[test]
fn empty_node_reports_key_unknown_to_genesis() {
    let genesis = genesis(4, FaultModel::Byzantine);
    let open = |is_changed: bool| {
        let mut setup = Setup::new(genesis.clone(), next_key(Scheme::Ed25519, 2));
        setup.next_key = is_changed.then(|| next_key(Scheme::Ed25519, 2));
        let driver = QuorumDriver::with_setups([(NodeId::new(2), setup)]);
        let opening = Opening {
            group: GroupId::new(0),
            node: NodeId::new(2),
            members: (1..=4).map(NodeId::new).collect(),
            incarnation: [2; 16],
            seed: 2,
            checkpoint: None,
            log: Recovered::default(),
        };
        driver.open(&QuorumConfig::default(), opening, &mut Output::default())
    };
    let refused = open(false).unwrap_err();
    assert!(refused.contains("also set next_key_file to this key"), "{refused}");
    let status = open(true).unwrap().status();
    assert!(status.reason.is_some_and(|reason| reason.contains("lacks the key")));
}

/// A node that is about to be added reports height `u64::MAX`.
#[test]
fn maximum_follower_height_does_not_overflow() {
    let mut harness = Harness::new(Scheme::Ed25519);
    harness.stop(5);
    harness.inject(5, &[1], &simulation::status(&chain(&harness), u64::MAX));
    harness.run(Duration::ZERO, |_| false);
    let add = add_five(&harness);
    let ticket = harness.approve(1, &add);
    harness.run(Duration::from_millis(1), |_| false);
    assert_eq!(harness.answer(1, ticket), None, "it waits for the other operators");
}

/// Non-validators accumulate over the years, and must not keep a new node from being tracked.
#[test]
fn new_node_is_tracked_after_many_earlier_followers() {
    let mut harness = Harness::new(Scheme::Ed25519);
    harness.stop(5);
    for unknown_peer in 100..200 {
        harness.inject(unknown_peer, &[1, 2, 3, 4], &simulation::status(&chain(&harness), 0));
    }
    harness.run(Duration::from_secs(60), |_| false);
    harness.start(5);
    harness.change(&add_five(&harness), &[1, 2, 3, 4]);
    assert_eq!(members(&harness, 1), [1, 2, 3, 4, 5]);
}

/// Any peer that reports a greater height gets a request, so a request alone must not allow a
/// snapshot.
#[test]
fn snapshots_are_accepted_only_from_asked_peers_while_lagging() {
    let mut harness = Harness::new(Scheme::Ed25519);
    harness.offer();
    harness.settle(&[1, 2, 3, 4]);
    let wants = |harness: &Harness, node: u64| {
        let inspector = harness.inspector(node);
        (1..=5).filter(|from| inspector.wants_snapshot(NodeId::new(*from))).count()
    };
    harness.stop(4);
    harness.inject(4, &[1], &simulation::status(&chain(&harness), u64::MAX));
    assert!(!harness.run(Duration::from_secs(10), |harness| wants(harness, 1) > 0));
    // Node 1 also wants no snapshot while the group makes progress.
    for _ in 0..10 {
        harness.offer();
        harness.settle(&[1, 2, 3]);
        assert_eq!(wants(&harness, 1), 0);
    }
    harness.start(4);
    harness.delay = Duration::from_secs(2);
    assert!(harness.run(Duration::from_secs(60), |harness| wants(harness, 4) > 0));
    harness.delay = Duration::ZERO;
    harness.settle(&[4]);
    assert_eq!(wants(&harness, 4), 0);
}

#[test]
fn unreachable_node_is_not_added() {
    let mut harness = Harness::new(Scheme::Ed25519);
    harness.settle(&[1, 2, 3, 4]);
    harness.stop(5);
    assert!(!harness.run(Duration::from_secs(10), |_| false));
    let add = add_five(&harness);
    let tickets = [1, 2, 3, 4].map(|node| (node, harness.approve(node, &add)));
    let height = harness.status(1).decided;
    harness.run(Duration::from_secs(100), |_| false);
    for (node, ticket) in tickets {
        refused(&harness, node, ticket, "no contact with the joining node n5: start it");
    }
    assert_eq!(harness.status(1).decided, height);
    harness.start(5);
    harness.change(&add, &[1, 2, 3, 4]);
    assert_eq!(members(&harness, 1), [1, 2, 3, 4, 5]);
}

/// A busy group sends no status messages, so peer heights must be derived from consensus messages.
#[test]
fn consensus_messages_update_peer_heights() {
    let mut harness = Harness::new(Scheme::Ed25519);
    harness.settle(&[1, 2, 3, 4]);
    (0..50).for_each(|_| harness.offer());
    let begun = harness.now;
    harness.settle(&[1, 2, 3, 4]);
    assert!(harness.now < begun + Duration::from_millis(200), "there was no time to ask");
    for node in 1..=4 {
        let status = harness.status(node);
        assert!(status.decided >= 50);
        for peer in status.peers {
            assert!(peer.lag.is_some_and(|lag| lag <= 2), "n{node}: {peer:?}");
        }
    }
}

#[test]
fn validators_switch_scheme_at_one_height() {
    let mut harness = Harness::new(Scheme::Hybrid);
    let new = |node: u64| {
        let (old, new) = (key(Scheme::Ed25519, node as u8), next_key(Scheme::Hybrid, node));
        NewKey::new(&chain(&harness), node, &old, &new).unwrap()
    };
    let keys = (1..=4).map(new).collect();
    let scheme = change_proposal(ValidatorChange::Scheme { scheme: Scheme::Hybrid, keys });
    harness.change(&scheme, &[1, 2, 3, 4]);
    harness.stop(3);
    harness.offer();
    harness.settle(&[1, 2, 4]);
    assert_eq!(harness.audit(1).epoch, 1);
}

#[test]
fn voting_power_change_alters_quorum() {
    let mut harness = Harness::new(Scheme::Ed25519);
    harness.change(&change_proposal(ValidatorChange::Power { node: 3, power: 2 }), &[1, 2, 3, 4]);
    // A quorum needs power 4 of 5, so it must include node 3, which has power 2.
    harness.stop(3);
    harness.offer();
    let height = harness.status(1).decided;
    assert!(!harness.run(Duration::from_secs(30), |harness| harness.status(1).decided > height));
    harness.start(3);
    harness.stop(4);
    harness.settle(&[1, 2, 3]);
    assert_eq!(harness.audit(3).epoch, 1);
}

fn refused(harness: &Harness, node: u64, ticket: u64, text: &str) {
    match harness.answer(node, ticket) {
        Some(Err(AdminError::Refused { reason })) => {
            assert!(reason.contains(text), "{text}: {reason}");
        }
        other => panic!("{text}: {other:?}"),
    }
}

#[test]
fn invalid_change_is_refused_with_reason() {
    let mut harness = Harness::new(Scheme::Ed25519);
    // A node defers admin requests until it knows the heights of its peers.
    harness.offer();
    harness.settle(&[1, 2, 3, 4, 5]);
    harness.run(Duration::from_secs(2), |_| false);
    let two = [1, 2].map(|node| ValidatorChange::Remove { node });
    let two = ChangeProposal::new(two.to_vec(), Vec::new()).unwrap();
    let ticket = harness.approve(3, &two);
    refused(&harness, 3, ticket, "do it in smaller steps");
    let ticket = harness.approve(3, &change_proposal(ValidatorChange::Power { node: 9, power: 2 }));
    refused(&harness, 3, ticket, "node 9 is not a validator");
    let ticket = harness.approve(5, &remove(1));
    refused(&harness, 5, ticket, "is not a validator: only validators");
    // A key that its owner did not sign for.
    let other = Harness::new(Scheme::Ed25519);
    let (old, new) = (key(Scheme::Ed25519, 3), next_key(Scheme::Ed25519, 2));
    let stolen = NewKey::new(&chain(&other), 2, &old, &new).unwrap();
    let ticket = harness.approve(3, &change_proposal(ValidatorChange::RotateKey(stolen)));
    refused(&harness, 3, ticket, "lacks a valid signature");
}

/// The lagging node's validator set is out of date.
#[test]
fn a_node_that_lags_approves_when_it_has_caught_up() {
    let mut harness = Harness::new(Scheme::Ed25519);
    harness.offer();
    harness.settle(&[1, 2, 3, 4]);
    harness.stop(4);
    harness.change(&rotate_two(&harness), &[1, 2, 3]);
    harness.start(4);
    let asked = [1, 3, 4].map(|node| (node, harness.approve(node, &remove(2))));
    let is_done = |harness: &Harness| {
        asked.iter().all(|(node, ticket)| harness.answer(*node, *ticket) == Some(&Ok(())))
    };
    assert!(
        harness.run(Duration::from_secs(60), is_done),
        "{:?}",
        asked.map(|(node, ticket)| harness.answer(node, ticket).cloned())
    );
    assert_eq!(members(&harness, 4), [1, 3, 4]);
}

#[test]
fn nothing_changes_without_a_quorum_of_approvals() {
    let mut harness = Harness::new(Scheme::Ed25519);
    let tickets = [1, 2].map(|node| (node, harness.approve(node, &remove(4))));
    for _ in 0..5 {
        harness.offer();
    }
    harness.settle(&[1, 2, 3, 4]);
    assert!(!harness.run(Duration::from_secs(60), |harness| members(harness, 1).len() < 4));
    assert!(tickets.iter().all(|(node, ticket)| harness.answer(*node, *ticket).is_none()));
    let notes: Vec<_> = harness.status(3).peers.into_iter().map(|peer| peer.note).collect();
    assert_eq!(notes, ["approves: remove n4", "approves: remove n4", ""]);
    // Deciding another change cancels the removal, because approvals are valid for one epoch.
    harness.change(&change_proposal(ValidatorChange::Power { node: 3, power: 2 }), &[1, 3, 4]);
    harness.settle(&[2]);
    for (node, ticket) in tickets {
        refused(&harness, node, ticket, "another change was decided first");
    }
    let late = harness.approve(3, &remove(4));
    assert!(!harness.run(Duration::from_secs(60), |harness| members(harness, 1).len() < 4));
    assert_eq!(harness.answer(3, late), None);
    assert_eq!(harness.audit(2).epoch, 1);
}

#[test]
fn node_that_misses_another_change_does_not_approve_again() {
    let mut harness = Harness::new(Scheme::Ed25519);
    harness.offer();
    harness.settle(&[1, 2, 3, 4]);
    let ticket = harness.approve(1, &remove(4));
    harness.run(Duration::from_secs(2), |_| false);
    harness.observer.cut_off = Some(1);
    harness.change(&change_proposal(ValidatorChange::Power { node: 3, power: 2 }), &[2, 3, 4]);
    for _ in 0..5 {
        harness.offer();
        harness.settle(&[2, 3, 4]);
    }
    harness.observer.cut_off = None;
    harness.offer();
    harness.settle(&[1]);
    refused(&harness, 1, ticket, "another change was decided first");
}

/// Peers remember abandoned approvals, which would fill the node's limit until the next epoch.
#[test]
fn abandoned_approvals_do_not_block_new_approval() {
    let mut harness = Harness::new(Scheme::Ed25519);
    harness.offer();
    harness.settle(&[1, 2, 3, 4]);
    harness.run(Duration::from_secs(2), |_| false);
    for node in 1..=4 {
        harness.approve(1, &change_proposal(ValidatorChange::Power { node, power: 2 }));
    }
    // A node that approves a change broadcasts all approvals that it knows.
    harness.approve(2, &change_proposal(ValidatorChange::Power { node: 2, power: 2 }));
    harness.run(Duration::from_secs(2), |_| false);
    harness.stop(1);
    harness.start(1);
    harness.run(Duration::from_secs(60), |_| false);
    harness.stop(4);
    harness.change(&remove(4), &[1, 2, 3]);
    assert_eq!(members(&harness, 1), [1, 2, 3]);
}

/// A Byzantine proposer proposes a change on its own. The other validators vote for the change only
/// if it carries a quorum of approvals.
#[test]
fn validators_reject_change_without_quorum_of_approvals() {
    let proposed = |approved_by: &[u64]| {
        let mut harness = Harness::new(Scheme::Ed25519);
        let (chain, set) = (chain(&harness), harness.observer.genesis.validators().clone());
        let change_proposal = remove(4);
        let approve = |node: &u64| {
            let approval =
                change_proposal.approve(&chain, 0, *node, &key(Scheme::Ed25519, *node as u8));
            (*node, approval.unwrap())
        };
        let approvals: Vec<_> = approved_by.iter().map(approve).collect();
        let body = change_proposal.body(&approvals).encode();
        let header = Header {
            height: 1,
            previous: *chain.as_bytes(),
            proposer: 1,
            validators: set.digest(),
            next_validators: set.digest(),
            state_index: 0,
            state: [0; 32],
            kind: BodyKind::Members,
            body: body_hash(BodyKind::Members, &body),
        };
        let body = Body::Members(body.into());
        let key = key(Scheme::Ed25519, 1);
        let proposal = simulation::proposal((&chain, 0), 0, &header, &body, &key).unwrap();
        harness.stop(1);
        harness.inject(1, &[2, 3, 4], &proposal);
        harness.offer();
        harness.settle(&[2, 3, 4]);
        let first = |vote: &&Ballot| !vote.is_precommit && (vote.height, vote.round) == (1, 0);
        let voted: Vec<_> =
            harness.observer.votes.iter().filter(first).map(|vote| vote.value).collect();
        assert!(voted.len() >= 3, "{voted:?}");
        let is_for = voted.iter().all(|value| *value == Some(header.id()));
        assert!(is_for || voted.iter().all(Option::is_none), "{voted:?}");
        assert_eq!(harness.audit(2).epoch, u64::from(is_for));
        is_for
    };
    assert!(proposed(&[1, 2, 3]), "three of four are a quorum");
    assert!(proposed(&[2, 3, 4]));
    for too_few in [&[][..], &[1], &[1, 2]] {
        assert!(!proposed(too_few), "{too_few:?}");
    }
}

/// A height takes about four message delays, which is less than the interval of catch-up requests.
#[test]
fn restarted_validator_catches_up_under_load() {
    for delay in [1, 3, 8, 20] {
        let mut harness = Harness::new(Scheme::Ed25519);
        harness.delay = Duration::from_millis(delay);
        harness.run(Duration::from_secs(1), |_| false);
        let proposer = harness.status(1).proposer.expect("there is a proposer").number();
        let away = proposer % 4 + 1;
        let others: Vec<_> = (1..=4).filter(|node| *node != away).collect();
        harness.stop(away);
        let go_on = |harness: &mut Harness| {
            harness.offer();
            harness.settle(&others);
            harness.status(proposer).decided
        };
        let missed = (0..20).map(|_| go_on(&mut harness)).max();
        harness.start(away);
        let lag = |_| go_on(&mut harness) - harness.status(away).decided;
        let lags: Vec<_> = (0..40).map(lag).collect();
        assert!(Some(lags[0]) > missed, "{lags:?}");
        assert!(lags[20..].iter().all(|lag| *lag <= 1), "{delay} ms: {lags:?}");
    }
}

/// The node times out and asks other peers, whose responses are just as slow.
#[test]
fn restarted_validator_catches_up_with_high_latency() {
    for delay in [100, 160, 250, 600] {
        let mut harness = Harness::new(Scheme::Ed25519);
        harness.stop(4);
        for _ in 0..20 {
            harness.offer();
            harness.settle(&[1, 2, 3]);
        }
        harness.delay = Duration::from_millis(delay);
        harness.start(4);
        harness.connect(4);
        harness.settle(&[4]);
    }
}

/// An idle group sends no messages and decides no empty batches.
#[test]
fn a_group_that_is_idle_is_silent() {
    let mut harness = Harness::of(4, 4, FaultModel::Byzantine);
    harness.offer();
    harness.settle(&[1, 2, 3, 4]);
    // Let the announcements of the last height finish, including retries.
    harness.run(Duration::from_secs(30), |_| false);
    let decided = harness.status(1).decided;
    harness.message_budget = Some(1000);
    harness.run(Duration::from_secs(3600), |_| false);
    assert_eq!(harness.message_budget, Some(1000), "messages were sent");
    assert_eq!(harness.status(1).decided, decided);
}

/// The replacement of a failed proposer keeps proposing, so the group does not wait for the failed
/// one again until its next turn.
#[test]
fn a_validator_that_is_down_costs_one_propose_timeout_in_each_of_its_turns() {
    const TURN: u64 = 5;
    let turn = NonZeroU64::new(TURN).unwrap();
    let mut harness = Harness::with(|genesis| genesis.with_rotate_every(turn));
    harness.offer();
    harness.settle(&[1, 2, 3, 4]);
    harness.stop(4);
    let (begun, turns) = (harness.now, 4);
    // The other three validators each have a turn between two turns of node 4.
    for _ in 0..turns * 3 * TURN {
        harness.offer();
        harness.settle(&[1, 2, 3]);
    }
    let (timeout, took) = (harness.config.propose_timeout, harness.now - begun);
    assert!(took >= timeout * (turns as u32 - 1), "it had its turns: {took:?}");
    assert!(took <= timeout * (turns as u32 + 1), "{took:?}");
}

#[test]
fn equivocation_is_reported_and_evidence_is_stored() {
    let mut harness = Harness::new(Scheme::Ed25519);
    let chain = chain(&harness);
    harness.offer();
    for value in [[1; 32], [2; 32]] {
        let (node, is_precommit, height, round) = (2, false, 1, 0);
        let value = Some(value);
        let ballot = Ballot { node, is_precommit, height, round, value, line: Bytes::new() };
        let key = key(Scheme::Ed25519, 2);
        let vote = simulation::vote(&chain, (&chain, 0), &ballot, &key).unwrap();
        harness.inject(2, &[1, 3], &vote);
    }
    harness.settle(&[1, 3, 4]);
    harness.stop(1);
    harness.start(1);
    for node in [1, 3] {
        let status = harness.status(node);
        let two = status.peers.iter().find(|peer| peer.node == NodeId::new(2)).unwrap();
        assert!(two.note.contains("prevoted for two values at height 1"), "{}", two.note);
        let state = harness.host(node).node.log.durable.state.as_ref().unwrap();
        let kept = evidence_in(&harness.observer.genesis, 0, state).unwrap();
        let [ref evidence, ..] = kept[..] else { panic!("n{node} has kept it") };
        assert_eq!(evidence.verify(&chain, harness.observer.genesis.validators()), Ok(()));
        assert_eq!(evidence.validator(), 2);
    }

    let offenders = |harness: &Harness| harness.engine(1).voting().unwrap().offenders().to_vec();
    harness.change(&add_five(&harness), &[1, 2, 3, 4]);
    assert_eq!(offenders(&harness), [NodeId::new(2)]);
    harness.change(&rotate_two(&harness), &[1, 2, 3, 4]);
    assert_eq!(offenders(&harness), [], "the evidence concerns the old key");
}

/// All nodes lose power after a varying number of messages. Approvals are lost too, so the
/// operators approve again.
#[test]
fn validator_change_survives_power_loss_at_any_step() {
    let mut decided_early = 0;
    for messages in (0..240).step_by(6) {
        let mut harness = Harness::new(Scheme::Ed25519);
        let wanted = if messages % 12 == 0 { rotate_two(&harness) } else { add_five(&harness) };
        harness.offer();
        harness.settle(&[1, 2, 3, 4]);
        for node in 1..=4 {
            harness.approve(node, &wanted);
        }
        harness.message_budget = Some(messages);
        // A node that is being added sends its status once a second.
        harness.run(Duration::from_secs(3), |_| false);
        harness.stop_all();
        harness.start_all();
        decided_early += usize::from(harness.audit(1).epoch > 0);
        // Batches that got votes before the power loss are decided first.
        harness.offer();
        harness.settle(&[1, 2, 3, 4]);
        harness.change(&rotate_two(&harness), &[1, 2, 3, 4]);
        harness.stop(1);
        harness.offer();
        harness.settle(&[2, 3, 4]);
        assert!(harness.audit(2).epoch > 0);
    }
    assert!(
        (5..35).contains(&decided_early),
        "runs that decided the change early: {decided_early}"
    );
}

#[test]
fn decision_stored_only_in_checkpoint_is_served_to_lagging_peer() {
    let mut harness = Harness::new(Scheme::Ed25519);
    harness.offer();
    harness.settle(&[1, 2, 3, 4]);
    harness.stop(4);
    harness.offer();
    harness.settle(&[1, 2, 3]);
    for node in [1, 2, 3] {
        // The node stores a checkpoint, and a power loss drops its last decision record.
        let stopped = &mut harness.host_mut(node).node;
        let index = stopped.running().applied.index;
        stopped.checkpoint(0);
        assert_eq!(stopped.log.durable.decided.pop().expect("something is decided").0, index);
        // Recovery does not return journal records that the checkpoint covers.
        stopped.log.durable.notes.retain(|(at, _)| *at > index);
        harness.start(node);
    }
    // A quorum now needs node 4, which lacks the last height.
    harness.stop(3);
    harness.start(4);
    harness.offer();
    harness.settle(&[1, 2, 4]);
}

#[test]
fn change_is_refused_if_the_new_quorum_needs_a_validator_that_does_not_vote() {
    let mut harness = Harness::new(Scheme::Ed25519);
    harness.offer();
    harness.settle(&[1, 2, 3, 4]);
    harness.stop(4);
    for change in [remove(1), change_proposal(ValidatorChange::Power { node: 4, power: 2 })] {
        let tickets = [1, 2, 3].map(|node| (node, harness.approve(node, &change)));
        harness.run(Duration::from_secs(100), |_| false);
        for (node, ticket) in tickets {
            refused(&harness, node, ticket, "no votes from n4");
        }
    }
    harness.change(&add_five(&harness), &[1, 2, 3]);
    harness.change(&remove(4), &[1, 2, 3, 5]);
}

#[test]
fn validators_that_cannot_decide_name_the_one_that_runs_without_voting() {
    let mut harness = Harness::of(3, 3, FaultModel::Byzantine);
    harness.offer();
    harness.settle(&[1, 2, 3]);
    harness.lose_disk(3);
    harness.run(Duration::from_secs(10), |_| false);
    for node in [1, 2] {
        let reason = harness.status(node).reason.expect("it is not ready");
        assert!(reason.contains("no votes from n3; start them"), "{reason}");
    }
}
