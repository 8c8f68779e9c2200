//! Serving of snapshots. A node trusts a snapshot if enough validators to include an honest one
//! attest that they have the same checkpoint.
//!
//! ```text
//!   lagging node --ask--> sender --compare--> peers: seal their latest checkpoints
//!                         sender <--attest--- peers: index, signature
//!   lagging node <------- snapshot, signed by more validators than may be Byzantine
//! ```
//!
//! A seal is a hash of all replicated state in a checkpoint. Computing it reads that whole state,
//! so it happens only when a node needs a snapshot. Hosts derive checkpoint indexes from the
//! decided batches, so all nodes checkpoint at the same indexes. An idle group reaches no further
//! such index, so each node then checkpoints the last height. The group may need the lagging node
//! to decide the next height.
//!
//! The receiver needs only the genesis and the data sent with the snapshot. It asks no other node.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use quorate_certificate::{FaultModel, Signature, ValidatorSet};
use quorate_driver_api::{Index, Now, Output, Seal};
use quorate_replicator::NodeId;

use super::peers::Peers;
use crate::engine::view::View;
use crate::engine::{own_key, send};
use crate::keys::Keys;
use crate::mark::Mark;
use crate::{attestation, message};

/// Minimum time without a decision before a group counts as idle.
const IDLE_AFTER: Duration = Duration::from_secs(1);

/// The idle time must also be this many times the duration of the last sealing. Otherwise a peer
/// that keeps waking the group could make every node reread its whole state endlessly.
const IDLE_FACTOR: u32 = 10;

/// The peers that need a snapshot, and the attestations collected for them.
///
/// In all methods, `checkpoint` is the mark of this node's latest stored checkpoint.
#[derive(Debug, Default)]
pub(super) struct Snapshots {
    /// The peers that wait for a snapshot, each with the least index that it can install.
    waiting: BTreeMap<NodeId, Index>,
    /// When the sealing in progress started.
    sealing_since: Option<Now>,
    /// The duration of the last sealing.
    sealing_took: Duration,
    /// The checkpoint that was sealed last.
    sealed: Option<SealedCheckpoint>,
}

impl Snapshots {
    /// Starts serving a snapshot to a node that asks for heights that the log lacks.
    pub(super) fn request(
        &mut self,
        (node, first): (NodeId, Index),
        checkpoint: Option<&Mark>,
        peers: &mut Peers,
        view: &View,
        out: &mut Output,
    ) {
        if !peers.is_receiving_snapshot(node) {
            // A node that has lost only its state keeps its log, and cannot go back in it.
            let height = peers.get(node).and_then(|peer| peer.height);
            self.waiting.insert(node, height.filter(|_| first == message::SNAPSHOT).unwrap_or(0));
            self.serve_waiting(checkpoint, peers, view, out);
        }
    }

    /// Stops preparing a snapshot for a node that has got one from another validator.
    pub(super) fn cancel(&mut self, node: NodeId) {
        self.waiting.remove(&node);
    }

    /// Sends snapshots to the waiting nodes, or first seals a checkpoint and collects attestations.
    pub(super) fn serve_waiting(
        &mut self,
        checkpoint: Option<&Mark>,
        peers: &mut Peers,
        view: &View,
        out: &mut Output,
    ) {
        if self.waiting.is_empty() {
            return;
        }
        self.seal(checkpoint, view, out);
        if !self.send(checkpoint, peers, view, out) {
            let to = view.others().into_iter().filter(|node| !self.waiting.contains_key(node));
            send::urgent(to.collect(), message::compare(&view.chain), out);
        }
    }

    /// Signs the seal that the host computed. Returns false if there is no seal, or if it is not
    /// that of the latest checkpoint.
    #[must_use]
    pub(super) fn record_seal(
        &mut self,
        index: Index,
        seal: Option<Seal>,
        checkpoint: Option<&Mark>,
        view: &View,
        keys: &Keys,
    ) -> bool {
        if let Some(since) = self.sealing_since.take() {
            self.sealing_took = view.now.saturating_sub(since);
        }
        let mark = checkpoint.filter(|mark| mark.height == index);
        let Some((mark, seal)) = mark.zip(seal) else { return false };
        let statement = attestation::statement(&view.chain, mark, &seal);
        let key = own_key::find(&mark.validators, view, keys);
        let own = key.and_then(|key| Some((view.node.number(), key.sign(&statement).ok()?)));
        self.sealed = Some(SealedCheckpoint {
            index,
            validators: mark.validators.clone(),
            statement,
            attestations: own.into_iter().collect(),
            checked: BTreeSet::new(),
        });
        true
    }

    /// Sends this node's attestation to a peer. The peer retries if the seal is not ready yet.
    pub(super) fn attest(
        &mut self,
        to: NodeId,
        checkpoint: Option<&Mark>,
        view: &View,
        out: &mut Output,
    ) {
        self.seal(checkpoint, view, out);
        let Some(sealed) = &self.sealed else { return };
        if let Some(signature) = sealed.attestations.get(&view.node.number()) {
            send::urgent(vec![to], message::attest(&view.chain, sealed.index, signature), out);
        }
    }

    /// Stores a validator's attestation. Returns whether it matches the sealed checkpoint.
    #[must_use]
    pub(super) fn record_attestation(
        &mut self,
        from: NodeId,
        index: Index,
        signature: Signature,
        keys: &Keys,
    ) -> bool {
        let sealed = self.sealed.as_mut().filter(|sealed| sealed.index == index);
        let Some(sealed) = sealed else { return false };
        let Some(known) = sealed.validators.get(from.number()) else { return false };
        // Check one signature per validator. An honest validator's first signature matches, and a
        // Byzantine one could send wrong signatures endlessly.
        let is_first = sealed.checked.insert(from.number());
        let is_valid = is_first && keys.verify(&known.key, &sealed.statement, &signature);
        if is_valid {
            sealed.attestations.insert(from.number(), signature);
        }
        is_valid
    }

    /// Sends the latest checkpoint to the waiting nodes that can install it. Returns false if it
    /// lacks attestations.
    pub(super) fn send(
        &mut self,
        checkpoint: Option<&Mark>,
        peers: &mut Peers,
        view: &View,
        out: &mut Output,
    ) -> bool {
        let latest = checkpoint.map(|mark| mark.height);
        let sealed = self.sealed.as_ref().filter(|sealed| Some(sealed.index) == latest);
        let proof = sealed.and_then(|sealed| Some((sealed.index, sealed.proof(view.fault_model)?)));
        let Some((index, proof)) = proof else { return false };
        for (node, _) in self.waiting.extract_if(.., |_, least| *least <= index) {
            peers.entry(node).is_receiving_snapshot = true;
            out.snapshots.push((node, index, proof.clone()));
        }
        true
    }

    /// Asks the host to seal the checkpoint that the peers also have, unless it is already sealed.
    fn seal(&mut self, checkpoint: Option<&Mark>, view: &View, out: &mut Output) {
        let idle_after = IDLE_AFTER.max(self.sealing_took * IDLE_FACTOR);
        let is_idle = view.has_applied_all() && view.now >= view.decided_at + idle_after;
        let latest = checkpoint.map_or(0, |mark| mark.height);
        let index = if is_idle { view.applied.0 } else { latest };
        let is_sealed = self.sealed.as_ref().is_some_and(|sealed| sealed.index == index);
        if index > 0 && !is_sealed && self.sealing_since.is_none() {
            self.sealing_since = Some(view.now);
            out.seal = Some(index);
        }
    }
}

/// A sealed local checkpoint and its attestations.
#[derive(Debug)]
struct SealedCheckpoint {
    index: Index,
    /// The validators of the height after the checkpoint.
    validators: ValidatorSet,
    /// The bytes that an attestation signs.
    statement: Vec<u8>,
    attestations: BTreeMap<u64, Signature>,
    /// The validators whose signature was checked, whether or not it was valid.
    checked: BTreeSet<u64>,
}

impl SealedCheckpoint {
    /// Encodes the smallest sufficient set of attestations, or returns `None` if there are too few.
    fn proof(&self, model: FaultModel) -> Option<Bytes> {
        let (mut power, mut chosen) = (0, Vec::new());
        let power_of = |node| self.validators.get(node).map_or(0, |known| known.power);
        let mut attestations: Vec<_> = self.attestations.iter().collect();
        // Take the highest power first, so that the signatures fit in the snapshot offer.
        attestations.sort_by_key(|(node, _)| Reverse(power_of(**node)));
        for (node, signature) in attestations {
            power += power_of(*node);
            chosen.push((*node, signature));
            if model.has_honest(power, self.validators.total_power()) {
                return Some(attestation::encode(chosen.into_iter()));
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use quorate_certificate::{ChainId, Genesis, Scheme, VALIDATORS_MAX};
    use quorate_driver_api::{Checkpointed, Deliver, Engine, Input, Opening, Recovered};
    use quorate_host_core::SnapshotOffer;
    use quorate_replicator::GroupId;

    use super::*;
    use crate::attestation::{encode, statement};
    use crate::engine::QuorumEngine;
    use crate::engine::testing::{self, decided_after, key, opening};
    use crate::message::PeerMessage;

    const SEAL: Seal = [5; 32];

    fn genesis(model: FaultModel) -> Genesis {
        testing::genesis(model, 1..=4)
    }

    /// Opens one of four validators. With a checkpoint, its log is trimmed up to the checkpoint.
    fn open(model: FaultModel, node: u64, checkpoint: Option<&Mark>) -> QuorumEngine {
        let genesis = genesis(model);
        let first = checkpoint.map_or(1, |mark| mark.height + 1);
        let checkpoint = checkpoint.map(|mark| {
            let (index, mark) = (mark.height, mark.encode());
            Checkpointed { index, mark, state: [0; 32] }
        });
        let log = Recovered { first, ..Recovered::default() };
        testing::open(&genesis, Opening { checkpoint, log, ..opening(&genesis, node) })
    }

    /// Returns the mark after height 1.
    fn mark(model: FaultModel) -> Mark {
        let genesis = genesis(model);
        decided_after(&Mark::genesis(&genesis, &genesis.chain(0)), &genesis)
    }

    /// Returns whether an empty node installs a snapshot with the attestations in `proof`.
    fn installs(model: FaultModel, proof: &Bytes) -> bool {
        let (mut engine, mut out) = (open(model, 4, None), Output::default());
        let (from, mark, head) = (NodeId::new(1), mark(model).encode(), proof.clone());
        let staged = Input::SnapshotStaged { from, index: 1, mark, seal: Some(SEAL), head };
        engine.step(Now::ZERO, staged, &mut out);
        engine.settle(Now::ZERO, &mut out);
        out.deliveries.iter().any(|it| matches!(it.what, Deliver::Install { index: 1, .. }))
    }

    /// Otherwise a node that needs a snapshot could never join.
    #[test]
    fn attestations_of_largest_group_fit_in_snapshot_offer() {
        let powers = (1..=VALIDATORS_MAX as u64).map(|node| (node, node));
        let genesis = testing::genesis_with(FaultModel::Byzantine, powers);
        let signature = Bytes::from(vec![1; Scheme::Hybrid.signature_bytes()]);
        let signature = Signature::from_bytes(signature).unwrap();
        let attestations =
            (1..=VALIDATORS_MAX as u64).map(|node| (node, signature.clone())).collect();
        let validators = genesis.validators().clone();
        let (statement, checked) = (Vec::new(), BTreeSet::new());
        let sealed = SealedCheckpoint { index: 1, validators, statement, attestations, checked };
        let head = sealed.proof(FaultModel::Byzantine).unwrap();
        assert!(head.len() > 50_000, "{} bytes", head.len());
        let offer = SnapshotOffer { group: GroupId::new(0), index: 1, head };
        assert!(offer.encode().is_ok());
    }

    #[test]
    fn snapshot_needs_more_attestations_than_byzantine_validators() {
        let is_accepted = |model, attestations: &[(u64, u64, Seal)]| {
            let chain = genesis(model).chain(0);
            let sign = |(node, signer, seal): &(u64, u64, Seal)| {
                (*node, key(*signer).sign(&statement(&chain, &mark(model), seal)).unwrap())
            };
            let signed: Vec<_> = attestations.iter().map(sign).collect();
            installs(model, &encode(signed.iter().map(|(node, by)| (*node, by))))
        };
        assert!(is_accepted(FaultModel::Byzantine, &[(2, 2, SEAL), (3, 3, SEAL)]));
        assert!(is_accepted(FaultModel::Crash, &[(2, 2, SEAL)]), "one attestation suffices");
        assert!(!is_accepted(FaultModel::Crash, &[]));
        for too_few in [
            &[][..],
            &[(2, 2, SEAL)],
            &[(2, 2, SEAL), (2, 2, SEAL)],
            // A different seal, a signature with another node's key, and an unknown signer.
            &[(2, 2, SEAL), (3, 3, [6; 32])],
            &[(2, 2, SEAL), (3, 2, SEAL)],
            &[(2, 2, SEAL), (5, 5, SEAL)],
        ] {
            assert!(!is_accepted(FaultModel::Byzantine, too_few), "{too_few:?}");
        }
        for nonsense in [&b""[..], b"\x01\0", b"\xff\xff"] {
            assert!(!installs(FaultModel::Byzantine, &Bytes::from_static(nonsense)));
        }
    }

    /// The snapshot sender in an idle group, with the output of its last step.
    struct Harness {
        chain: ChainId,
        sender: QuorumEngine,
        out: Output,
    }

    impl Harness {
        fn new(model: FaultModel) -> Self {
            let sender = open(model, 1, Some(&mark(model)));
            Self { chain: genesis(model).chain(0), sender, out: Output::default() }
        }

        fn step(&mut self, input: Input) {
            self.step_at(IDLE_AFTER, input);
        }

        fn step_at(&mut self, now: Now, input: Input) {
            self.out = Output::default();
            self.sender.step(now, input, &mut self.out);
        }

        fn receive(&mut self, from: u64, message: quorate_driver_api::Message) {
            self.step(Input::Message { from: NodeId::new(from), message });
        }

        /// Returns the peers that the sender asked for attestations.
        fn compares_with(&self) -> Vec<u64> {
            let received = |message| PeerMessage::decode(&self.chain, message).unwrap();
            let all = self.out.sends.iter();
            let all = all.filter(|sent| matches!(received(&sent.message), PeerMessage::Compare));
            all.flat_map(|sent| &sent.to).map(|node| node.number()).collect()
        }
    }

    #[test]
    fn snapshot_is_sent_once_enough_validators_attest() {
        let mut harness = Harness::new(FaultModel::Byzantine);
        let attest = |node: u64, seal: Seal| {
            let chain = genesis(FaultModel::Byzantine).chain(0);
            let signed = statement(&chain, &mark(FaultModel::Byzantine), &seal);
            message::attest(&chain, 1, &key(node).sign(&signed).unwrap())
        };
        assert_eq!(harness.out.seal, None, "no peer needs a snapshot");
        harness.receive(4, message::ask(&harness.chain, 1));
        assert_eq!(harness.out.seal, Some(1));
        harness.step(Input::Sealed { index: 1, seal: Some(SEAL) });
        assert_eq!(harness.compares_with(), [2, 3], "the lagging node cannot attest");
        for (from, attest) in [(3, attest(3, [6; 32])), (4, attest(2, SEAL))] {
            harness.receive(from, attest);
            assert!(harness.out.snapshots.is_empty());
        }
        harness.receive(2, attest(2, SEAL));
        let [(to, 1, proof)] = &harness.out.snapshots[..] else {
            panic!("{:?}", harness.out.snapshots)
        };
        assert_eq!(*to, NodeId::new(4));
        assert!(installs(FaultModel::Byzantine, proof));
        // No second snapshot is sent during a transfer. After a failure, the retry is immediate.
        harness.receive(4, message::ask(&harness.chain, 1));
        assert!(harness.out.snapshots.is_empty() && harness.out.seal.is_none());
        harness.step(Input::SnapshotSent { to: NodeId::new(4), arrived: false });
        harness.receive(4, message::ask(&harness.chain, 1));
        assert_eq!(harness.out.snapshots.len(), 1);
    }

    /// The receiver would discard it, but only after the whole transfer.
    #[test]
    fn node_without_a_state_gets_no_snapshot_from_before_the_end_of_its_log() {
        for (height, snapshots) in [(0, 1), (1, 1), (2, 0)] {
            let mut harness = Harness::new(FaultModel::Crash);
            harness.receive(4, message::status(&harness.chain, height, false));
            harness.receive(4, message::ask(&harness.chain, message::SNAPSHOT));
            harness.step(Input::Sealed { index: 1, seal: Some(SEAL) });
            assert_eq!(harness.out.snapshots.len(), snapshots, "{height}");
        }
    }

    #[test]
    fn node_that_has_got_a_snapshot_elsewhere_gets_no_further_one() {
        let mut harness = Harness::new(FaultModel::Crash);
        harness.receive(4, message::ask(&harness.chain, 1));
        harness.receive(4, message::ask(&harness.chain, 2));
        harness.step(Input::Sealed { index: 1, seal: Some(SEAL) });
        assert!(harness.out.snapshots.is_empty());
    }

    /// Each signature costs the engine as much as a vote.
    #[test]
    fn only_first_attestation_of_each_validator_is_verified() {
        let mut harness = Harness::new(FaultModel::Byzantine);
        harness.receive(4, message::ask(&harness.chain, 1));
        harness.step(Input::Sealed { index: 1, seal: Some(SEAL) });
        let before = harness.sender.keys.cache().len();
        for number in 0..1000_u32 {
            let made_up = key(2).sign(&number.to_le_bytes()).unwrap();
            harness.receive(2, message::attest(&harness.chain, 1, &made_up));
        }
        assert_eq!(harness.sender.keys.cache().len(), before + 1);
    }

    #[test]
    fn own_attestation_suffices_under_crash_model() {
        let mut harness = Harness::new(FaultModel::Crash);
        harness.receive(4, message::ask(&harness.chain, 1));
        harness.step(Input::Sealed { index: 1, seal: Some(SEAL) });
        let [(_, 1, proof)] = &harness.out.snapshots[..] else {
            panic!("{:?}", harness.out.snapshots)
        };
        assert!(installs(FaultModel::Crash, proof));
    }

    /// A peer repeatedly triggers an empty height and then requests an attestation for it.
    #[test]
    fn sealing_is_rate_limited_under_repeated_wakeups() {
        let (genesis, took) = (genesis(FaultModel::Byzantine), Duration::from_secs(1));
        let mut harness = Harness::new(FaultModel::Byzantine);
        let (mut now, mut seals) = (Now::ZERO, 0);
        while now < Duration::from_secs(60) {
            let node = &mut harness.sender.view;
            node.mark = decided_after(&node.mark, &genesis);
            (node.applied.0, node.decided_at) = (node.mark.height, now);
            now += IDLE_AFTER;
            harness.step_at(
                now,
                Input::Message { from: NodeId::new(3), message: message::compare(&harness.chain) },
            );
            if let Some(index) = harness.out.seal {
                seals += 1;
                now += took;
                let QuorumEngine { log, view, .. } = &mut harness.sender;
                assert!(log.record_checkpoint(index, &view.mark.encode(), view));
                harness.step_at(now, Input::Sealed { index, seal: Some(SEAL) });
            }
        }
        assert!((1..=6).contains(&seals), "{seals}");
    }

    #[test]
    fn validator_attests_after_sealing() {
        let mut harness = Harness::new(FaultModel::Byzantine);
        harness.receive(3, message::compare(&harness.chain));
        assert!(harness.out.sends.is_empty() && harness.out.seal == Some(1));
        harness.receive(3, message::compare(&harness.chain));
        assert!(
            harness.out.sends.is_empty() && harness.out.seal.is_none(),
            "one sealing at a time"
        );
        harness.step(Input::Sealed { index: 1, seal: Some(SEAL) });
        harness.receive(3, message::compare(&harness.chain));
        let received = PeerMessage::decode(&harness.chain, &harness.out.sends[0].message).unwrap();
        assert!(matches!(received, PeerMessage::Attestation { index: 1, .. }), "{received:?}");
    }
}
