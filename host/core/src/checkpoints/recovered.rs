//! A stored checkpoint in the form that a core (the replica of one group) restores.
//!
//! A checkpoint has two tables of key-value pairs. `machine` has the state machine's data, and
//! `host` that of the replication layer, such as sessions. A *pin* is a view of a checkpoint that
//! stays unchanged while newer ones are written.

use bytes::Bytes;
use quorate_replicator::{CheckpointReader, RestoreError};
use quorate_storage::{CheckpointError, CheckpointMeta, PairReader, Pin, Tally};

use crate::start::StoredCheckpoint;

/// Reading reports its progress after this many bytes of pairs.
const PROGRESS_BYTES: usize = 128 << 20;

/// A checkpoint that is being read.
pub struct RecoveredCheckpoint {
    meta: CheckpointMeta,
    machine: Box<dyn CheckpointReader + Send + Sync>,
    host: Box<dyn CheckpointReader + Send + Sync>,
}

impl std::fmt::Debug for RecoveredCheckpoint {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RecoveredCheckpoint").field("meta", &self.meta).finish_non_exhaustive()
    }
}

impl RecoveredCheckpoint {
    pub(crate) const NOTHING: CheckpointMeta = CheckpointMeta {
        index: 0,
        position: Bytes::new(),
        own: Bytes::new(),
        mark: Bytes::new(),
        state: [0; 32],
        log_watermark: 0,
    };

    /// Returns a placeholder for a lost state, whose last checkpoint was `newest`.
    pub fn lost(newest: Option<CheckpointMeta>) -> Self {
        // The core recognises a lost state by these empty fields of the metadata.
        let (position, own) = Default::default();
        Self::of_database(
            CheckpointMeta { position, own, ..newest.unwrap_or(Self::NOTHING) },
            Vec::new(),
        )
    }

    /// Opens a reader at the start of each table of a pinned checkpoint. Each reader tracks its
    /// progress, and ends with an error if the pairs do not match the checkpoint's hash.
    pub fn new(pin: Pin) -> Self {
        Self {
            meta: pin.meta().clone(),
            machine: Box::new(CheckedPairs(
                PairReader::machine(&pin),
                RestoreProgress::of(pin.summary().machine),
            )),
            host: Box::new(CheckedPairs(
                PairReader::host(&pin),
                RestoreProgress::of(pin.summary().host),
            )),
        }
    }

    /// Describes the state that is in a database. Only the host's pairs need to be restored.
    pub(crate) fn of_database(meta: CheckpointMeta, host: Vec<(Bytes, Bytes)>) -> Self {
        Self::listed(meta, Vec::new(), host)
    }

    /// Describes a checkpoint whose pairs are in memory, in the order of their keys.
    pub(crate) fn listed(
        meta: CheckpointMeta,
        machine: Vec<(Bytes, Bytes)>,
        host: Vec<(Bytes, Bytes)>,
    ) -> Self {
        let listed = |pairs: Vec<_>| Box::new(ListedPairs(pairs.into_iter()));
        Self { meta, machine: listed(machine), host: listed(host) }
    }

    pub(crate) const fn meta(&self) -> &CheckpointMeta {
        &self.meta
    }

    /// Returns the checkpoint in the form that a core restores. Its pairs can be read only once.
    pub fn stored(&mut self) -> StoredCheckpoint<'_> {
        StoredCheckpoint {
            index: self.meta.index,
            mark: self.meta.mark.clone(),
            state: self.meta.state,
            words: self.meta.position.clone(),
            own: self.meta.own.clone(),
            machine: &mut *self.machine,
            host: &mut *self.host,
        }
    }
}

/// The pairs of one table, which end with an error unless they match the checkpoint's digest.
#[derive(Debug)]
struct CheckedPairs(PairReader, RestoreProgress);

impl CheckedPairs {
    fn check_digest(&mut self) -> Result<(), RestoreError> {
        if self.0.is_intact() {
            return Ok(());
        }
        Err(RestoreError::new(
            "the checkpoint is corrupt: its pairs do not match its digests; restore this node from \
             another one or from a backup",
        ))
    }
}

impl CheckpointReader for CheckedPairs {
    fn next(&mut self) -> Result<Option<(Bytes, Bytes)>, RestoreError> {
        match self.0.next_pair().map_err(unreadable)? {
            // A machine may keep a pair, which must not keep a whole chunk alive.
            Some((key, value)) => {
                self.1.count(key, value);
                Ok(Some((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value))))
            }
            None => self.check_digest().map(|()| None),
        }
    }

    fn visit_pairs(
        &mut self,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> Result<(), RestoreError>,
    ) -> Result<(), RestoreError> {
        while let Some((key, value)) = self.0.next_pair().map_err(unreadable)? {
            self.1.count(key, value);
            visit(key, value)?;
        }
        self.check_digest()
    }
}

#[derive(Debug)]
struct RestoreProgress {
    pairs: u64,
    total: u64,
    unreported_bytes: usize,
}

impl RestoreProgress {
    const fn of(table: Tally) -> Self {
        Self { pairs: 0, total: table.pairs, unreported_bytes: 0 }
    }

    fn count(&mut self, key: &[u8], value: &[u8]) {
        self.pairs += 1;
        self.unreported_bytes += key.len() + value.len();
        if self.unreported_bytes >= PROGRESS_BYTES {
            let Self { pairs, total, .. } = self;
            tracing::info!(target: "quorate::progress", "loaded {pairs} of {total} pairs");
            self.unreported_bytes = 0;
        }
    }
}

fn unreadable(error: CheckpointError) -> RestoreError {
    RestoreError::new(error.to_string())
}

/// Pairs that are in memory.
struct ListedPairs(std::vec::IntoIter<(Bytes, Bytes)>);

impl CheckpointReader for ListedPairs {
    fn next(&mut self) -> Result<Option<(Bytes, Bytes)>, RestoreError> {
        Ok(self.0.next())
    }
}
