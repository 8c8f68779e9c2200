//! Host core configuration.

use std::time::Duration;

use quorate_driver_api::ProtocolVersion;
use quorate_replicator::limits::FRAME_BYTES_MAX;
use quorate_replicator::{GroupId, NodeId};

use crate::state::sessions::SessionLimits;

/// The settings of a host core, which apply to every engine.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct CoreConfig {
    /// The group that the core serves.
    pub group: GroupId,
    /// The number of groups. Part of the genesis, so it must be equal on all nodes.
    pub groups: u32,
    /// The local node.
    pub node: NodeId,
    /// Maximum payload size in bytes. Part of the genesis, so it must be equal on all nodes.
    pub frame_bytes_max: usize,
    /// Maximum number of frames that await a decision, counted separately for local callers and for
    /// each forwarding node. A higher limit allows larger batches under load, at about 200 bytes
    /// per frame.
    pub frames_in_flight_max: usize,
    /// Maximum bytes of frames that await a decision. Capped at 8 MiB for each forwarding node.
    pub bytes_in_flight_max: usize,
    /// Maximum number of reads that wait for a barrier.
    pub reads_max: usize,
    /// Maximum number of subscriptions.
    pub subscriptions_max: usize,
    /// Limits of the session table. Part of the genesis: equal on all nodes.
    pub sessions: SessionLimits,
    /// When to make checkpoints.
    pub checkpoint: CheckpointPolicy,
    /// How far a [large state](quorate_replicator::StateMachine::checkpoint_bytes) may raise the
    /// policy's `log_bytes`, to eight times its size. With the default of 0, it does not.
    pub checkpoint_log_bytes_max: u64,
    /// Above this size of the state, a timed checkpoint waits for about as many bytes of log. It
    /// never waits with `None`, or if the state has replicated types or a database.
    pub checkpoint_deferred_above: Option<u64>,
    /// How much log to keep for subscribers after a checkpoint has made it unnecessary.
    pub retain: Retain,
    /// How far ahead of this node's own estimate the log time of another proposer's batch may be.
    pub log_time_drift_max: Duration,
    /// How long a forwarded frame may stay undecided before copies go to all potential proposers,
    /// if the engine names several. This bounds how long a slow or censoring proposer can keep the
    /// frame from the others.
    pub witness_after: Duration,
    /// Whether frames are forwarded to the proposer. Otherwise they are refused with an error that
    /// names the proposer.
    pub forward: bool,
    /// Whether writes count as durable as soon as the core emits them, as with memory durability.
    pub volatile: bool,
    /// The newest protocol version that this node agrees to. A group that has already risen above
    /// it stays there, and this node follows.
    pub protocol_max: ProtocolVersion,
    /// The oldest protocol version that this node proposes. Only tests lower it, to exercise how
    /// the members agree on an upgrade.
    pub protocol_min: ProtocolVersion,
}

impl CoreConfig {
    /// Returns the default settings for `group` on `node`.
    pub fn new(group: GroupId, node: NodeId) -> Self {
        Self {
            group,
            groups: 1,
            node,
            frame_bytes_max: FRAME_BYTES_MAX,
            frames_in_flight_max: 64 << 10,
            bytes_in_flight_max: 64 << 20,
            reads_max: 64 << 10,
            subscriptions_max: 1024,
            sessions: SessionLimits::default(),
            checkpoint: CheckpointPolicy::default(),
            checkpoint_log_bytes_max: 0,
            checkpoint_deferred_above: None,
            retain: Retain::default(),
            log_time_drift_max: Duration::from_millis(500),
            witness_after: Duration::from_millis(100),
            forward: true,
            volatile: false,
            protocol_max: ProtocolVersion::NEWEST,
            protocol_min: ProtocolVersion::OLDEST_PROPOSED,
        }
    }
}

/// When to take checkpoints.
///
/// A checkpoint bounds how much log a node must keep and replay at startup. Both limits are rounded
/// up to a power of two, so that nodes take checkpoints at the same indexes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CheckpointPolicy {
    /// Take a checkpoint after this many bytes of batches. Each batch counts an extra 256 bytes.
    pub log_bytes: u64,
    /// Take a checkpoint after this time if anything was applied since the last one.
    pub interval: Duration,
    /// Whether checkpoints are stored. If not, the log is still trimmed, and the node restarts with
    /// an empty state.
    pub stored: bool,
}

impl Default for CheckpointPolicy {
    fn default() -> Self {
        Self { log_bytes: 64 << 20, interval: Duration::from_secs(30), stored: true }
    }
}

/// How much log to retain for subscribers. An entry is retained if either rule covers it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Retain {
    /// Retain this many bytes of the newest entries.
    pub bytes: u64,
    /// Retain entries up to this age. Age is measured in log time, which pauses while no node runs.
    pub age: Duration,
}

impl Default for Retain {
    fn default() -> Self {
        Self { bytes: 64 << 20, age: Duration::ZERO }
    }
}
