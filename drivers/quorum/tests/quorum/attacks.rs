//! A24: unauthorized votes, duplicate votes, and votes signed for another context.
//!
//! Two of four validators run and are honest. One more vote makes a quorum, so any vote that is
//! wrongly counted has a visible effect.

use std::time::Duration;

use quorate_certificate::{ChainId, Scheme, ValueId};
use quorate_conformance::harness::batch;
use quorate_driver_api::Message;
use quorate_driver_quorum::simulation::{self, Ballot};

use crate::harness::{Harness, Validators as _, key};

/// The Byzantine validator.
const BYZANTINE: u64 = 3;
/// The validator whose vote would complete the quorum.
const MISSING: u64 = 4;
/// A node that follows the group but is not a validator.
const NON_VALIDATOR: u64 = 5;

/// Long enough for messages to arrive, but too short for a timeout.
const MOMENT: Duration = Duration::from_millis(1);

/// The vote to forge, with the real chain id and a foreign one.
#[derive(Clone, Debug)]
struct Attack {
    chain: ChainId,
    foreign: ChainId,
    ballot: Ballot,
}

impl Attack {
    fn vote(&self, ballot: Ballot, signer: u64) -> Message {
        let key = key(Scheme::Ed25519, signer as u8);
        simulation::vote(&self.chain, (&self.chain, 0), &ballot, &key).unwrap()
    }

    fn of(&self, node: u64) -> Ballot {
        Ballot { node, ..self.ballot.clone() }
    }

    /// Returns the valid vote that completes the quorum.
    fn genuine(&self) -> Message {
        self.vote(self.of(MISSING), MISSING)
    }

    /// Returns the messages that must not count, each with a label and its sender.
    fn attempts(&self) -> Vec<(String, u64, Message)> {
        let Ballot { height, round, value, .. } = self.ballot;
        let missing = key(Scheme::Ed25519, MISSING as u8);
        let signed_for = |signed: (&ChainId, u64)| {
            simulation::vote(&self.chain, signed, &self.of(MISSING), &missing).unwrap()
        };
        let elsewhere = |ballot: Ballot| self.vote(ballot, MISSING);
        let other: Option<ValueId> = value.map(|value| value.map(|byte| !byte));
        let mut all = vec![
            (
                "a non-validator votes",
                NON_VALIDATOR,
                self.vote(self.of(NON_VALIDATOR), NON_VALIDATOR),
            ),
            (
                "an unknown peer votes as a validator",
                NON_VALIDATOR,
                self.vote(self.of(MISSING), NON_VALIDATOR),
            ),
            ("a validator votes as another one", BYZANTINE, self.vote(self.of(MISSING), BYZANTINE)),
            ("a counted vote is repeated", BYZANTINE, self.vote(self.of(1), 1)),
            ("a vote of another cluster", BYZANTINE, signed_for((&self.foreign, 0))),
            ("a vote of another epoch", BYZANTINE, signed_for((&self.chain, 1))),
            (
                "a later height",
                BYZANTINE,
                elsewhere(Ballot { height: height + 1, ..self.of(MISSING) }),
            ),
            (
                "a later round",
                BYZANTINE,
                elsewhere(Ballot { round: round + 1, ..self.of(MISSING) }),
            ),
        ];
        // Flip each bit, which also reuses the signature for another type, height, round and value.
        let genuine = self.genuine();
        let bits = (0..genuine.head.len() * 8).map(|bit| {
            let mut head = genuine.head.to_vec();
            head[bit / 8] ^= 1 << (bit % 8);
            ("a flipped bit", MISSING, Message { head: head.into(), bodies: Vec::new() })
        });
        all.extend(bits);
        // Only the Byzantine validator's first vote counts, and that vote is for another value.
        all.push((
            "a Byzantine node votes",
            BYZANTINE,
            self.vote(Ballot { value: other, ..self.of(BYZANTINE) }, BYZANTINE),
        ));
        all.push(("and votes again", BYZANTINE, self.vote(self.of(BYZANTINE), BYZANTINE)));
        (0..).zip(all).map(|(at, (what, from, it))| (format!("{at}, {what}"), from, it)).collect()
    }
}

#[test]
fn invalid_votes_are_not_counted() {
    let mut harness = Harness::new(Scheme::Ed25519);
    harness.offer();
    harness.settle(&[1, 2, 3, 4, 5]);
    harness.stop(BYZANTINE);
    harness.stop(MISSING);
    harness.observer.votes.clear();
    let batch = batch("one vote short");
    harness.offer_batch(batch.clone());
    let foreign = Harness::with(|it| it.with_signed_frames()).observer.genesis.chain(0);
    for is_precommit in [false, true] {
        harness.run(MOMENT, |_| false);
        let is_voted = |vote: &&Ballot| vote.is_precommit == is_precommit && vote.value.is_some();
        let ballot =
            harness.observer.votes.iter().find(is_voted).expect("two validators vote").clone();
        let attack = Attack { chain: harness.observer.genesis.chain(0), foreign, ballot };
        // A prevote quorum leads to precommits, and a precommit quorum to a decision.
        let counted = |harness: &Harness| match is_precommit {
            false => {
                harness.observer.votes.iter().any(|vote| vote.is_precommit && vote.value.is_some())
            }
            true => harness.delivered(&batch) > 0,
        };
        for (what, from, message) in attack.attempts() {
            harness.inject(from, &[1, 2], &message);
            harness.run(Duration::ZERO, |_| false);
            assert!(!counted(&harness), "{what}, counts (precommit: {is_precommit})");
        }
        harness.inject(MISSING, &[1, 2], &attack.genuine());
        harness.run(Duration::ZERO, |_| false);
        assert!(counted(&harness), "the vote that was missing counts (precommit: {is_precommit})");
    }
}
