//! Snapshot attestations. A node trusts a snapshot if enough validators to include an honest one
//! have the same checkpoint.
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
use quorate_certificate::{
    ChainId, FaultModel, Signature, VALIDATORS_MAX, ValidatorSet, checkpoint_bytes,
};
use quorate_driver_api::codec::{Malformed, Reader, Writer};
use quorate_driver_api::{Now, Output};
use quorate_replicator::NodeId;
use quorate_replicator::planted;
use quorate_storage::{Index, Seal};

use super::QuorumEngine;
use crate::mark::Mark;
use crate::message;
use crate::signature;

/// Minimum time without a decision before a group counts as idle.
const IDLE_AFTER: Duration = Duration::from_secs(1);

/// The idle time must also be this many times the duration of the last sealing. Otherwise a peer
/// that keeps waking the group could make every node reread its whole state endlessly.
const IDLE_FACTOR: u32 = 10;

/// The state for serving peers that need a snapshot.
#[derive(Debug, Default)]
pub(super) struct Attestations {
    lacking: BTreeSet<NodeId>,
    /// When the sealing in progress started.
    seals_since: Option<Now>,
    /// The duration of the last sealing.
    took: Duration,
    /// The checkpoint that was sealed last.
    sealed: Option<SealedCheckpoint>,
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
                return Some(encode(chosen.into_iter()));
            }
        }
        None
    }
}

/// Encodes the attestations that accompany a snapshot.
pub(crate) fn encode<'a>(
    attestations: impl ExactSizeIterator<Item = (u64, &'a Signature)>,
) -> Bytes {
    let mut to = Writer::default();
    to.count(attestations.len());
    for (node, signature) in attestations {
        to.u64(node).bytes(signature.as_bytes());
    }
    to.finish()
}

/// Decodes the attestations that accompany a snapshot.
pub(crate) fn decode(proof: &[u8]) -> Result<BTreeMap<u64, Signature>, Malformed> {
    let mut from = Reader::new(proof);
    let count = from.count(VALIDATORS_MAX, 8 + 4)?;
    let attestations = (0..count).map(|_| Ok((from.u64()?, signature::read(&mut from)?))).collect();
    from.finish()?;
    attestations
}

/// Returns the bytes that a validator signs to attest a checkpoint with `mark` and `seal`.
pub(crate) fn statement(chain: &ChainId, mark: &Mark, seal: &Seal) -> Vec<u8> {
    let validators = [mark.validators.digest(), mark.next_validators.digest()];
    checkpoint_bytes(chain, mark.height, &mark.value, &validators, seal)
}

impl QuorumEngine {
    /// Starts serving a snapshot to a node that needs heights trimmed from the log.
    pub(super) fn serve_snapshot(&mut self, node: NodeId, out: &mut Output) {
        if self.peers.get(&node).is_none_or(|peer| !peer.is_sent_snapshot) {
            self.attestation.lacking.insert(node);
            self.serve_lacking(out);
        }
    }

    /// Sends snapshots to the waiting nodes, or first seals a checkpoint and collects attestations.
    pub(super) fn serve_lacking(&mut self, out: &mut Output) {
        if self.attestation.lacking.is_empty() {
            return;
        }
        self.seal(out);
        if !self.send_snapshots(out) {
            let has_one = |node: &NodeId| !self.attestation.lacking.contains(node);
            let to = self.others().into_iter().filter(has_one).collect();
            self.send(to, message::compare(&self.chain), out);
        }
    }

    /// Asks the host to seal the checkpoint that the peers also have, unless it is already sealed.
    fn seal(&mut self, out: &mut Output) {
        let idle_after = IDLE_AFTER.max(self.attestation.took * IDLE_FACTOR);
        let is_idle =
            self.applied.0 == self.mark.height && self.now >= self.decided_at + idle_after;
        let newest = self.checkpoint.as_ref().map_or(0, |mark| mark.height);
        let index = if is_idle { self.applied.0 } else { newest };
        let is_sealed =
            self.attestation.sealed.as_ref().is_some_and(|sealed| sealed.index == index);
        if index > 0 && !is_sealed && self.attestation.seals_since.is_none() {
            self.attestation.seals_since = Some(self.now);
            out.seal = Some(index);
        }
    }

    /// Handles the seal that the host computed for a checkpoint.
    pub(super) fn sealed(&mut self, index: Index, seal: Option<Seal>, out: &mut Output) {
        if let Some(since) = self.attestation.seals_since.take() {
            self.attestation.took = self.now.saturating_sub(since);
        }
        let mark = self.checkpoint.as_ref().filter(|mark| mark.height == index);
        let Some((mark, seal)) = mark.zip(seal) else { return };
        let (validators, statement) =
            (mark.validators.clone(), statement(&self.chain, mark, &seal));
        let key = validators.get(self.node.number()).and_then(|known| self.keys.of(&known.key));
        let own = key.and_then(|key| key.sign(&statement).ok());
        let attestations =
            own.map(|signature| (self.node.number(), signature)).into_iter().collect();
        let checked = BTreeSet::new();
        self.attestation.sealed =
            Some(SealedCheckpoint { index, validators, statement, attestations, checked });
        self.serve_lacking(out);
    }

    /// Handles a request for an attestation. The peer retries if the seal is not ready yet.
    pub(super) fn on_compare(&mut self, from: NodeId, out: &mut Output) {
        self.seal(out);
        let Some(sealed) = &self.attestation.sealed else { return };
        if let Some(signature) = sealed.attestations.get(&self.node.number()) {
            let attest = message::attest(&self.chain, sealed.index, signature);
            self.send(vec![from], attest, out);
        }
    }

    /// Handles a validator's attestation.
    pub(super) fn on_attestation(
        &mut self,
        from: NodeId,
        index: Index,
        signature: Signature,
        out: &mut Output,
    ) {
        let sealed = self.attestation.sealed.as_mut().filter(|sealed| sealed.index == index);
        let Some(sealed) = sealed else { return };
        let Some(known) = sealed.validators.get(from.number()) else { return };
        // Check one signature per validator. An honest validator's first signature matches, and a
        // Byzantine one could send wrong signatures endlessly.
        if !sealed.checked.insert(from.number()) {
            return;
        }
        if self.keys.verify(&known.key, &sealed.statement, &signature) {
            sealed.attestations.insert(from.number(), signature);
            self.send_snapshots(out);
        }
    }

    /// Sends the latest checkpoint to all waiting nodes. Returns false if it lacks attestations.
    fn send_snapshots(&mut self, out: &mut Output) -> bool {
        let newest = self.checkpoint.as_ref().map(|mark| mark.height);
        let sealed = self.attestation.sealed.as_ref().filter(|sealed| Some(sealed.index) == newest);
        let proof = sealed.and_then(|sealed| Some((sealed.index, sealed.proof(self.fault_model)?)));
        let Some((index, proof)) = proof else { return false };
        for node in std::mem::take(&mut self.attestation.lacking) {
            self.peers.entry(node).or_default().is_sent_snapshot = true;
            out.snapshots.push((node, index, proof.clone()));
        }
        true
    }

    /// Returns whether enough validators of the height after `mark` attest the snapshot.
    pub(super) fn is_attested(&self, mark: &Mark, seal: &Seal, proof: &[u8]) -> bool {
        let Ok(attestations) = decode(proof) else { return false };
        let statement = statement(&self.chain, mark, seal);
        let power = attestations.iter().filter_map(|(node, signature)| {
            let known = mark.validators.get(*node)?;
            self.keys.verify(&known.key, &statement, signature).then_some(known.power)
        });
        planted!(SnapshotUnvouched, return power.sum::<u64>() > 0);
        self.fault_model.has_honest(power.sum(), mark.validators.total_power())
    }
}

#[cfg(test)]
mod tests {
    use quorate_certificate::{Genesis, Scheme};
    use quorate_driver_api::{Checkpointed, Deliver, Engine, Input, Opening};
    use quorate_engine::SnapshotOffer;
    use quorate_replicator::GroupId;
    use quorate_storage::Recovered;

    use super::*;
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
        let staged = Input::SnapshotStaged { from, index: 1, mark, seal: SEAL, head };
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
            let node = &mut harness.sender;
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
                harness.sender.checkpoint = Some(harness.sender.mark.clone());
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
