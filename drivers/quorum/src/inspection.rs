//! Verifies signatures where messages arrive, so that the engine thread finds the results cached.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::RwLock;
use quorate_certificate::{
    Certificate, ChainId, ChangeProposal, Evidence, FaultModel, Genesis, Signature, Validator,
    ValidatorSet, verify_header_by,
};
use quorate_driver_api::{Body, Inspector, Message};
use quorate_replicator::{Frame, NodeId, Signer};

use crate::calls::Calls;
use crate::keys::SignatureCache;
use crate::mark::Mark;
use crate::message::PeerMessage;

/// Verifies signatures ahead of the engine, with which it shares a cache.
#[derive(Debug)]
pub(crate) struct Inspection {
    chain: ChainId,
    /// The chain id that new keys are signed for.
    key_chain: ChainId,
    fault_model: FaultModel,
    cache: Arc<SignatureCache>,
    calls: Calls,
    known: RwLock<UpcomingValidators>,
    /// The peers that may send a snapshot.
    snapshot_senders: RwLock<BTreeSet<NodeId>>,
}

/// The validator sets of the next two heights.
#[derive(Debug)]
struct UpcomingValidators {
    /// The height that is decided next.
    height: u64,
    validators: ValidatorSet,
    next_validators: ValidatorSet,
}

impl Inspection {
    pub(crate) fn new(
        genesis: &Genesis,
        group: u32,
        cache: Arc<SignatureCache>,
        mark: &Mark,
    ) -> Self {
        let (chain, fault_model) = (genesis.chain(group), genesis.fault_model());
        let calls = Calls::new(genesis, group, Arc::clone(&cache));
        let known = UpcomingValidators {
            height: mark.height + 1,
            validators: mark.validators.clone(),
            next_validators: mark.next_validators.clone(),
        };
        let key_chain = genesis.key_chain();
        let (known, snapshot_senders) = (RwLock::new(known), RwLock::default());
        Self { chain, key_chain, fault_model, cache, calls, known, snapshot_senders }
    }

    pub(crate) const fn calls(&self) -> &Calls {
        &self.calls
    }

    /// Returns whether the change is valid for `validators` and every approval is valid. The result
    /// is cached for all callers.
    pub(crate) fn approves(
        &self,
        validators: &ValidatorSet,
        change_proposal: &ChangeProposal,
        approvals: &[(u64, Signature)],
    ) -> bool {
        let mut hasher = blake3::Hasher::new_derive_key("quorate 1 approvals looked at");
        hasher.update(&validators.digest()).update(&change_proposal.digest());
        for (node, approval) in approvals {
            let approval = approval.as_bytes();
            hasher.update(&node.to_le_bytes()).update(&approval.len().to_le_bytes());
            hasher.update(approval);
        }
        self.cache.get_or_compute(*hasher.finalize().as_bytes(), || {
            let is_valid = |(node, approval): &(u64, Signature)| {
                change_proposal.verify_approval(&self.chain, validators, *node, approval).is_ok()
            };
            approvals.iter().all(is_valid)
                && validators.change(&self.key_chain, change_proposal.changes()).is_ok()
        })
    }

    /// Replaces the set of peers that may send a snapshot.
    pub(crate) fn expect_snapshots(&self, snapshot_senders: BTreeSet<NodeId>) {
        // Avoid the write lock: the set is almost always empty and unchanged.
        if *self.snapshot_senders.read() != snapshot_senders {
            *self.snapshot_senders.write() = snapshot_senders;
        }
    }

    /// Advances to the height and validators of `mark`.
    pub(crate) fn follow(&self, mark: &Mark) {
        let mut known = self.known.write();
        known.height = mark.height + 1;
        // Compare epochs instead of sets: an epoch identifies its set, and sets are large.
        if known.validators.epoch() != mark.validators.epoch() {
            known.validators = mark.validators.clone();
        }
        if known.next_validators.epoch() != mark.next_validators.epoch() {
            known.next_validators = mark.next_validators.clone();
        }
    }
}

impl Inspector for Inspection {
    fn inspect(&self, from: NodeId, message: &Message) {
        let Ok(received) = PeerMessage::decode(&self.chain, message) else { return };
        let known = self.known.read();
        let is_known = |set: &ValidatorSet| set.get(from.number()).is_some();
        if !is_known(&known.validators) && !is_known(&known.next_validators) {
            return;
        }
        match received {
            PeerMessage::Consensus(consensus_message, block) => {
                let validators = match consensus_message.height().checked_sub(known.height) {
                    Some(0) => &known.validators,
                    Some(1) => &known.next_validators,
                    _ => return,
                };
                for (node, message, signature) in
                    consensus_message.signed(&self.chain, validators.epoch())
                {
                    let validator = validators.get(node);
                    let verify = |it: &Validator| self.cache.verify(&it.key, &message, &signature);
                    if !validator.is_some_and(verify) {
                        return;
                    }
                }
                // Verifying calls is expensive, so do it only if a validator signed the message.
                if let Some(Body::Frames(batch)) = block.map(|block| block.body) {
                    drop(known);
                    self.calls.verify_batch(&batch);
                }
            }
            PeerMessage::Approvals { epoch, change_proposal, approvals } => {
                let validators = known.next_validators.clone();
                drop(known);
                if let Ok(change_proposal) = ChangeProposal::decode(&change_proposal)
                    && validators.epoch() == epoch
                {
                    self.approves(&validators, &change_proposal, &approvals);
                }
            }
            PeerMessage::Heights(heights) => {
                for proved in heights {
                    let Ok(certificate) = Certificate::decode(&proved.proof) else { return };
                    let header = &proved.block.header;
                    if header.height < known.height {
                        continue;
                    }
                    let is_of = |set: &&&ValidatorSet| header.validators == set.digest();
                    let sets = [&known.validators, &known.next_validators];
                    let Some(validators) = sets.iter().find(is_of) else { return };
                    let verified = verify_header_by(
                        &self.chain,
                        self.fault_model,
                        validators,
                        &certificate,
                        &proved.block.head,
                        |key, message, signature| self.cache.verify(key, message, signature),
                    );
                    if verified.is_err() {
                        return;
                    }
                }
            }
            _ => {}
        }
    }

    fn wants_snapshot(&self, from: NodeId) -> bool {
        self.snapshot_senders.read().contains(&from)
    }

    fn wants_signed(&self) -> bool {
        self.calls.are_signed()
    }

    fn admits(&self, frames: &[Frame]) -> Result<(), String> {
        self.calls.admits(frames).map_err(|error| error.to_string())
    }

    fn admits_batch(&self, batch: &Bytes) -> bool {
        self.calls.verify_batch(batch)
    }

    fn signer(&self, groups: u32) -> io::Result<Option<Signer>> {
        self.calls.signer(groups)
    }

    fn describe_evidence(&self, evidence: &[u8]) -> Option<(NodeId, String)> {
        let evidence = Evidence::decode(evidence).ok()?;
        let (what, height, round) = (evidence.description(), evidence.height(), evidence.round());
        Some((
            NodeId::new(evidence.validator()),
            format!("{what} at height {height}, round {round}"),
        ))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use quorate_certificate::{
        Genesis, Scheme, SigningKey, Validator, ValidatorChange, VoteType, vote_bytes,
    };

    use super::*;
    use crate::keys::Keys;
    use crate::message;
    use crate::tendermint::signed_vote_of;

    const VALUE: [u8; 32] = [7; 32];

    struct Harness {
        chain: ChainId,
        signers: Vec<SigningKey>,
        keys: Keys,
        inspection: Inspection,
    }

    fn harness() -> Harness {
        let key = |number| SigningKey::from_bytes(&[vec![1], vec![number; 32]].concat()).unwrap();
        let signers: Vec<_> = (1..=4).map(key).collect();
        let validators = (1..).zip(&signers).map(|(node, key)| Validator {
            node,
            power: 1,
            key: key.public().clone(),
        });
        let model = FaultModel::Byzantine;
        let genesis =
            Genesis::new([3; 16], model, Scheme::Ed25519, 1000, validators.collect()).unwrap();
        let chain = genesis.chain(0);
        let keys = Keys::new(chain, Arc::new(key(1)), None, Arc::default());
        let mark = Mark::genesis(&genesis, &chain);
        let inspection = Inspection::new(&genesis, 0, Arc::clone(keys.cache()), &mark);
        Harness { chain, signers, keys, inspection }
    }

    impl Harness {
        /// Returns a precommit that names `node`, signed with the key of `signer`.
        fn vote(&self, height: u64, node: u64, signer: usize) -> Message {
            let at = (true, height, 0, Some(VALUE));
            let vote =
                signed_vote_of((&self.chain, 0), at, node, &self.signers[signer - 1]).unwrap();
            message::consensus(&self.chain, &vote.encode(), None)
        }

        /// Verifies the same precommit as the engine would.
        fn is_valid(&self, height: u64, node: usize, signer: usize) -> bool {
            let (kind, value) = (VoteType::Precommit, Some(&VALUE));
            let bytes = vote_bytes(&self.chain, 0, kind, height, 0, value, node as u64);
            let signature = self.signers[signer - 1].sign(&bytes).unwrap();
            self.keys.verify(self.signers[node - 1].public(), &bytes, &signature)
        }
    }

    #[test]
    fn signature_verified_on_arrival_is_cached() {
        let harness = harness();
        let cache = harness.keys.cache();
        // A vote for the current height, one for the next height, and a forged one.
        for (height, signer) in [(1, 2), (2, 2), (1, 3)] {
            let before = cache.len();
            harness.inspection.inspect(NodeId::new(2), &harness.vote(height, 2, signer));
            assert_eq!(cache.len(), before + 1);
            assert_eq!(harness.is_valid(height, 2, signer), signer == 2);
            assert_eq!(cache.len(), before + 1, "it was verified twice");
        }
    }

    #[test]
    fn cached_signature_survives_into_next_height() {
        let harness = harness();
        harness.inspection.inspect(NodeId::new(2), &harness.vote(2, 2, 2));
        harness.keys.forget();
        assert!(harness.is_valid(2, 2, 2));
        assert_eq!(harness.keys.cache().len(), 1);
    }

    #[test]
    fn approvals_are_verified_on_arrival() {
        let harness = harness();
        let remove = ValidatorChange::Remove { node: 4 };
        let change_proposal = ChangeProposal::new(vec![remove], Vec::new()).unwrap();
        let approve = |node: u64, signer: usize| {
            (
                node,
                change_proposal
                    .approve(&harness.chain, 0, node, &harness.signers[signer - 1])
                    .unwrap(),
            )
        };
        let validators = harness.inspection.known.read().next_validators.clone();
        for (signer, is_valid) in [(3, true), (2, false)] {
            let approvals = BTreeMap::from([approve(2, 2), approve(3, signer)]);
            let before = harness.keys.cache().len();
            let message = message::approvals(&harness.chain, 0, &change_proposal, &approvals);
            harness.inspection.inspect(NodeId::new(2), &message);
            assert_eq!(harness.keys.cache().len(), before + 1);
            let approvals: Vec<_> = approvals.into_iter().collect();
            assert_eq!(
                harness.inspection.approves(&validators, &change_proposal, &approvals),
                is_valid
            );
            assert_eq!(harness.keys.cache().len(), before + 1, "they were verified twice");
        }
    }

    #[test]
    fn irrelevant_messages_trigger_no_verification() {
        let harness = harness();
        for (from, message) in [
            (9, harness.vote(1, 2, 2)),
            (2, harness.vote(3, 2, 2)),
            (2, harness.vote(1, 9, 2)),
            (2, Message::default()),
        ] {
            harness.inspection.inspect(NodeId::new(from), &message);
        }
        assert_eq!(harness.keys.cache().len(), 0);
    }
}
