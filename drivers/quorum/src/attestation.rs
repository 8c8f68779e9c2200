//! Attestations: signatures by which validators state that they have the same checkpoint.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_certificate::{ChainId, Signature, VALIDATORS_MAX, checkpoint_bytes};
use quorate_driver_api::Seal;
use quorate_driver_api::codec::{Malformed, Reader, Writer};

use crate::mark::Mark;
use crate::signature;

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
