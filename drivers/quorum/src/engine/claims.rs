//! An upper bound on the decided height, derived from the claims of validators.
//!
//! A validator's claim is the last height that it has precommitted to or knows to be decided. Every
//! validator that helps decide a height claims it first. So if enough validators of a height claim
//! less, neither that height nor a later one was decided when they answered. "Enough" means that
//! they share an honest validator with every quorum. Only the validators of that height count,
//! because a change may have replaced those of other heights.

use std::collections::BTreeMap;

use quorate_certificate::ValidatorSet;
use quorate_replicator::NodeId;

use super::QuorumEngine;
use crate::tendermint::Tendermint;

/// The claimed height of each validator.
pub(super) type Claims = BTreeMap<NodeId, u64>;

/// Returns the lowest height such that enough validators claim at most that height. An inflated
/// claim is ignored if the other claims suffice.
pub(super) fn claimed_by_enough(
    validators: &ValidatorSet,
    claims: impl Iterator<Item = (NodeId, u64)>,
    is_enough: impl Fn(u64) -> bool,
) -> Option<u64> {
    let power = |node: NodeId| validators.get(node.number()).map(|known| known.power);
    let mut claims: Vec<_> =
        claims.filter_map(|(node, claim)| Some((claim, power(node)?))).collect();
    claims.sort_unstable();
    let mut sum = 0;
    claims.into_iter().find_map(|(claim, power)| {
        sum += power;
        is_enough(sum).then_some(claim)
    })
}

impl QuorumEngine {
    /// Returns the last height that this node has precommitted to or knows to be decided.
    pub(super) fn claim(&self) -> u64 {
        let may_be = self.height.as_ref().is_some_and(Tendermint::precommitted);
        self.mark.height + u64::from(may_be)
    }

    /// Returns whether this node has every height that was decided when `claims` were made.
    /// `is_enough` tests the voting power of validators of the next height.
    ///
    /// If the result is false, this node has more heights to decide, or a claim is inflated and
    /// other claims are still missing.
    pub(super) fn knows_newest(&self, claims: &Claims, is_enough: impl Fn(u64) -> bool) -> bool {
        let claims = claims.iter().map(|(node, claim)| (*node, *claim));
        claimed_by_enough(self.validators(), claims, is_enough)
            .is_some_and(|claimed| claimed <= self.mark.height)
    }
}

#[cfg(test)]
mod tests {
    use quorate_certificate::FaultModel;
    use quorate_driver_api::{Engine, Input, Now, Output, ReadAnswer, ReadId};

    use super::*;
    use crate::engine::testing::{genesis, open, opening};
    use crate::engine::voting_status::VotingStatus;
    use crate::message::{self, PeerMessage};

    const HERE: u64 = 7;

    /// Starts a read on the first of five validators. The five decide the next height, and `next`
    /// decide the one after it. Returns the read's answer after each claim, and finally after the
    /// next height is decided.
    fn answers(next: &[u64], claims: &[(u64, u64)]) -> Vec<Option<u64>> {
        let set = |nodes: &[u64]| genesis(FaultModel::Crash, nodes.iter().copied());
        let genesis = set(&[1, 2, 3, 4, 5]);
        let (chain, mut out) = (genesis.chain(0), Output::default());
        let mut engine = open(&genesis, opening(&genesis, 1));
        engine.mark.height = HERE;
        engine.mark.next_validators = set(next).validators().clone();
        engine.voting_status = VotingStatus::alone(1);
        engine.step(Now::ZERO, Input::Read(ReadId(1)), &mut out);
        let asked =
            out.sends.iter().find_map(|send| match PeerMessage::decode(&chain, &send.message) {
                Ok(PeerMessage::Read { nonce }) => Some(nonce),
                _ => None,
            });
        let answer = |engine: &mut QuorumEngine, out: &mut Output| {
            engine.answer_reads(out);
            out.reads.pop().map(|(_, answer)| match answer {
                ReadAnswer::At(index) => index,
                other => panic!("{other:?}"),
            })
        };
        let mut answers = Vec::new();
        for (node, claim) in claims {
            let message = message::claim(&chain, asked.expect("it asks"), *claim);
            let from = NodeId::new(*node);
            engine.step(Now::ZERO, Input::Message { from, message }, &mut out);
            answers.push(answer(&mut engine, &mut out));
        }
        engine.mark.height += 1;
        engine.mark.validators = engine.mark.next_validators.clone();
        answers.push(answer(&mut engine, &mut out));
        answers
    }

    /// Node 6 replaces node 5. The new set may have decided a height that a quorum of the old set
    /// does not know about.
    #[test]
    fn read_waits_for_new_validators_during_change() {
        let (before, after) = ([1, 2, 3, 4, 5], [1, 2, 3, 4, 6]);
        let late = [(2, HERE + 1), (5, HERE)];
        assert_eq!(answers(&before, &late), [None, None, Some(HERE + 1)]);
        assert_eq!(answers(&after, &late), [None; 3]);
        // The validators that decided that height claim it.
        let newest = HERE + 2;
        assert_eq!(answers(&after, &[&late[..], &[(3, newest), (6, newest)]].concat()), [None; 5]);
        let next = [&late[..], &[(3, HERE + 1)]].concat();
        assert_eq!(answers(&after, &next), [None, None, None, Some(HERE + 1)]);
    }

    /// An idle cluster never reaches the inflated height.
    #[test]
    fn inflated_claim_does_not_block_read() {
        let claims = [(4, HERE + 1), (2, HERE), (3, HERE)];
        assert_eq!(answers(&[1, 2, 3, 4, 5], &claims), [None, None, Some(HERE), None]);
    }

    /// All responders may lag if other validators decided the last local height.
    #[test]
    fn read_index_is_never_below_local_height() {
        let late = [(2, HERE - 1), (3, HERE - 2), (4, HERE - 2)];
        assert_eq!(answers(&[1, 2, 3, 4, 5], &late), [None, Some(HERE), None, None]);
    }
}
