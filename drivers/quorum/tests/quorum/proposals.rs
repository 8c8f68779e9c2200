//! A Byzantine proposer tries to stall the group. It can sign any number of proposals for its own
//! rounds.

use std::time::Duration;

use bytes::Bytes;
use quorate_certificate::{
    BodyKind, ChangeProposal, Header, Scheme, ValidatorChange, ValueId, body_hash,
};
use quorate_conformance::harness::batch;
use quorate_driver_api::{Body, DecodedBatch, Message};
use quorate_driver_quorum::simulation::{self, Ballot};

use crate::harness::{Harness, Validators as _, key};
use crate::members::chain;

/// The proposer of round 0 at height 1.
const BYZANTINE: u64 = 1;

/// Returns a cluster that waits for height 1, with the Byzantine proposer's engine stopped.
fn harness() -> Harness {
    let mut harness = Harness::new(Scheme::Ed25519);
    harness.run(Duration::from_secs(1), |_| false);
    assert_eq!(harness.status(2).proposer.map(|node| node.number()), Some(BYZANTINE));
    harness.stop(BYZANTINE);
    harness.offer();
    harness
}

/// Returns a valid header for `batch` at height 1.
fn header(harness: &Harness, batch: &Bytes) -> Header {
    let set = harness.observer.genesis.validators();
    Header {
        height: 1,
        previous: *chain(harness).as_bytes(),
        proposer: BYZANTINE,
        validators: set.digest(),
        next_validators: set.digest(),
        state_index: 0,
        state: [0; 32],
        kind: BodyKind::Frames,
        body: body_hash(BodyKind::Frames, batch),
    }
}

fn proposal(harness: &Harness, round: u32, header: &Header, batch: &Bytes) -> Message {
    let (chain, key) = (chain(harness), key(Scheme::Ed25519, BYZANTINE as u8));
    let body = Body::Frames(batch.clone());
    simulation::proposal((&chain, 0), round, header, &body, &key).unwrap()
}

/// Returns a proposal that is invalid because it links to the wrong previous header.
fn junk(harness: &Harness, round: u32, number: u8) -> Message {
    let batch = batch("junk");
    let header = Header { previous: [number; 32], ..header(harness, &batch) };
    proposal(harness, round, &header, &batch)
}

fn prevote(harness: &Harness, value: ValueId) -> Message {
    let (chain, key) = (chain(harness), key(Scheme::Ed25519, BYZANTINE as u8));
    let value = Some(value);
    let ballot = Ballot {
        node: BYZANTINE,
        is_precommit: false,
        height: 1,
        round: 0,
        value,
        line: Bytes::new(),
    };
    simulation::vote(&chain, (&chain, 0), &ballot, &key).unwrap()
}

/// Nodes 2 and 3 lock on a proposal that node 4 receives after two others for the same round.
#[test]
fn third_proposal_is_accepted_once_it_has_prevote_quorum() {
    let mut harness = harness();
    for number in [1, 2] {
        let junk = junk(&harness, 0, number);
        harness.inject(BYZANTINE, &[4], &junk);
    }
    let batch = batch("right");
    let header = header(&harness, &batch);
    let (proposal, prevote) =
        (proposal(&harness, 0, &header, &batch), prevote(&harness, header.id()));
    harness.inject(BYZANTINE, &[2, 3, 4], &proposal);
    harness.inject(BYZANTINE, &[2, 3], &prevote);
    let decided = |harness: &Harness| harness.delivered(&batch) == 3;
    assert!(harness.run(Duration::from_secs(60), decided), "{:#?}", harness.status(4));
    let is_lock = |vote: &&Ballot| vote.is_precommit && vote.round == 0;
    let locks = harness
        .observer
        .votes
        .iter()
        .filter(is_lock)
        .filter(|vote| vote.value == Some(header.id()));
    assert_eq!(locks.count(), 2);
}

/// The flood mixes invalid proposals with valid ones that differ per node, for current, past and
/// future rounds.
#[test]
fn proposal_flood_does_not_displace_other_proposers() {
    let mut harness = harness();
    for number in 0..40 {
        let round = [0, 4, 8][usize::from(number) % 3];
        let junk = junk(&harness, round, number);
        harness.inject(BYZANTINE, &[2, 3, 4], &junk);
        for node in [2, 3, 4] {
            let batch = batch(format!("{number} for n{node}"));
            let right = proposal(&harness, round, &header(&harness, &batch), &batch);
            harness.inject(BYZANTINE, &[node], &right);
        }
    }
    harness.settle(&[2, 3, 4]);
}

/// Engines accept several encodings of a batch, but auditors do not.
#[test]
fn validators_reject_batch_with_unprovable_frames() {
    let mut harness = Harness::new(Scheme::Ed25519);
    let mut odd = batch("odd").to_vec();
    assert_eq!(odd[1], 11, "it is the version");
    odd.insert(1, 0xd0);
    let odd = Bytes::from(odd);
    assert_eq!(DecodedBatch::decode(&odd), DecodedBatch::decode(&batch("odd")));
    harness.forge(odd.clone());
    harness.offer();
    harness.settle(&[1, 2, 3, 4]);
    assert_eq!(harness.delivered(&odd), 0);
}

/// The proposer's batches are all valid, and it does not approve its own removal.
#[test]
fn proposer_cannot_censor_its_own_removal() {
    let mut harness = Harness::new(Scheme::Ed25519);
    harness.offer();
    harness.settle(&[1, 2, 3, 4]);
    assert_eq!(harness.status(2).proposer.map(|node| node.number()), Some(BYZANTINE));
    harness.observer.drops_approvals = Some(BYZANTINE);
    let remove = ChangeProposal::new(vec![ValidatorChange::Remove { node: BYZANTINE }], Vec::new());
    harness.change(&remove.unwrap(), &[2, 3, 4]);
}
