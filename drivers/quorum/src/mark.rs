//! Marks: the consensus state after a height. The next height starts from the mark, and checkpoints
//! store it.

use std::num::NonZeroU64;

use bytes::Bytes;
use quorate_certificate::{
    Certificate, ChainId, Decided, Genesis, HEADER_BYTES, Header, HistoryError, RECORD_BYTES_MAX,
    SIGNATURE_BYTES_MAX, VALIDATORS_MAX, ValidatorHistory, ValidatorSet, ValueId,
};
use quorate_driver_api::codec::{Malformed, Reader, Writer};
use quorate_driver_api::{Index, StateHash};
use quorate_replicator::{DecidedBatch, planted};

/// First byte of a mark that follows a decided height.
const VERSION: u8 = 2;

/// First byte of a mark that follows state inherited from another driver.
const INHERITED: u8 = 128;

/// Maximum size of an encoded certificate.
pub(crate) const PROOF_BYTES_MAX: usize = 64 + VALIDATORS_MAX * (SIGNATURE_BYTES_MAX + 16);

/// Maximum size of an encoded validator set.
const SET_BYTES_MAX: usize = 64 + VALIDATORS_MAX * 2048;

/// The consensus state of a group after a height.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Mark {
    /// The last decided height. Before the first decision: 0, or the last index of another driver.
    pub(crate) height: u64,
    /// The header id of that height. Before the first decision: the id that the first header links
    /// to.
    pub(crate) value: ValueId,
    /// The encoded header and certificate; `None` before the first decision.
    pub(crate) proved: Option<(Bytes, Bytes)>,
    /// The history hash inherited from another driver; only set before the first decision.
    pub(crate) inherited: Option<StateHash>,
    /// The node that built the last batch.
    pub(crate) proposer: Option<u64>,
    /// The validators of the next height.
    pub(crate) validators: ValidatorSet,
    /// The validators of the height after the next.
    pub(crate) next_validators: ValidatorSet,
    /// The decided changes that lead from the genesis to these validators.
    pub(crate) changes: Changes,
}

/// All validator changes since the genesis, with their certificates.
///
/// They let a node prove its validator set after it trims its log or installs a snapshot. They stay
/// encoded, so that building the mark of each height does not parse them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Changes(Bytes);

impl Changes {
    /// Returns these changes with `decided` appended.
    fn with(&self, decided: Decided<'_>) -> Self {
        let Decided { header, body, certificate } = decided;
        let mut to = Writer::default();
        to.raw(&self.0).bytes(header).bytes(body).bytes(certificate);
        Self(to.finish())
    }

    /// Returns whether `other` is a prefix of these changes, ignoring certificates.
    pub(crate) fn begin_with(&self, other: &Self) -> bool {
        self.headers().starts_with(&other.headers())
    }

    fn headers(&self) -> Vec<[u8; HEADER_BYTES]> {
        let mut headers = Vec::new();
        let read: Result<(), Malformed> = self.each(|decided| {
            headers.extend(<[u8; HEADER_BYTES]>::try_from(decided.header));
            Ok(())
        });
        assert!(read.is_ok(), "changes are decoded before they are stored");
        headers
    }

    /// Returns the changes decided after `height`, in order.
    pub(crate) fn after(&self, height: u64) -> Vec<DecidedBatch> {
        let mut after = Vec::new();
        let kept = self.each(|Decided { header, body, certificate }| {
            let is_after = Header::decode(header).is_ok_and(|header| header.height > height);
            after.extend(is_after.then(|| DecidedBatch {
                head: Bytes::copy_from_slice(header),
                body: Bytes::copy_from_slice(body),
                proof: Bytes::copy_from_slice(certificate),
            }));
            Ok::<_, Malformed>(())
        });
        assert_eq!(kept, Ok(()), "changes are decoded together with their mark");
        after
    }

    /// Calls `each` for every change, in order.
    pub(crate) fn each<E: From<Malformed>>(
        &self,
        mut each: impl FnMut(Decided<'_>) -> Result<(), E>,
    ) -> Result<(), E> {
        let mut from = Reader::new(&self.0);
        while !from.is_at_end() {
            let header = from.bytes(HEADER_BYTES)?;
            let body = from.bytes(RECORD_BYTES_MAX)?;
            let certificate = from.bytes(PROOF_BYTES_MAX)?;
            each(Decided { header, body, certificate })?;
        }
        Ok(())
    }
}

/// Why a mark does not follow from the genesis.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum MarkError {
    Malformed(Malformed),
    /// A change fails verification.
    Change(HistoryError),
    /// The mark's validators do not match its changes.
    Validators,
}

impl From<Malformed> for MarkError {
    fn from(error: Malformed) -> Self {
        Self::Malformed(error)
    }
}

impl Mark {
    /// Returns the mark before the first height.
    pub(crate) fn genesis(genesis: &Genesis, chain: &ChainId) -> Self {
        Self {
            height: 0,
            value: *chain.as_bytes(),
            proved: None,
            inherited: None,
            proposer: None,
            validators: genesis.validators().clone(),
            next_validators: genesis.validators().clone(),
            changes: Changes::default(),
        }
    }

    /// Returns the initial mark of a group whose previous driver decided up to `index`.
    pub(crate) fn inherited(
        validators: &ValidatorSet,
        chain: &ChainId,
        index: Index,
        state: StateHash,
    ) -> Self {
        Self {
            height: index,
            value: chain.origin(index, &state),
            proved: None,
            inherited: Some(state),
            proposer: None,
            validators: validators.clone(),
            next_validators: validators.clone(),
            changes: Changes::default(),
        }
    }

    /// Returns the mark after the next height, given its header and certificate. For a validator
    /// change, `changed` holds the body and the resulting validator set.
    pub(crate) fn after(
        &self,
        header: &Header,
        head: Bytes,
        proof: Bytes,
        changed: Option<(&[u8], ValidatorSet)>,
    ) -> Self {
        let (changes, next_validators) = match changed {
            Some((body, next)) => {
                (self.changes.with(Decided { header: &head, body, certificate: &proof }), next)
            }
            None => (self.changes.clone(), self.next_validators.clone()),
        };
        let validators = self.next_validators.clone();
        planted!(ChangeTooEarly, validators = next_validators.clone());
        Self {
            height: header.height,
            value: header.id(),
            proved: Some((head, proof)),
            inherited: None,
            proposer: Some(header.proposer),
            validators,
            next_validators,
            changes,
        }
    }

    /// Returns whether a change is decided but has not taken effect yet.
    pub(crate) fn is_changing(&self) -> bool {
        self.validators.epoch() != self.next_validators.epoch()
    }

    /// Verifies the mark's changes, and returns the validator sets up to `self.height + 2`.
    ///
    /// # Errors
    ///
    /// A change fails verification, or the changes do not lead to the mark's validators.
    pub(crate) fn history(
        &self,
        genesis: &Genesis,
        group: u32,
    ) -> Result<ValidatorHistory, MarkError> {
        let mut history = ValidatorHistory::new(genesis, group);
        self.changes.each(|decided| history.push(decided).map(drop).map_err(MarkError::Change))?;
        let follows = history.changed() <= self.height
            && *history.at(self.height.saturating_add(1)) == self.validators
            && *history.at(self.height.saturating_add(2)) == self.next_validators;
        if follows { Ok(history) } else { Err(MarkError::Validators) }
    }

    /// Returns the validator sets up to `self.height + 2`. The mark must already be verified.
    pub(crate) fn known_history(&self, genesis: &Genesis, group: u32) -> ValidatorHistory {
        let mut history = ValidatorHistory::new(genesis, group);
        let read: Result<(), MarkError> = self.changes.each(|Decided { header, body, .. }| {
            let header = Header::decode(header).map_err(|_| Malformed("invalid header"))?;
            history.apply(header.height, body).map_err(MarkError::Change)
        });
        assert_eq!(read, Ok(()), "changes are verified before they are stored");
        history
    }

    /// Returns the position in the validator set of the next height's round 0 proposer.
    ///
    /// The builder of the last batch stays proposer. Every `rotate_every` heights, the next
    /// validator takes over.
    pub(crate) fn first(&self, rotate_every: NonZeroU64) -> usize {
        let validators = self.validators.validators();
        let Some(proposer) = self.proposer else { return 0 };
        let position = validators.partition_point(|known| known.node < proposer);
        let is_there = validators.get(position).is_some_and(|known| known.node == proposer);
        let turn = usize::from(is_there && (self.height + 1).is_multiple_of(rotate_every.get()));
        (position + turn) % validators.len()
    }

    pub(crate) fn encode(&self) -> Bytes {
        let mut to = Writer::default();
        if let Some(state) = &self.inherited {
            return to
                .u8(INHERITED)
                .u64(self.height)
                .raw(state)
                .bytes(&self.validators.encode())
                .finish();
        }
        let (head, proof) = self.proved.clone().unwrap_or_default();
        to.u8(VERSION).bytes(&head).bytes(&proof).bytes(&self.validators.encode());
        let changes = self.next_validators != self.validators;
        to.bool(changes);
        if changes {
            to.bytes(&self.next_validators.encode());
        }
        to.raw(&self.changes.0);
        to.finish()
    }

    /// Decodes the mark of a checkpoint above height 0, without verifying it.
    pub(crate) fn decode(chain: &ChainId, bytes: &[u8]) -> Result<Self, Malformed> {
        let set =
            |bytes| ValidatorSet::decode(bytes).map_err(|_| Malformed("invalid validator set"));
        let mut from = Reader::new(bytes);
        match from.u8()? {
            VERSION => {}
            INHERITED => {
                let (index, state) = (from.u64()?, from.array()?);
                let validators = set(from.bytes(SET_BYTES_MAX)?)?;
                from.finish()?;
                return Ok(Self::inherited(&validators, chain, index, state));
            }
            _ => return Err(Malformed("unsupported version")),
        }
        let head = Bytes::copy_from_slice(from.bytes(HEADER_BYTES)?);
        let proof = Bytes::copy_from_slice(from.bytes(PROOF_BYTES_MAX)?);
        let header = Header::decode(&head).map_err(|_| Malformed("invalid header"))?;
        Certificate::decode(&proof).map_err(|_| Malformed("invalid certificate"))?;
        let validators = set(from.bytes(SET_BYTES_MAX)?)?;
        let next_validators = match from.bool()? {
            true => set(from.bytes(SET_BYTES_MAX)?)?,
            false => validators.clone(),
        };
        let changes = Changes(Bytes::copy_from_slice(from.rest()));
        changes.each(|_| Ok::<_, Malformed>(()))?;
        Ok(Self {
            height: header.height,
            value: header.id(),
            proposer: Some(header.proposer),
            proved: Some((head, proof)),
            inherited: None,
            validators,
            next_validators,
            changes,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Nodes may hold certificates with different signers for the same height.
    #[test]
    fn changes_are_compared_without_their_certificates() {
        let with = |changes: &Changes, header: u8, certificate: &[u8]| {
            changes.with(Decided { header: &[header; HEADER_BYTES], body: b"change", certificate })
        };
        let here = with(&Changes::default(), 1, b"of 1, 2, 3");
        let there = with(&with(&Changes::default(), 1, b"of 1, 2, 4"), 2, b"of 2, 3, 4");
        assert!(there.begin_with(&here) && there.begin_with(&Changes::default()));
        assert!(!here.begin_with(&there), "one is missing");
        let other = with(&Changes::default(), 3, b"of 1, 2, 3");
        assert!(!there.begin_with(&other), "another one was decided");
    }
}
