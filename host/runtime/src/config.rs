//! Node settings that apply to every driver.

use std::sync::Arc;
use std::time::Duration;

use quorate_driver_api::{Founder, ProtocolVersion};
use quorate_host_core::{CheckpointPolicy, CoreConfig, Retain};
use quorate_replicator::{ClusterId, GroupId, NodeId};
use quorate_storage::{Disk, LogConfig};

use crate::SnapshotsConfig;

/// Node settings that apply to every driver. `CoreConfig` and `LogConfig` document the details.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct HostConfig {
    /// The cluster that the data directory must belong to. With `None`, a new directory gets a
    /// random cluster id.
    pub cluster: Option<ClusterId>,
    /// The number of groups that share the node's log and connections. It is fixed at the first
    /// start and must be equal on all nodes.
    pub groups: u32,
    /// The number of further groups, which hold only the namespaces that are moved there. It may
    /// rise at any start, and must then rise on all nodes.
    pub added_groups: u32,
    /// Whether this node transfers its leadership of other groups to the leader of the first group.
    pub leaders_together: bool,
    /// Whether to forward frames to the proposer when this node cannot propose them. If not, the
    /// node refuses them with an error that names the proposer.
    pub forward: bool,
    /// The newest protocol version that this node agrees to.
    pub protocol_max: ProtocolVersion,
    /// Whether to create a missing or empty data directory. If not, opening it fails.
    pub create_if_missing: bool,
    /// Comma-separated override ids, which let a new build start although it may lose stored data.
    /// The file `CONSENT` in the data directory may list more.
    pub consent: String,
    /// An id of the current boot of the operating system. A different id at the next start shows
    /// that unflushed writes may be lost.
    pub boot: String,
    /// Whether callers, the log thread and the runtime may run the node's rounds, which saves
    /// thread switches. With `false`, or if the state machine
    /// [may block](quorate_replicator::StateMachine::may_block), the engine thread runs all rounds.
    pub inline_rounds: bool,
    /// Settings for snapshot transfers.
    pub snapshots: SnapshotsConfig,
    /// The maximum number of requests queued for the next round. Frames and reads that a round
    /// has already dequeued do not count.
    pub requests_max: usize,
    /// The maximum number of frames that wait for a decision.
    pub frames_in_flight_max: usize,
    /// The maximum total size in bytes of the frames that wait for a decision.
    pub bytes_in_flight_max: usize,
    /// The maximum number of reads that wait for a barrier.
    pub reads_max: usize,
    /// The maximum number of subscriptions.
    pub subscriptions_max: usize,
    /// When to make checkpoints.
    pub checkpoint: CheckpointPolicy,
    /// See [`CoreConfig::checkpoint_log_bytes_max`].
    pub checkpoint_log_bytes_max: u64,
    /// See [`CoreConfig::checkpoint_deferred_above`].
    pub checkpoint_deferred_above: Option<u64>,
    /// How much log to keep for subscribers.
    pub retain: Retain,
    /// Whether to trim retained log when the disk is nearly full. With `false`, the node keeps it
    /// and refuses writes. The log that it keeps for peers and backups is trimmed in either case.
    pub trim_on_low_space: bool,
    /// How far the log time of another proposer's batch may run ahead of this node's estimate.
    pub log_time_drift_max: Duration,
    /// Settings for the log.
    pub log: LogConfig,
    /// The pause between two scrubs, which read all files to find corruption early. Zero disables
    /// scrubs.
    pub scrub_interval: Duration,
    /// The size of the checkpoint page cache in bytes. A larger cache speeds up checkpoints of
    /// scattered changes.
    pub checkpoint_cache_bytes: usize,
    /// Decides whether a group without stored data may create a new cluster. With `None`, it always
    /// may.
    pub founder: Option<Founder>,
    /// Overrides the disk of a durable node, for example to inject faults or count writes. With
    /// `None`, the files are in the node's data directory.
    pub disk: Option<Arc<dyn Disk>>,
    /// Whether `disk` is in memory, never blocks, and ends with the transport's network.
    /// A durable node needs this to run in lockstep with a test.
    pub is_disk_simulated: bool,
}

impl Default for HostConfig {
    fn default() -> Self {
        let core = CoreConfig::new(GroupId::new(0), NodeId::new(0));
        Self {
            cluster: None,
            groups: 1,
            added_groups: 0,
            leaders_together: false,
            forward: core.forward,
            protocol_max: core.protocol_max,
            create_if_missing: true,
            consent: String::new(),
            boot: std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default(),
            inline_rounds: true,
            snapshots: SnapshotsConfig::default(),
            requests_max: 64 << 10,
            frames_in_flight_max: core.frames_in_flight_max,
            bytes_in_flight_max: core.bytes_in_flight_max,
            reads_max: core.reads_max,
            subscriptions_max: core.subscriptions_max,
            checkpoint: core.checkpoint,
            checkpoint_log_bytes_max: core.checkpoint_log_bytes_max,
            checkpoint_deferred_above: core.checkpoint_deferred_above,
            retain: core.retain,
            trim_on_low_space: true,
            log_time_drift_max: core.log_time_drift_max,
            log: LogConfig::default(),
            scrub_interval: Duration::from_secs(24 * 60 * 60),
            checkpoint_cache_bytes: 8 << 20,
            founder: None,
            disk: None,
            is_disk_simulated: false,
        }
    }
}

impl HostConfig {
    /// Returns the number of all groups.
    pub(crate) const fn all_groups(&self) -> u32 {
        self.groups.saturating_add(self.added_groups)
    }

    /// Returns the configuration of one group's core.
    pub(crate) fn core(&self, group: GroupId, node: NodeId, volatile: bool) -> CoreConfig {
        let mut core = CoreConfig::new(group, node);
        core.groups = self.groups;
        core.frames_in_flight_max = self.frames_in_flight_max;
        core.bytes_in_flight_max = self.bytes_in_flight_max;
        core.reads_max = self.reads_max;
        core.subscriptions_max = self.subscriptions_max;
        core.checkpoint = CheckpointPolicy { stored: !volatile, ..self.checkpoint };
        // Without a disk, the log is in memory, and a checkpoint costs nothing.
        core.checkpoint_log_bytes_max = if volatile { 0 } else { self.checkpoint_log_bytes_max };
        core.checkpoint_deferred_above = self.checkpoint_deferred_above.filter(|_| !volatile);
        core.retain = self.retain;
        core.log_time_drift_max = self.log_time_drift_max;
        core.forward = self.forward;
        core.protocol_max = self.protocol_max;
        core.volatile = volatile;
        core
    }
}
