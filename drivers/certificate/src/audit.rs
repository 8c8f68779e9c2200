//! Verifies a whole history, batch by batch.

use std::collections::BTreeMap;

use data_encoding::HEXLOWER;

use crate::audited_change::AuditedChange;
use crate::call::{CallError, verify_body_calls};
use crate::decided::Decided;
use crate::evidence::{Evidence, EvidenceError};
use crate::genesis::Genesis;
use crate::header::{BodyKind, Header, ValueId};
use crate::validator::ValidatorSet;
use crate::validator_history::{HistoryError, ValidatorHistory};

/// Maximum number of indexes whose claimed history hash is kept for comparison with later headers.
const CLAIMS_MAX: usize = 1024;

/// Verifies decided batches in order, without gaps.
///
/// The reported tip is valid if every batch was accepted. Only a second source can show whether
/// more batches were decided after the tip.
#[derive(Clone, Debug)]
pub struct Audit {
    validators: ValidatorHistory,
    tip: u64,
    /// Header id at the tip; `None` before the first batch of a history that starts above height 1.
    id: Option<ValueId>,
    /// The first accepted height, or 0 if there is none yet.
    first: u64,
    /// History hash inherited from another driver, if the first header names it as the origin.
    inherited: Option<[u8; 32]>,
    /// History hashes claimed by headers, by index.
    claims: BTreeMap<u64, [u8; 32]>,
    evidence: Vec<Evidence>,
    /// A height and header id that the history must contain.
    wanted: Option<(u64, ValueId)>,
}

/// Summary of a verified history.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct AuditReport {
    /// The genesis hash. An auditor that supplied no trusted genesis must check this value.
    pub genesis: [u8; 32],
    /// The group that the history belongs to.
    pub group: u32,
    /// The first height, or 0 if the history is empty. Earlier heights are not covered.
    pub first: u64,
    /// The history hash just before the first height, if inherited from another driver. In that
    /// case validators decided nothing earlier, and the history is complete since the switch.
    pub inherited: Option<[u8; 32]>,
    /// The last height, or 0 if the history is empty.
    pub height: u64,
    /// The header id of the last height, or the chain id if the history is empty.
    pub id: ValueId,
    /// The epoch of the validators of the next height.
    pub epoch: u64,
    /// The validators after the last change.
    pub validators: ValidatorSet,
    /// The validator changes, ordered by height.
    pub changes: Vec<AuditedChange>,
    /// Verified evidence of misbehaviour. Other misbehaviour may have gone unrecorded.
    pub evidence: Vec<Evidence>,
}

/// The first problem found in a history.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum AuditError {
    /// A batch is out of sequence.
    #[error("expected height {expected}, found height {found}")]
    Gap {
        /// The expected height.
        expected: u64,
        /// The height of the batch.
        found: u64,
    },
    /// A batch is not decided by the validators of its height.
    #[error(transparent)]
    Decision(#[from] HistoryError),
    /// A header does not link to the preceding header.
    #[error(
        "height {height}: the header links to {}, but the previous header is {}",
        HEXLOWER.encode(.named),
        HEXLOWER.encode(.previous)
    )]
    Previous {
        /// The height of the header.
        height: u64,
        /// The id that the header links to.
        named: ValueId,
        /// The id of the preceding header.
        previous: ValueId,
    },
    /// A header claims a history hash for its own height or a later one.
    #[error(
        "height {height}: the header claims a history hash for height {index}, which is not an \
         earlier height"
    )]
    FutureState {
        /// The height of the header.
        height: u64,
        /// The index of the claimed history hash.
        index: u64,
    },
    /// Two headers claim different history hashes for the same index.
    #[error(
        "height {height}: the header and an earlier header claim different history hashes for \
         height {index}"
    )]
    State {
        /// The height of the later header.
        height: u64,
        /// The index of the claimed history hash.
        index: u64,
    },
    /// A frame is not signed by the owner of its session, so more validators were faulty than the
    /// fault model tolerates.
    #[error("height {height}: {error}")]
    Call {
        /// The height of the batch.
        height: u64,
        /// The cause.
        error: CallError,
    },
    /// The history ends before the expected tip.
    #[error(
        "the history ends at height {height}, but height {wanted} is decided: its tail is missing"
    )]
    Tail {
        /// The last height of the history.
        height: u64,
        /// The height of the expected tip.
        wanted: u64,
    },
    /// The history begins after the expected tip, which it can neither confirm nor refute.
    #[error(
        "the history is valid, but was trimmed beyond the tip at height {height}, so it can \
         neither confirm nor refute that tip; check it against an older export"
    )]
    Tip {
        /// The height of the expected tip.
        height: u64,
    },
    /// Evidence against a validator is invalid.
    #[error("evidence against node {node}: {error}")]
    Evidence {
        /// The accused validator.
        node: u64,
        /// The cause.
        error: EvidenceError,
    },
    /// The history has a different header at the height of the expected tip.
    #[error(
        "height {height}: the header is {}, but the expected tip is {}",
        HEXLOWER.encode(.found),
        HEXLOWER.encode(.wanted)
    )]
    OtherTip {
        /// The height of the expected tip.
        height: u64,
        /// The header id in the history.
        found: ValueId,
        /// The expected header id.
        wanted: ValueId,
    },
}

impl Audit {
    /// Creates an audit that starts at height 1.
    pub fn new(genesis: &Genesis, group: u32) -> Self {
        let validators = ValidatorHistory::new(genesis, group);
        let id = Some(*validators.chain().as_bytes());
        Self { id, ..Self::after(validators, 0) }
    }

    /// Creates an audit that starts after `height`, for a history whose start was trimmed.
    ///
    /// `validators` must contain all changes up to `height`.
    pub fn after(validators: ValidatorHistory, height: u64) -> Self {
        Self {
            validators,
            tip: height,
            id: None,
            first: 0,
            inherited: None,
            claims: BTreeMap::new(),
            evidence: Vec::new(),
            wanted: None,
        }
    }

    /// Requires the history to contain the given height and header id.
    ///
    /// This is the only way to detect a missing tail.
    pub const fn require_tip(mut self, tip: Option<(u64, ValueId)>) -> Self {
        self.wanted = tip;
        self
    }

    /// Verifies and adds the next batch.
    ///
    /// # Errors
    ///
    /// Returns the first check that fails, and leaves the audit unchanged.
    pub fn add(&mut self, decided: Decided<'_>) -> Result<Header, AuditError> {
        let header = Header::decode(decided.header).map_err(HistoryError::from)?;
        let (height, expected) = (header.height, self.tip.saturating_add(1));
        if height != expected {
            return Err(AuditError::Gap { expected, found: height });
        }
        if let Some(previous) = self.id
            && header.previous != previous
        {
            return Err(AuditError::Previous { height, named: header.previous, previous });
        }
        let index = header.state_index;
        if index >= height {
            return Err(AuditError::FutureState { height, index });
        }
        if self.claims.get(&index).is_some_and(|known| *known != header.state) {
            return Err(AuditError::State { height, index });
        }
        if let Some((wanted_height, wanted)) = self.wanted
            && wanted_height == height
            && wanted != header.id()
        {
            return Err(AuditError::OtherTip { height, found: header.id(), wanted });
        }
        self.validators.verify(decided)?;
        if let Some(scheme) = self.validators.calls()
            && header.kind == BodyKind::Frames
        {
            verify_body_calls(self.validators.chain(), scheme, decided.body)
                .map_err(|error| AuditError::Call { height, error })?;
        }
        if header.kind == BodyKind::Members {
            self.validators.add_verified(&header, decided.body)?;
        }
        self.claims.insert(index, header.state);
        if self.claims.len() > CLAIMS_MAX {
            self.claims.pop_first();
        }
        (self.tip, self.id) = (height, Some(header.id()));
        if self.first == 0 {
            self.first = height;
            let origin = self.validators.chain().origin(index, &header.state);
            self.inherited =
                (index + 1 == height && header.previous == origin).then_some(header.state);
        }
        Ok(header)
    }

    /// Verifies and adds evidence. All changes up to its epoch must have been added.
    ///
    /// # Errors
    ///
    /// The evidence is invalid. The audit is unchanged.
    pub fn evidence(&mut self, evidence: Evidence) -> Result<(), AuditError> {
        let (node, found) = (evidence.validator(), evidence.epoch());
        let refused = |error| AuditError::Evidence { node, error };
        let newest = self.validators.at(u64::MAX).epoch();
        let set = self.validators.of_epoch(found);
        let set = set.ok_or_else(|| refused(EvidenceError::Epoch { found, epoch: newest }))?;
        evidence.verify(self.validators.chain(), set).map_err(refused)?;
        self.evidence.push(evidence);
        Ok(())
    }

    /// Returns the last height and its header id.
    ///
    /// Before the first batch, the id is the chain id. If the start of the history was trimmed,
    /// returns `None` until a batch is added.
    pub fn tip(&self) -> Option<(u64, ValueId)> {
        self.id.map(|id| (self.tip, id))
    }

    /// Returns the summary of the history, once everything has been added.
    ///
    /// # Errors
    ///
    /// The history does not contain the expected tip.
    pub fn finish(&self) -> Result<AuditReport, AuditError> {
        let (height, first, inherited) = (self.tip, self.first, self.inherited);
        match self.wanted {
            Some((wanted, _)) if wanted > height => {
                return Err(AuditError::Tail { height, wanted });
            }
            Some((wanted, _)) if wanted < first || first == 0 => {
                return Err(AuditError::Tip { height: wanted });
            }
            _ => {}
        }
        let Self { validators, .. } = self;
        let epoch = validators.at(height.saturating_add(1)).epoch();
        let (height, id) = match self.id {
            Some(id) => (height, id),
            // An empty history reports height 0, regardless of where it would have started.
            None => (0, *validators.chain().as_bytes()),
        };
        Ok(AuditReport {
            genesis: validators.genesis(),
            group: validators.group(),
            first,
            inherited,
            height,
            id,
            epoch,
            validators: validators.at(u64::MAX).clone(),
            changes: validators.verified.clone(),
            evidence: self.evidence.clone(),
        })
    }

    /// Returns the validator sets of all heights.
    pub const fn validators(&self) -> &ValidatorHistory {
        &self.validators
    }
}
