//! All settings, with their defaults and trade-offs.

use std::path::PathBuf;
use std::time::Duration;

use quorate_driver_api::ProtocolVersion;
use quorate_replicator::{ClusterId, Durability, NodeId};
use serde::{Deserialize, Serialize};

/// Sections that have one table per implementation, such as `[driver.local]`.
pub(super) const PLUGGED: [&str; 2] = ["driver", "transport"];

/// `[node]`: the node's identity and data directory.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct NodeConfig {
    /// The node's id in its cluster, 1 or more. Never reuse an id for another node.
    ///
    /// The data directory records the id, and a node with a different id cannot open it.
    pub id: u64,
    /// The cluster id, as 32 hexadecimal digits. Set it to refuse another cluster's data directory.
    ///
    /// If empty, the id comes from the TLS certificate with a network transport. Otherwise it comes
    /// from the data directory, and a new directory gets a new id.
    pub cluster: String,
    /// The ids of the cluster's founding members. Empty means this node alone.
    ///
    /// The list is used only while the data directory is empty, and must be the same on every
    /// founder. A node that is not listed waits to be added to the cluster.
    pub founders: Vec<u64>,
    /// Whether to forward frames when another node is the proposer. With `false`, the node refuses
    /// them and names the proposer.
    pub forward: bool,
    /// The directory for all persistent data.
    ///
    /// A relative path in a configuration file is resolved against the file's directory. Other
    /// relative paths are resolved against the working directory.
    pub data_dir: PathBuf,
    /// The durability of accepted frames.
    ///
    /// - `disk`: a frame is on stable storage before it is accepted.
    /// - `memory`: nothing is written, which saves the disk flush. A restart loses all data.
    pub durability: Durability,
    /// How long to wait for the node to become ready, measured from when its files are open.
    ///
    /// During this time the node replays the log since its last checkpoint. If the timeout expires,
    /// opening fails, and the next attempt restarts the replay. With zero, opening does not wait;
    /// use [`Node::ready`](crate::Node::ready) instead.
    #[serde(with = "humantime_serde")]
    pub open_within: Duration,
    /// Whether to create a missing or empty data directory. Set it to `false` after the first
    /// start, so that a node whose disk is not mounted refuses to start.
    pub create_if_missing: bool,
    /// Overrides that let the node start after a code change, separated by commas. The error of the
    /// failed start names the text to put here. The node may then lose data. The file `CONSENT` in
    /// the data directory has the same effect.
    pub consent: String,
    /// Whether a node with corruption that it cannot repair sets its data aside and joins again,
    /// once each group has a quorum without it.
    ///
    /// It needs the cluster's secret or driver `quorum`, and `create_if_missing`.
    pub rejoin_if_damaged: bool,
    /// Driver `quorum`: the ids of the TLS keys of this node's operators. If set, only they can
    /// approve changes at this node, and the node enforces the revocation of a node or an issuer
    /// only if `approved_revocations` lists it.
    pub operators: Vec<String>,
    /// With `operators`: the ids of the keys of nodes and issuers whose revocation they approve.
    pub approved_revocations: Vec<String>,
    /// The pause between two scrubs. A scrub slowly reads all files to find corruption early. Zero
    /// turns scrubbing off.
    #[serde(with = "humantime_serde")]
    pub scrub_interval: Duration,
    /// The newest protocol version that this node agrees to. A group rises to a version once all
    /// its members agree, and older programs can then no longer read its data. Only
    /// `Stateless` uses version 7.
    ///
    /// Set it to the current version before an upgrade, to keep a rollback possible.
    pub protocol_max: u8,
    /// Whether callers and the runtime may do the node's work on their own threads, which saves
    /// thread switches. With `false`, only the node's engine thread calls the state machine.
    ///
    /// It has no effect on a state machine that [may block](crate::StateMachine::may_block).
    pub inline_rounds: bool,
}

impl Default for NodeConfig {
    fn default() -> Self {
        Self {
            id: 1,
            cluster: String::new(),
            founders: Vec::new(),
            forward: true,
            data_dir: "./quorate-data".into(),
            durability: Durability::Disk,
            open_within: Duration::from_secs(300),
            create_if_missing: true,
            consent: String::new(),
            rejoin_if_damaged: false,
            operators: Vec::new(),
            approved_revocations: Vec::new(),
            scrub_interval: Duration::from_secs(24 * 60 * 60),
            protocol_max: ProtocolVersion::NEWEST.number(),
            inline_rounds: true,
        }
    }
}

impl NodeConfig {
    /// Returns the founding members.
    pub(crate) fn members(&self) -> Vec<NodeId> {
        match &self.founders[..] {
            [] => vec![NodeId::new(self.id)],
            founders => founders.iter().copied().map(NodeId::new).collect(),
        }
    }

    /// Returns the cluster id, if it is set and well-formed.
    pub(crate) fn cluster_id(&self) -> Option<ClusterId> {
        self.cluster.parse().ok()
    }
}

/// `[driver]`: the consensus driver.
///
/// Driver-specific keys go in `[driver.NAME]`. A file may contain tables for several drivers, so
/// that only `kind` has to change to select another one.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct DriverConfig {
    /// The name of the driver.
    ///
    /// - `local`: a single node without peers.
    /// - `raft`: a cluster that decides by majority.
    /// - `quorum`: a cluster of validators that need not trust one another.
    pub kind: String,
}

impl Default for DriverConfig {
    fn default() -> Self {
        Self { kind: "local".into() }
    }
}

/// `[transport]`: the transport between nodes.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct TransportConfig {
    /// The name of the transport.
    ///
    /// - `none`: the node has no peers.
    /// - `quic`: nodes connect over UDP, and authenticate with TLS certificates.
    /// - `tcp`: the same over TCP.
    pub kind: String,
}

impl Default for TransportConfig {
    fn default() -> Self {
        Self { kind: "none".into() }
    }
}

/// `[shard]`: how namespaces are spread over consensus groups.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct ShardConfig {
    /// The number of consensus groups, from 1 to 4096.
    ///
    /// The number is fixed at the first start and must be the same on all nodes. Groups share the
    /// log, its flushes and the connections. Use several if the state would be too large for a
    /// single checkpoint or snapshot.
    pub groups: u32,
    /// The number of further groups, which hold only the namespaces that are moved there.
    ///
    /// To add a group, raise the number on every node with a rolling restart. It can never fall.
    pub added_groups: u32,
    /// Whether the leader of group 0, to which clients send their calls, leads all groups.
    ///
    /// This saves forwarding. A manual transfer of another group's leadership is undone.
    pub leaders_together: bool,
}

impl Default for ShardConfig {
    fn default() -> Self {
        Self { groups: 1, added_groups: 0, leaders_together: false }
    }
}

/// `[limits]`: limits on pending work, for each of the node's [groups](ShardConfig::groups).
///
/// A request that would exceed a limit fails immediately with `Overloaded`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct LimitsConfig {
    /// Maximum number of frames awaiting a decision. A higher limit allows larger batches under
    /// load, and costs about 200 bytes per frame.
    pub frames_in_flight_max: u64,
    /// Maximum total size of the frames awaiting a decision, in bytes.
    pub bytes_in_flight_max: u64,
    /// Maximum number of reads waiting for a read barrier.
    pub reads_in_flight_max: u64,
    /// Maximum number of subscriptions.
    pub subscriptions_max: u64,
    /// Maximum number of requests queued for the next round. Frames and reads that a round
    /// has already dequeued do not count.
    pub requests_max: u64,
    /// How far the log time of another node's batch may run ahead of the local estimate.
    ///
    /// The `quorum` driver ignores this setting and uses the value in the genesis.
    #[serde(with = "humantime_serde")]
    pub log_time_drift_max: Duration,
    /// How long a node that lags or is cut off may serve reads after their right was revoked.
    ///
    /// It has no effect in a cluster without access rules.
    #[serde(with = "humantime_serde")]
    pub access_staleness_max: Duration,
}

impl Default for LimitsConfig {
    fn default() -> Self {
        Self {
            frames_in_flight_max: 64 << 10,
            bytes_in_flight_max: 64 << 20,
            reads_in_flight_max: 64 << 10,
            subscriptions_max: 1024,
            requests_max: 64 << 10,
            log_time_drift_max: Duration::from_millis(500),
            access_staleness_max: Duration::from_secs(5),
        }
    }
}

/// `[checkpoint]`: when to persist the state so that the log can be trimmed.
///
/// Frequent checkpoints shorten restarts but cause more disk writes.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct CheckpointConfig {
    /// Approximate number of bytes of batches between checkpoints.
    ///
    /// The value is rounded up to a power of two. A checkpoint is due whenever the total size of
    /// all decided batches crosses a multiple of it.
    pub log_bytes: u64,
    /// How far a large state may raise `log_bytes`, to eight times its size.
    ///
    /// The default of 0 means 512 MiB, unless `log_bytes` was changed, which then always holds.
    pub log_bytes_max: u64,
    /// Approximate time between checkpoints, if anything was applied since the last one.
    ///
    /// With the default, a state above 1 MiB also waits for about as many bytes of log.
    #[serde(with = "humantime_serde")]
    pub interval: Duration,
}

impl CheckpointConfig {
    /// Resolves a `log_bytes_max` of 0. Only the default of `log_bytes` grows by itself: an
    /// operator who changes it wants that bound.
    pub(crate) fn effective_log_bytes_max(&self) -> u64 {
        let is_default = self.log_bytes == Self::default().log_bytes;
        if is_default && self.log_bytes_max == 0 { 512 << 20 } else { self.log_bytes_max }
    }
}

impl Default for CheckpointConfig {
    fn default() -> Self {
        Self { log_bytes: 64 << 20, log_bytes_max: 0, interval: Duration::from_secs(30) }
    }
}

/// `[snapshot]`: limits on sending checkpoints to new or lagging nodes.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct SnapshotConfig {
    /// Maximum send rate across all peers, in bytes per second; 0 means no limit.
    ///
    /// A lower rate leaves more disk and network bandwidth for replication, but a joining node
    /// takes longer to catch up.
    pub bytes_per_second: u64,
    /// Maximum number of snapshots to send concurrently.
    pub sends_max: u64,
    /// Maximum size of an incoming snapshot, in bytes. This limits how much a peer can make the
    /// node write to disk.
    pub bytes_max: u64,
}

impl Default for SnapshotConfig {
    fn default() -> Self {
        Self { bytes_per_second: 0, sends_max: 2, bytes_max: 64 << 30 }
    }
}

/// `[log]`: the log's segment files and cache.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct LogConfig {
    /// Size of a segment file, in bytes: a multiple of 512 from 8 MiB to 1 GiB.
    ///
    /// Segments are zero-filled in advance, so a new data directory immediately occupies
    /// `segment_bytes * (1 + spares)`, or 48 MiB by default. Larger segments rotate less often but
    /// hold more obsolete records. The segment size also limits the size of a record; the largest
    /// batch is 2.1 MiB.
    pub segment_bytes: u64,
    /// Largest size of the cache of recent records, in bytes. It fills only while the log has
    /// readers. Older records are read from disk.
    pub tail_cache_bytes: u64,
    /// Approximate maximum number of bytes per disk flush, capped at half a segment. Further
    /// records wait for the next flush.
    pub block_bytes_max: u64,
    /// Number of empty segments to keep ready, at least 1. The last is reserved for a full disk.
    pub spares: u64,
    /// Maximum total size of the segments that live records keep from being recycled, in bytes.
    ///
    /// Above this limit, the live records of the oldest segment are copied to the end of the log.
    pub pinned_bytes_max: u64,
    /// How long a write and its flush may take before the disk counts as slow. If another node is
    /// faster, that one then gets the clients and the leadership.
    #[serde(with = "humantime_serde")]
    pub stall_timeout: Duration,
}

impl Default for LogConfig {
    fn default() -> Self {
        Self {
            segment_bytes: 16 << 20,
            tail_cache_bytes: 32 << 20,
            block_bytes_max: 8 << 20,
            spares: 2,
            pinned_bytes_max: 1 << 30,
            stall_timeout: Duration::from_secs(1),
        }
    }
}

/// `[retain]`: how much log and history is kept for subscribers and watches that lag behind.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct RetainConfig {
    /// Minimum number of bytes that each group retains, within its share of `total_bytes`.
    pub bytes: u64,
    /// The budget for `bytes` over all groups, of which each gets an equal share. A value below
    /// `bytes` counts as `bytes`.
    pub total_bytes: u64,
    /// Minimum time to retain a batch after its decision. Time during which no node is running does
    /// not count.
    #[serde(with = "humantime_serde")]
    pub age: Duration,
    /// Whether to trim retained log when the disk is nearly full. With `false`, the node keeps it
    /// and refuses writes instead.
    pub trim_on_low_space: bool,
    /// Bytes of the latest changes of keys that each group keeps in memory for watches. All groups
    /// together keep at most four times as much.
    ///
    /// Nodes may use different values. The replicated change list of each namespace is kept anyway.
    pub history_bytes: u64,
}

impl Default for RetainConfig {
    fn default() -> Self {
        Self {
            bytes: 64 << 20,
            total_bytes: 4 << 30,
            age: Duration::ZERO,
            trim_on_low_space: true,
            history_bytes: 64 << 20,
        }
    }
}
