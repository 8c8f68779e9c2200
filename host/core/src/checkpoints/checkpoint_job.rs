//! A checkpoint that the core has prepared, and that the shell must write to disk.
//!
//! The *host* is the replication layer around the consensus protocol (the *engine*) and the state
//! machine. Its *core* does no I/O; its *shell* has the threads and files. A checkpoint stores
//! key-value *pairs* in two tables: the state machine's and the host's.

use bytes::Bytes;
use quorate_driver_api::StateHash;
use quorate_replicator::application::Review;
use quorate_replicator::support::own_disk::Export;
use quorate_replicator::{CheckpointPairs, Pair};
use quorate_storage::{CheckpointMeta, CheckpointWrite, Index};

/// A checkpoint to be stored in one transaction.
pub struct CheckpointJob {
    /// The last index in the checkpoint.
    pub index: Index,
    /// The engine's own data as of `index`, such as Raft's term and members.
    pub mark: Bytes,
    /// Hash of the history up to `index`.
    pub state: StateHash,
    /// The host's replicated metadata, such as epoch and log time.
    pub words: Vec<u8>,
    /// The host's node-local metadata.
    pub own: Vec<u8>,
    /// The state machine's changes since the last checkpoint.
    pub machine: CheckpointPairs,
    /// The changes to the session table and to the frames kept for subscribers, since the last
    /// checkpoint.
    pub host: CheckpointPairs,
    /// The exported content of the database, if this checkpoint includes it.
    pub export: Option<Export>,
    /// Says whether the application can read the pairs in `machine` back. It is set only once all
    /// pairs have been iterated. If it has an error, do not store the checkpoint: keep the pairs
    /// for the next one, and call `HostCore::checkpoint_rejected`.
    pub review: Option<Review>,
}

impl CheckpointJob {
    /// Converts the job into a write for a checkpoint store.
    ///
    /// `log_watermark` is the number of a log block that is known to be durable. The checkpoint
    /// stores it, so that a later start can detect a log that has been truncated before that block.
    ///
    /// This reads all pairs, so do not call it on the thread that applies batches.
    pub fn into_write(self, log_watermark: u64) -> CheckpointWrite {
        let changes =
            |pairs: CheckpointPairs| pairs.map(|Pair { key, value }| (key, value)).collect();
        CheckpointWrite {
            meta: CheckpointMeta {
                index: self.index,
                // The store calls the host's replicated metadata its position.
                position: self.words.into(),
                own: self.own.into(),
                mark: self.mark,
                state: self.state,
                log_watermark,
            },
            machine_pairs: changes(self.machine),
            host_pairs: changes(self.host),
        }
    }
}

impl std::fmt::Debug for CheckpointJob {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CheckpointJob").field("index", &self.index).finish_non_exhaustive()
    }
}
