//! The validator set of each height, derived from the decided changes.

use crate::audited_change::AuditedChange;
use crate::certificate::{Certificate, CertificateError, verify_certificate, verify_header};
use crate::change::{ChangeError, MembersBody};
use crate::codec::Malformed;
use crate::decided::Decided;
use crate::fault_model::FaultModel;
use crate::genesis::{ChainId, Genesis};
use crate::header::{BodyKind, Header};
use crate::scheme::Scheme;
use crate::validator::ValidatorSet;

/// Number of heights until a decided change takes effect. The next height is already in progress.
pub const CHANGE_DELAY: u64 = 2;

/// The validator sets of all heights of one group, starting at the genesis.
///
/// Only the batches that change the validators are needed. With those, any decided batch can be
/// verified without the rest of the log.
#[derive(Clone, Debug, Eq)]
pub struct ValidatorHistory {
    genesis: [u8; 32],
    group: u32,
    chain: ChainId,
    /// The chain id that new keys are signed for, shared by all groups.
    key_chain: ChainId,
    fault_model: FaultModel,
    /// The signature scheme of calls, if the genesis requires signed frames.
    calls: Option<Scheme>,
    /// The validators, each with the first height they decide.
    sets: Vec<(u64, ValidatorSet)>,
    /// The height of the newest change; 0 before the first.
    changed: u64,
    /// The changes that came with a certificate, which an audit lists.
    pub(crate) verified: Vec<AuditedChange>,
}

/// Two histories are equal whether their changes were pushed or applied.
impl PartialEq for ValidatorHistory {
    fn eq(&self, other: &Self) -> bool {
        (self.genesis, self.group, &self.sets, self.changed)
            == (other.genesis, other.group, &other.sets, other.changed)
    }
}

/// Why a batch is not decided by the validators of its height.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum HistoryError {
    /// The certificate is malformed.
    #[error(transparent)]
    Malformed(#[from] Malformed),
    /// The certificate fails verification.
    #[error(transparent)]
    Certificate(#[from] CertificateError),
    /// The header names the wrong validator set for the next height.
    #[error(
        "height {height}: the header's validator set for the next height does not match the \
         earlier changes"
    )]
    NextValidators {
        /// The height of the header.
        height: u64,
    },
    /// Too few of the signers are still validators.
    #[error(
        "height {height}: the signers have only voting power {power} of {total} in the latest \
         epoch {epoch}; former validators could have forged this header"
    )]
    Left {
        /// The height of the header.
        height: u64,
        /// The voting power of the signers in the latest validator set.
        power: u64,
        /// The total voting power of the latest set.
        total: u64,
        /// The epoch of the latest set.
        epoch: u64,
    },
    /// A batch that was passed as a validator change has a different kind.
    #[error(
        "height {height}: expected a validator change, but the batch contains {}",
        .kind.name()
    )]
    Kind {
        /// The height of the batch.
        height: u64,
        /// The actual kind.
        kind: BodyKind,
    },
    /// The changes are out of order.
    #[error(
        "height {height}: the validator change is out of order; the latest change is at height \
         {newest}"
    )]
    Order {
        /// The height of the change.
        height: u64,
        /// The height of the latest known change.
        newest: u64,
    },
    /// The body of a change cannot be read.
    #[error("height {height}: {error}")]
    Body {
        /// The height of the change.
        height: u64,
        /// The cause.
        error: Malformed,
    },
    /// The change is invalid for the validator set.
    #[error("height {height}: {error}")]
    Change {
        /// The height of the change.
        height: u64,
        /// The cause.
        error: ChangeError,
    },
}

impl ValidatorHistory {
    /// Creates a history that contains only the validators of the genesis.
    pub fn new(genesis: &Genesis, group: u32) -> Self {
        Self {
            genesis: genesis.hash(),
            group,
            chain: genesis.chain(group),
            key_chain: genesis.key_chain(),
            fault_model: genesis.fault_model(),
            calls: genesis.signed_frames().then(|| genesis.validators().scheme()),
            sets: vec![(0, genesis.validators().clone())],
            changed: 0,
            verified: Vec::new(),
        }
    }

    /// Returns the genesis hash.
    pub const fn genesis(&self) -> [u8; 32] {
        self.genesis
    }

    /// Returns the group.
    pub const fn group(&self) -> u32 {
        self.group
    }

    /// Returns the chain id that signatures are bound to.
    pub const fn chain(&self) -> &ChainId {
        &self.chain
    }

    /// Returns the fault model.
    pub const fn fault_model(&self) -> FaultModel {
        self.fault_model
    }

    /// Returns the scheme that calls are [signed](crate::verify_calls) with, or `None` if the
    /// genesis does not require signed frames.
    pub const fn calls(&self) -> Option<Scheme> {
        self.calls
    }

    /// Returns the validators of `height` according to the known changes.
    ///
    /// The result is final for heights up to [`changed`](Self::changed) + 2.
    pub fn at(&self, height: u64) -> &ValidatorSet {
        let position = self.sets.partition_point(|(from, _)| *from <= height);
        // The first set is from height 0 on.
        let (_, set) = self.sets.get(position.saturating_sub(1)).expect("the genesis has a set");
        set
    }

    /// Returns the validators of `epoch`, if that epoch is known.
    pub fn of_epoch(&self, epoch: u64) -> Option<&ValidatorSet> {
        self.sets.iter().map(|(_, set)| set).find(|set| set.epoch() == epoch)
    }

    /// Returns the height since which `node` has continuously been a validator, or `None` if it is
    /// not in the latest known set.
    pub fn since(&self, node: u64) -> Option<u64> {
        let is_there = |(_, set): &&(u64, ValidatorSet)| set.get(node).is_some();
        self.sets.iter().rev().take_while(is_there).last().map(|(since, _)| *since)
    }

    /// Returns the height of the latest known change, or 0 if there is none.
    pub const fn changed(&self) -> u64 {
        self.changed
    }

    /// Verifies a decided batch against the validators of its height.
    ///
    /// All changes below that height must be known. If one is missing, the header names a different
    /// validator set and is rejected.
    ///
    /// # Errors
    ///
    /// Returns the first check that fails.
    pub fn verify(&self, decided: Decided<'_>) -> Result<Header, HistoryError> {
        let Decided { header, body, certificate } = decided;
        let certificate = Certificate::decode(certificate)?;
        let set = self.at(certificate.height());
        let (chain, model) = (&self.chain, self.fault_model);
        let header = verify_certificate(chain, model, set, &certificate, header, body)?;
        self.check_next(header)
    }

    /// Like [`verify`](Self::verify), but does not check the body.
    ///
    /// # Errors
    ///
    /// Returns the first check that fails.
    pub fn verify_header(&self, header: &[u8], certificate: &[u8]) -> Result<Header, HistoryError> {
        self.verify_header_by(header, &Certificate::decode(certificate)?)
    }

    /// Like [`verify_header`](Self::verify_header), for a header just received from an untrusted
    /// source.
    ///
    /// The signers must also hold enough power in the latest validator set to include an honest
    /// validator. Keys of former validators may have leaked, and all members of a small early set
    /// may be faulty by now.
    ///
    /// # Errors
    ///
    /// Returns the first check that fails.
    pub fn verify_recent(&self, header: &[u8], certificate: &[u8]) -> Result<Header, HistoryError> {
        let certificate = Certificate::decode(certificate)?;
        let header = self.verify_header_by(header, &certificate)?;
        let newest = self.at(u64::MAX);
        let signers = certificate.signatures().iter().filter_map(|(node, _)| newest.get(*node));
        let (power, total) = (signers.map(|signer| signer.power).sum(), newest.total_power());
        if !self.fault_model.has_honest(power, total) {
            let (height, epoch) = (header.height, newest.epoch());
            return Err(HistoryError::Left { height, power, total, epoch });
        }
        Ok(header)
    }

    fn verify_header_by(
        &self,
        header: &[u8],
        certificate: &Certificate,
    ) -> Result<Header, HistoryError> {
        let set = self.at(certificate.height());
        let header = verify_header(&self.chain, self.fault_model, set, certificate, header)?;
        self.check_next(header)
    }

    fn check_next(&self, header: Header) -> Result<Header, HistoryError> {
        let height = header.height;
        if header.next_validators != self.at(height.saturating_add(1)).digest() {
            return Err(HistoryError::NextValidators { height });
        }
        Ok(header)
    }

    /// Verifies and adds a decided change, which must be newer than all known changes.
    ///
    /// # Errors
    ///
    /// Returns the first check that fails, and leaves the history unchanged.
    pub fn push(&mut self, decided: Decided<'_>) -> Result<Header, HistoryError> {
        let header = self.verify(decided)?;
        let (height, kind) = (header.height, header.kind);
        if kind != BodyKind::Members {
            return Err(HistoryError::Kind { height, kind });
        }
        self.add_verified(&header, decided.body)?;
        Ok(header)
    }

    /// Adds a change whose certificate the caller has verified.
    pub(crate) fn add_verified(
        &mut self,
        header: &Header,
        body: &[u8],
    ) -> Result<(), HistoryError> {
        let approvers = self.at(header.height.saturating_add(1));
        let change = AuditedChange::of(header, body, &self.chain, approvers);
        self.apply(header.height, body)?;
        self.verified.extend(change);
        Ok(())
    }

    /// Adds a change without checking a certificate. The caller, such as the driver, must know that
    /// the change was decided at `height`.
    ///
    /// # Errors
    ///
    /// The change is malformed, invalid or out of order. The history is unchanged.
    pub fn apply(&mut self, height: u64, body: &[u8]) -> Result<(), HistoryError> {
        if height <= self.changed {
            return Err(HistoryError::Order { height, newest: self.changed });
        }
        let changed = self.check(height, body)?;
        if changed.epoch() != self.at(height.saturating_add(1)).epoch() {
            self.sets.push((height.saturating_add(CHANGE_DELAY), changed));
        }
        self.changed = height;
        Ok(())
    }

    /// Returns the validator set that would take effect two heights after `body` is decided at
    /// `height`. A validator checks this before it votes.
    ///
    /// # Errors
    ///
    /// The change is malformed or invalid.
    pub fn check(&self, height: u64, body: &[u8]) -> Result<ValidatorSet, HistoryError> {
        let body =
            MembersBody::decode(body).map_err(|error| HistoryError::Body { height, error })?;
        self.at(height.saturating_add(1))
            .change(&self.key_chain, &body.changes)
            .map_err(|error| HistoryError::Change { height, error })
    }
}
