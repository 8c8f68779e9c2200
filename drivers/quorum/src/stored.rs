//! Offline access to the validator changes and evidence that a stopped node has stored.
//!
//! *Evidence* proves that a validator has misbehaved. A *mark* is the engine's metadata in a
//! checkpoint, and the *state record* is its metadata in the log. The *genesis* names the first
//! validators. A *certificate* is the set of signed votes that decided a batch.

use bytes::Bytes;
use quorate_certificate::{Decided, Evidence, Genesis, HistoryError};
use quorate_driver_api::codec::Malformed;

use crate::mark::{Mark, MarkError};
use crate::state_record::StateRecord;

/// Why stored data is not valid for a group and a genesis.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum StoredError {
    /// The mark, which is the engine's metadata in a checkpoint, cannot be decoded.
    #[error("invalid checkpoint metadata: {0}")]
    MalformedMark(#[from] Malformed),
    /// A validator change in the mark fails verification.
    #[error("invalid checkpoint metadata: {0}")]
    InvalidChange(#[source] HistoryError),
    /// The mark's validator set is not the result of the validator changes that the mark lists.
    #[error("the checkpoint's validator set does not match its validator changes")]
    OtherValidators,
    /// The state record is malformed, or belongs to another group or genesis.
    #[error("the state in the log is not valid for this genesis and group")]
    InvalidState,
}

impl StoredError {
    fn of_mark(error: MarkError) -> Self {
        match error {
            MarkError::Malformed(error) => Self::MalformedMark(error),
            MarkError::Change(error) => Self::InvalidChange(error),
            MarkError::Validators => Self::OtherValidators,
        }
    }
}

/// Returns the validator changes in a checkpoint's mark, each as header, body and certificate.
///
/// The result contains all changes up to the checkpoint's height, verified against the genesis.
///
/// # Errors
///
/// The mark is not valid for this group and genesis.
pub fn changes_in(
    genesis: &Genesis,
    group: u32,
    mark: &[u8],
) -> Result<Vec<[Bytes; 3]>, StoredError> {
    let mark = Mark::decode(&genesis.chain(group), mark)?;
    // This verifies the changes. The history that it returns is not needed.
    mark.history(genesis, group).map_err(StoredError::of_mark)?;
    let mut changes = Vec::new();
    let copy = |decided: Decided<'_>| {
        [decided.header, decided.body, decided.certificate].map(Bytes::copy_from_slice)
    };
    let read: Result<(), MarkError> = mark.changes.each(|decided| {
        changes.push(copy(decided));
        Ok(())
    });
    read.map_err(StoredError::of_mark).map(|()| changes)
}

/// Returns the evidence in the state record of a group's log.
///
/// # Errors
///
/// The state is not valid for this group and genesis.
pub fn evidence_in(
    genesis: &Genesis,
    group: u32,
    state: &[u8],
) -> Result<Vec<Evidence>, StoredError> {
    StateRecord::decode(&genesis.chain(group), state)
        .map(|record| record.evidence)
        .map_err(|_| StoredError::InvalidState)
}
