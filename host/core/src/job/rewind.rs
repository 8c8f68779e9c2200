//! Rebuilds the state from before a batch that has panicked, out of the checkpoint and the log.
//!
//! A panic may leave the state half changed. This *rewind* lets the group go on without a restart.

use std::fmt;
use std::ops::Range;

use bytes::Bytes;
use quorate_driver_api::{BatchDecoder, HistoryHash};
use quorate_replicator::support::own_disk::DatabaseError;
use quorate_replicator::{RestoreError, planted};
use quorate_storage::{Entry, Index, LogError};

use crate::checkpoints::recovered::RecoveredCheckpoint;
use crate::database::{RecordsError, Stamp, last_commit};
use crate::state::GroupState;
use crate::state::apply::{ApplyError, Unanswered};

/// Returns the first entries of a range of the log.
pub type ReadLog = Box<dyn FnMut(Range<Index>) -> Result<Vec<Entry>, LogError> + Send>;

pub(crate) struct Rewind {
    pub(crate) checkpoint: Option<RecoveredCheckpoint>,
    pub(crate) read: ReadLog,
    /// The last applied entries, which the log may not have yet.
    pub(crate) recent: Vec<Entry>,
    /// The last applied batch, and its mark.
    pub(crate) target: (HistoryHash, Bytes),
}

/// Why the state cannot be rebuilt.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RewindError {
    #[error(transparent)]
    Database(#[from] DatabaseError),
    #[error(transparent)]
    Records(#[from] RecordsError),
    #[error(transparent)]
    Restore(#[from] RestoreError),
    #[error(transparent)]
    Log(#[from] LogError),
    #[error(transparent)]
    Apply(#[from] ApplyError),
    /// The log lacks entries between the checkpoint and the batch that has panicked.
    #[error("the log has a gap")]
    Gap,
    /// The replay has ended with another history hash than the first run of the same batches.
    #[error("the log gives another history the second time")]
    OtherHistory,
}

impl Rewind {
    /// Restores the checkpoint into `state`, replays the log up to the last batch before the panic,
    /// and checks that the history hash is the same as before.
    ///
    /// If the state machine has a database, the replayed batches are committed to it with `stamp`.
    pub(crate) fn run(self, state: &mut GroupState, stamp: Stamp) -> Result<(), RewindError> {
        let Self { mut checkpoint, mut read, recent, target: (target, mark) } = self;
        // Reopening a database discards its uncommitted writes. Its last commit is the checkpoint.
        if state.has_database() {
            planted!(RewindKeepsWrites, state.database().commit(&[])?);
            checkpoint = last_commit(state.database().reopen()?)?;
        }
        let restored = match &mut checkpoint {
            Some(checkpoint) => state.restore(checkpoint.stored()).map(drop),
            // Without a checkpoint, start from the state before the first batch.
            None => state.restore_origin(),
        };
        restored?;
        let (from, mut decoder) = (state.applied(), BatchDecoder::default());
        let end_of_log = recent.first().map_or(target.index + 1, |entry| entry.index);
        let mut apply = |state: &mut GroupState, entries: Vec<Entry>| {
            let mut entries = entries.into_iter().filter(|entry| entry.index > from);
            entries.try_for_each(|entry| Unanswered::apply(&entry, &mut decoder, state).map(drop))
        };
        // Replay the stored log, and then the `recent` entries, which may not be on disk yet.
        while state.applied() + 1 < end_of_log {
            let entries = Some(read(state.applied() + 1..end_of_log)?).filter(|it| !it.is_empty());
            apply(state, entries.ok_or(RewindError::Gap)?)?;
        }
        apply(state, recent)?;
        if state.history_hash() != target {
            return Err(RewindError::OtherHistory);
        }
        if state.has_database() && from < target.index {
            state.commit(stamp, mark)?;
        }
        Ok(())
    }
}

impl fmt::Debug for Rewind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Rewind").field("target", &self.target.0).finish_non_exhaustive()
    }
}
