//! Verification of the heights and snapshots that peers send.

use quorate_certificate::{Certificate, PublicKey, Signature, verify_header_by};
use quorate_driver_api::{Entry, Index, Seal, Tag};
use quorate_replicator::planted;

use crate::attestation;
use crate::engine::decision::{Decision, header_of};
use crate::engine::view::View;
use crate::keys::Keys;
use crate::mark::Mark;
use crate::message::{Block, CertifiedBlock};

/// Returns the decision in `certified` if it is for the next height and its certificate is valid.
pub(super) fn next_height(certified: CertifiedBlock, view: &View, keys: &Keys) -> Option<Decision> {
    let CertifiedBlock { block, proof } = certified;
    let certificate = Certificate::decode(&proof).ok()?;
    let verify = |key: &PublicKey, message: &[u8], signature: &Signature| {
        keys.verify(key, message, signature)
    };
    let (model, validators) = (view.fault_model, view.validators());
    let header =
        verify_header_by(&view.chain, model, validators, &certificate, &block.head, verify);
    planted!(HeightsUnverified, header = Ok(block.header));
    let header = header.ok()?;
    let Block { head, body, .. } = block;
    let entry = Entry { index: header.height, tag: Tag(header.id()), head, body };
    let is_next = header.height == view.next()
        && header.previous == view.mark.value
        && header.next_validators == view.mark.next_validators.digest()
        && view.changed_by(&entry.body).is_ok();
    (is_next && header_of(&entry).is_some()).then_some(Decision { entry, header, proof })
}

/// Returns the mark of a snapshot that is ahead of this node, if enough validators attest all of
/// the snapshot's content.
pub(super) fn snapshot(
    index: Index,
    mark: &[u8],
    seal: &Seal,
    attestations: &[u8],
    view: &View,
    keys: &Keys,
) -> Option<Mark> {
    if index < view.first_wanted() {
        return None;
    }
    verified_mark(mark, view)
        .filter(|mark| mark.height == index && is_attested(mark, seal, attestations, view, keys))
}

/// Decodes and verifies the mark of a snapshot. The validators that certified its height must
/// derive from the genesis, through changes that extend the locally known ones.
fn verified_mark(encoded: &[u8], view: &View) -> Option<Mark> {
    let mark = Mark::decode(&view.chain, encoded).ok()?;
    if !mark.changes.begin_with(&view.mark.changes) {
        return None;
    }
    let history = mark.history(&view.genesis, view.group).ok()?;
    if let Some((header, certificate)) = &mark.proved {
        history.verify_header(header, certificate).ok()?;
    }
    Some(mark)
}

/// Returns whether enough validators of the height after `mark` attest the snapshot.
fn is_attested(mark: &Mark, seal: &Seal, attestations: &[u8], view: &View, keys: &Keys) -> bool {
    let Ok(attestations) = attestation::decode(attestations) else { return false };
    let statement = attestation::statement(&view.chain, mark, seal);
    let powers = attestations.iter().filter_map(|(node, signature)| {
        let known = mark.validators.get(*node)?;
        keys.verify(&known.key, &statement, signature).then_some(known.power)
    });
    let power: u64 = powers.sum();
    planted!(SnapshotUnvouched, return power > 0);
    view.fault_model.has_honest(power, mark.validators.total_power())
}
