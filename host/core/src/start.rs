//! The stored data from which a host core starts.

use bytes::Bytes;
use quorate_driver_api::StateHash;
use quorate_replicator::{CheckpointReader, NodeId, StateMachine};
use quorate_storage::{Index, Recovered};

/// A stored checkpoint from which a core restores its state.
pub struct StoredCheckpoint<'a> {
    /// The last index in the checkpoint.
    pub index: Index,
    /// The engine's mark.
    pub mark: Bytes,
    /// Hash of the history up to `index`.
    pub state: StateHash,
    /// The host's replicated metadata.
    pub words: Bytes,
    /// The host's node-local metadata; empty in a snapshot.
    pub own: Bytes,
    /// The state machine's pairs.
    pub machine: &'a mut dyn CheckpointReader,
    /// The host's pairs.
    pub host: &'a mut dyn CheckpointReader,
}

impl std::fmt::Debug for StoredCheckpoint<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("StoredCheckpoint").field("index", &self.index).finish_non_exhaustive()
    }
}

/// The stored state and parameters that a core is opened with.
#[derive(Debug)]
pub struct Start<'a> {
    /// The voting members at the first start of the group.
    pub members: Vec<NodeId>,
    /// A random id chosen when the data directory was created.
    pub incarnation: [u8; 16],
    /// The seed for the engine's random choices. Each start of a node needs another one, because it
    /// keeps the ids of reads and requests distinct from those used before a restart.
    pub seed: u64,
    /// The state machine, in its initial state.
    pub machine: Box<dyn StateMachine>,
    /// The newest stored checkpoint, if there is one.
    pub checkpoint: Option<StoredCheckpoint<'a>>,
    /// The group's log.
    pub log: Recovered,
}
