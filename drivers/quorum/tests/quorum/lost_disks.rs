//! Nodes that restart with an empty directory never contradict the votes that they have forgotten.

use std::time::Duration;

use quorate_certificate::{ChangeProposal, FaultModel, Scheme, ValidatorChange};
use quorate_driver_api::{Demand, EngineDriver, Opening, Output, Recovered};
use quorate_driver_quorum::simulation::{self, Ballot};
use quorate_driver_quorum::{QuorumConfig, QuorumDriver, Setup};
use quorate_replicator::{GroupId, NodeId};

use crate::harness::{Harness, Validators as _, genesis, key};

/// Returns a running cluster that has grown from `founders` to `to` validators.
fn grown(founders: u64, to: u64) -> Harness {
    let mut harness = Harness::of(founders, to, FaultModel::Byzantine);
    for node in founders + 1..=to {
        let operators: Vec<_> = (1..node).collect();
        harness.change(&add(&harness, node), &operators);
        harness.settle(&[node]);
    }
    harness
}

fn add(harness: &Harness, node: u64) -> ChangeProposal {
    let key = key(Scheme::Ed25519, node as u8);
    let change =
        ValidatorChange::add(&harness.observer.genesis.key_chain(), node, 1, &key).unwrap();
    ChangeProposal::new(vec![change], Vec::new()).unwrap()
}

/// Offers a batch, and returns whether `node` decides any height on its own.
fn decides_alone(harness: &mut Harness, node: u64) -> bool {
    harness.offer();
    harness.run(Duration::from_secs(60), |harness| harness.status(node).decided > 0)
}

/// Stops all nodes once `node` has precommitted at the next height, and returns that height.
fn stop_when_voted(harness: &mut Harness, node: u64) -> u64 {
    stop_at_vote(harness, node, |vote| vote.is_precommit)
}

/// Like [`stop_when_voted`], at the first vote of `node` that `counts`.
fn stop_at_vote(harness: &mut Harness, node: u64, counts: fn(&Ballot) -> bool) -> u64 {
    let height = harness.status(node).decided + 1;
    harness.offer();
    let is_it = |vote: &Ballot| (vote.node, vote.height) == (node, height) && counts(vote);
    let has_voted = |harness: &Harness| harness.observer.votes.iter().any(is_it);
    assert!(harness.run(Duration::from_secs(60), has_voted));
    assert_eq!(harness.status(node).decided + 1, height);
    harness.stop_all();
    harness.observer.votes.clear();
    height
}

/// Returns the heights at which `node` has voted since all nodes were stopped.
fn voted_for(harness: &Harness, node: u64) -> Vec<u64> {
    harness.observer.votes.iter().filter(|vote| vote.node == node).map(|vote| vote.height).collect()
}

/// The lagging founders missed heights that the wiped node decided with newer validators.
#[test]
fn lagging_founders_cannot_make_wiped_node_vote_twice() {
    let mut harness = grown(4, 7);
    (2..=3).for_each(|node| harness.stop(node));
    for _ in 0..5 {
        harness.offer();
        harness.settle(&[1, 4, 5, 6, 7]);
    }
    let height = stop_when_voted(&mut harness, 4);
    (2..=3).for_each(|node| harness.start(node));
    harness.lose_disk(4);
    harness.run(Duration::from_secs(5), |_| false);
    // Without nodes 2 and 3, a quorum needs node 4.
    (2..=3).for_each(|node| harness.stop(node));
    [1, 5, 6, 7].into_iter().for_each(|node| harness.start(node));
    harness.connect(4);
    harness.run(Duration::from_secs(10), |_| false);
    (2..=3).for_each(|node| harness.start(node));
    harness.offer();
    harness.settle(&[1, 2, 3, 4, 5, 6, 7]);
    assert!(voted_for(&harness, 4).iter().all(|voted| *voted > height), "{height}");
}

/// Most validators that first stored the node's directory id are gone, and the rest were offline at
/// that time.
#[test]
fn wiped_node_is_recognized_after_original_peers_leave() {
    let mut harness = Harness::of(6, 6, FaultModel::Byzantine);
    (4..=5).for_each(|node| harness.stop(node));
    harness.run(Duration::from_secs(5), |_| false);
    for late in 4..=5 {
        harness.start(late);
        harness.connect(late);
    }
    harness.offer();
    harness.settle(&[1, 2, 3, 4, 5, 6]);
    for gone in 1..=2 {
        let remove = ChangeProposal::new(vec![ValidatorChange::Remove { node: gone }], Vec::new());
        harness.change(&remove.unwrap(), &(gone + 1..=6).collect::<Vec<_>>());
        harness.stop(gone);
    }
    let height = stop_when_voted(&mut harness, 6);
    // Without node 3, a quorum needs node 6.
    (4..=5).for_each(|node| harness.start(node));
    harness.lose_disk(6);
    harness.connect(6);
    harness.run(Duration::from_secs(10), |_| false);
    harness.start(3);
    harness.offer();
    harness.settle(&[3, 4, 5, 6]);
    assert!(voted_for(&harness, 6).iter().all(|voted| *voted > height), "{height}");
}

/// When the node announced its first directory, the lagging peers did not know it as a validator.
#[test]
fn wiped_node_is_recognized_by_peers_that_lagged_when_it_joined() {
    let mut harness = Harness::of(7, 8, FaultModel::Byzantine);
    harness.offer();
    harness.settle(&[1, 2, 3, 4, 5, 6, 7]);
    (6..=7).for_each(|node| harness.stop(node));
    let add = add(&harness, 8);
    harness.change(&add, &[1, 2, 3, 4, 5]);
    harness.settle(&[8]);
    for late in 6..=7 {
        harness.start(late);
        harness.connect(late);
    }
    harness.offer();
    harness.settle(&[1, 2, 3, 4, 5, 6, 7, 8]);
    harness.run(Duration::from_secs(60), |_| false);
    for gone in 1..=4 {
        let remove = ChangeProposal::new(vec![ValidatorChange::Remove { node: gone }], Vec::new());
        harness.change(&remove.unwrap(), &(gone + 1..=8).collect::<Vec<_>>());
        harness.stop(gone);
    }
    let height = stop_when_voted(&mut harness, 8);
    // Without node 5, a quorum needs node 8.
    (6..=7).for_each(|node| harness.start(node));
    harness.lose_disk(8);
    harness.connect(8);
    harness.run(Duration::from_secs(10), |_| false);
    harness.start(5);
    harness.offer();
    harness.settle(&[5, 6, 7, 8]);
    assert!(voted_for(&harness, 8).iter().all(|voted| *voted > height), "{height}");
}

/// The validators that answer first claim too little. The last height was decided by validators
/// that are now offline, and by one that was removed.
#[test]
fn wiped_node_does_not_vote_twice_at_first_height_of_epoch() {
    let mut harness = Harness::of(7, 7, FaultModel::Byzantine);
    harness.offer();
    harness.settle(&[1, 2, 3, 4, 5, 6, 7]);
    (6..=7).for_each(|node| harness.stop(node));
    for _ in 0..3 {
        harness.offer();
        harness.settle(&[1, 2, 3, 4, 5]);
    }
    let remove =
        ChangeProposal::new(vec![ValidatorChange::Remove { node: 5 }], Vec::new()).unwrap();
    for node in 1..=5 {
        harness.approve(node, &remove);
    }
    // They answer the roll call, and nothing else.
    let present = simulation::claim(&harness.observer.genesis.chain(0), 0, 1);
    (6..=7).for_each(|node| harness.inject(node, &[1, 2, 3, 4, 5], &present));
    let is_removed = |harness: &Harness| harness.status(4).members.len() == 6;
    assert!(harness.run(Duration::from_secs(60), is_removed));
    // Four of six validators cannot decide this height.
    let height = stop_at_vote(&mut harness, 4, |_| true);

    (6..=7).for_each(|node| harness.start(node));
    harness.lose_disk(4);
    harness.run(Duration::from_secs(10), |_| false);
    harness.start(1);
    harness.connect(1);
    harness.run(Duration::from_secs(10), |_| false);
    (2..=3).for_each(|node| harness.start(node));
    harness.settle(&[1, 2, 3, 4, 6, 7]);
    assert!(voted_for(&harness, 4).iter().all(|voted| *voted > height), "{height}");
}

/// The peers lost their disks earlier, so they have forgotten this node's directory id.
#[test]
fn last_node_to_lose_its_disk_does_not_vote_twice() {
    let mut harness = Harness::of(4, 4, FaultModel::Byzantine);
    harness.offer();
    harness.settle(&[1, 2, 3, 4]);
    for lost in [4, 3, 2] {
        harness.lose_disk(lost);
        harness.connect(lost);
        for _ in 0..3 {
            harness.offer();
            harness.settle(&[1, 2, 3, 4]);
        }
    }
    harness.run(Duration::from_secs(1), |_| false);
    let height = stop_when_voted(&mut harness, 1);
    (2..=4).for_each(|node| harness.start(node));
    harness.lose_disk(1);
    harness.connect(1);
    harness.run(Duration::from_secs(10), |_| false);
    harness.offer();
    harness.settle(&[1, 2, 3, 4]);
    assert!(voted_for(&harness, 1).iter().all(|voted| *voted > height), "{height}");
    // Node 1 votes again: without node 2, a quorum needs it.
    harness.stop(2);
    harness.offer();
    harness.settle(&[1, 3, 4]);
}

/// Checks that `nodes` make progress, and that the wiped nodes 1 and 2 vote only above `height`.
fn goes_on_above(harness: &mut Harness, height: u64, nodes: &[u64]) {
    harness.offer();
    harness.settle(nodes);
    for lost in 1..=2 {
        assert!(voted_for(harness, lost).iter().all(|voted| *voted > height), "{height}");
    }
}

/// Both nodes have forgotten a height that they decided with a third node, which is offline.
#[test]
fn two_wiped_nodes_ignore_each_others_claims() {
    let mut harness = Harness::of(5, 5, FaultModel::Crash);
    harness.offer();
    harness.settle(&[1, 2, 3, 4, 5]);
    (4..=5).for_each(|node| harness.stop(node));
    harness.offer();
    harness.settle(&[1, 2, 3]);
    let height = stop_when_voted(&mut harness, 1);
    (4..=5).for_each(|node| harness.start(node));
    for lost in 1..=2 {
        harness.lose_disk(lost);
        harness.connect(lost);
    }
    harness.run(Duration::from_secs(10), |_| false);
    harness.start(3);
    goes_on_above(&mut harness, height, &[1, 2, 3, 4, 5]);
    // Both vote again: without nodes 4 and 5, a quorum needs them.
    (4..=5).for_each(|node| harness.stop(node));
    harness.offer();
    harness.settle(&[1, 2, 3]);
}

/// Otherwise two wiped nodes could get their new directories confirmed by each other and by
/// validators that had never started.
#[test]
fn first_start_needs_enough_validators_to_detect_later_disk_loss() {
    let mut harness = Harness::of(6, 6, FaultModel::Crash);
    (5..=6).for_each(|node| harness.stop(node));
    harness.offer();
    let has_decided = |harness: &Harness| (1..=4).any(|node| harness.status(node).decided > 0);
    assert!(!harness.run(Duration::from_secs(10), has_decided));
    harness.start(5);
    harness.settle(&[1, 2, 3, 4, 5]);
    let height = stop_when_voted(&mut harness, 1);
    (3..=6).for_each(|node| harness.start(node));
    (1..=2).for_each(|lost| harness.lose_disk(lost));
    harness.run(Duration::from_secs(10), |_| false);
    goes_on_above(&mut harness, height, &[1, 2, 3, 4, 5, 6]);
}

/// A node that starts for the first time does not vote yet, but must not count as a third lost
/// disk.
#[test]
fn two_wiped_nodes_ignore_each_others_claims_while_fifth_starts() {
    let mut harness = Harness::of(5, 5, FaultModel::Crash);
    harness.stop(5);
    harness.offer();
    harness.settle(&[1, 2, 3, 4]);
    harness.stop(4);
    harness.offer();
    harness.settle(&[1, 2, 3]);
    let height = stop_when_voted(&mut harness, 1);
    (3..=5).for_each(|node| harness.start(node));
    (1..=2).for_each(|lost| harness.lose_disk(lost));
    harness.run(Duration::from_secs(10), |_| false);
    goes_on_above(&mut harness, height, &[1, 2, 3, 4, 5]);
}

/// The wiped node cannot know whether node 3 had an earlier directory, but height 1 needs node 3.
#[test]
fn early_disk_loss_does_not_block_first_start() {
    let mut harness = Harness::of(3, 3, FaultModel::Crash);
    harness.stop(3);
    harness.run(Duration::from_secs(1), |_| false);
    harness.lose_disk(1);
    harness.run(Duration::from_secs(1), |_| false);
    harness.stop(1);
    harness.start(3);
    harness.run(Duration::from_millis(100), |_| false);
    harness.start(1);
    harness.offer();
    harness.settle(&[1, 2, 3]);
}

/// No batch is offered between the two losses, and a wiped node may not vote at the next height.
#[test]
fn idle_group_survives_two_successive_disk_losses() {
    let mut harness = Harness::of(4, 4, FaultModel::Byzantine);
    harness.offer();
    harness.settle(&[1, 2, 3, 4]);
    for lost in [4, 1] {
        harness.lose_disk(lost);
        harness.connect(lost);
        harness.run(Duration::from_secs(10), |_| false);
    }
    harness.offer();
    harness.settle(&[1, 2, 3, 4]);
}

#[test]
fn wiped_founder_of_grown_cluster_does_not_decide_alone() {
    let mut harness = grown(1, 4);
    (1..=4).for_each(|node| harness.stop(node));
    harness.lose_disk(1);
    assert!(!decides_alone(&mut harness, 1));
    let reason = harness.status(1).reason.expect("the status has a reason");
    assert!(reason.contains("n1 began this cluster alone"), "{reason}");
}

/// The founder catches up from the validators that joined later, and votes again.
#[test]
fn wiped_founder_rejoins_grown_cluster() {
    let mut harness = grown(1, 4);
    harness.lose_disk(1);
    harness.connect(1);
    harness.offer();
    harness.settle(&[1, 2, 3, 4]);
    harness.offer();
    harness.settle(&[1, 2, 3, 4]);
    // The founder votes again: without node 2, a quorum needs it.
    harness.stop(2);
    harness.offer();
    harness.settle(&[1, 3, 4]);
    assert_eq!(harness.audit(1).epoch, 3);
}

#[test]
fn empty_nodes_join_after_all_founders_are_replaced() {
    let mut harness = Harness::of(4, 9, FaultModel::Byzantine);
    for (old, new) in [(1, 5), (2, 6), (3, 7), (4, 8)] {
        let rest: Vec<_> = (old..new).collect();
        harness.change(&add(&harness, new), &rest);
        harness.settle(&[new]);
        let remove = ChangeProposal::new(vec![ValidatorChange::Remove { node: old }], Vec::new());
        harness.change(&remove.unwrap(), &[&rest[1..], &[new]].concat());
        harness.stop(old);
    }
    harness.lose_disk(6);
    harness.connect(6);
    harness.settle(&[5, 6, 7, 8]);
    harness.lose_disk(9);
    harness.connect(9);
    harness.settle(&[9]);
    harness.change(&add(&harness, 9), &[5, 7, 8]);
    harness.settle(&[5, 6, 7, 8, 9]);
}

/// This holds regardless of the founding files next to the key.
#[test]
fn founder_with_configured_peers_does_not_start_alone() {
    let genesis = genesis(1, FaultModel::Byzantine);
    let decides = |founders: &[u64]| {
        let setup = Setup::new(genesis.clone(), key(Scheme::Ed25519, 1));
        let driver = QuorumDriver::with_setups([(NodeId::new(1), setup)]);
        let opening = Opening {
            group: GroupId::new(0),
            node: NodeId::new(1),
            members: founders.iter().copied().map(NodeId::new).collect(),
            incarnation: [1; 16],
            seed: 1,
            checkpoint: None,
            log: Recovered::default(),
        };
        let engine = driver.open(&QuorumConfig::default(), opening, &mut Output::default());
        matches!(engine.unwrap().demand(), Demand::Here { .. })
    };
    assert!(decides(&[1]));
    assert!(!decides(&[1, 2]));
}
