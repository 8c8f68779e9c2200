//! The state of the snapshot transfers in progress.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_host_core::{SnapshotSink, SnapshotSource};
use quorate_replicator::NodeId;
use quorate_storage::Index;

/// The snapshot transfers in progress.
#[derive(Debug, Default)]
pub(super) struct Streams {
    pub(super) streams: BTreeMap<u64, Stream>,
    pub(super) next: u64,
}

#[derive(Debug)]
pub(super) struct Stream {
    pub(super) from: usize,
    pub(super) sender: NodeId,
    pub(super) from_incarnation: u32,
    pub(super) to: usize,
    pub(super) index: Index,
    pub(super) head: Bytes,
    /// Whether a Byzantine sender has tampered with the snapshot.
    pub(super) is_forged: bool,
    pub(super) source: SnapshotSource,
    /// Whether the snapshot already arrived once and the acknowledgement was lost.
    pub(super) is_repeated: bool,
    /// The receiving end, and the receiver's `Machine::incarnation` when it was opened.
    pub(super) sink: Option<(u32, SnapshotSink)>,
    pub(super) tries: u32,
}

impl Stream {
    pub(super) fn id(&self) -> u128 {
        self.source.plan().id(self.sender)
    }
}
