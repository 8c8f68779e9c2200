//! The measurements of a node, beyond the counters in its status.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use crate::{GroupId, Histogram, NodeId};

/// The measurements of a node. Counters and histograms begin when the node starts.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Metrics {
    /// The time from a proposal on this node to its answer, including timeouts. Each batch adds one
    /// sample, for its first proposal.
    pub proposals: Histogram,
    /// The time of `proposals`, split into the steps that a proposal goes through.
    pub stages: Stages,
    /// The time that reads wait until the node's state is fresh enough. Reads that are answered
    /// together add one sample, for the first of them.
    pub reads: Histogram,
    /// The time to write and flush one block of the log. Empty with durability in memory.
    pub log_flushes: Histogram,
    /// A warning, present while writing the log takes longer than `log.stall_timeout`. It also says
    /// whether a quorum of other voters is much faster.
    pub slow_disk: Option<String>,
    /// The time to store a checkpoint.
    pub checkpoints: Histogram,
    /// Proposals that ended with an error, such as an overload or a full disk.
    pub proposals_failed: u64,
    /// Subscriptions that have failed or lost frames to compaction, and are not yet dropped.
    pub failed_subscriptions: u64,
    /// Requests and messages that wait for the next pass of the node's event loop.
    pub inbox_commands: u64,
    /// The bytes of records that were flushed to the log.
    pub log_written_bytes: u64,
    /// The size of the log, without the segment files that are kept for reuse.
    pub log_bytes: u64,
    /// The free space on the disk of the data directory, if known.
    pub disk_free_bytes: Option<u64>,
    /// How the node budgets its disk space.
    pub space: SpaceMetrics,
    /// A voter that is out of disk space, if too few voters have free space to form a quorum. This
    /// node then refuses ordinary writes, too.
    pub full_voter: Option<NodeId>,
    /// Snapshots that reached a peer.
    pub snapshots_sent: u64,
    /// Snapshots that did not reach a peer.
    pub snapshots_failed: u64,
    /// Snapshots from peers that replaced the state of a group.
    pub snapshots_installed: u64,
    /// Whether the previous run ended without closing the log: by a crash, a kill or a power loss.
    pub recovered_from_crash: bool,
    /// For each affected group, why the node could not return the unused space in its last
    /// checkpoint to the file system.
    pub shrink_failures: BTreeMap<GroupId, String>,
    /// Each group, in the order of their ids.
    pub groups: Vec<GroupMetrics>,
    /// Each peer that has sent a message since the start.
    pub peers: BTreeMap<NodeId, PeerMetrics>,
    /// `None` if the node has no schedule of backups.
    pub backups: Option<BackupMetrics>,
    /// When the TLS certificate of each port expires, by the name of its setting, such as
    /// `http.certificate_file`.
    pub port_certificates: BTreeMap<&'static str, SystemTime>,
    /// When the node was opened. Only `Node::metrics` sets this.
    pub opened_at: Option<SystemTime>,
    /// The corruption that the node has found in its data directory.
    pub damage: DamageMetrics,
}

/// How a node allocates its disk space.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SpaceMetrics {
    /// The space that the checkpoint files take.
    pub checkpoint_bytes: u64,
    /// The free space that the node keeps for its next checkpoints.
    pub reserved_bytes: u64,
    /// The space that the node lacks. While this is not 0, it refuses ordinary writes.
    pub missing_bytes: u64,
    /// The free space that other files should leave, so that the log also has its usual space.
    pub wanted_bytes: u64,
    /// What the oldest log was kept for, if space was short in the last ten minutes.
    pub log_holder: Option<LogHolder>,
}

/// What a part of the log is kept for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum LogHolder {
    /// No stored checkpoint covers it yet.
    NextCheckpoint,
    /// It is needed to rebuild a corrupt checkpoint.
    DamagedCheckpoint,
    /// The configuration retains it for subscribers.
    Retention,
    /// A backup has yet to read it.
    Backup,
    /// A peer lags, or catches up after a snapshot.
    Peer,
}

/// Corruption in the files of a node. A *scrub* reads all of them in the background.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct DamageMetrics {
    /// Corrupt files that the start, a scrub or any other read has found.
    pub found: u64,
    /// Completed scrubs.
    pub scrubs: u64,
    /// Describes the most recent corruption. It is cleared one day after all corruption is
    /// repaired.
    pub last: Option<String>,
    /// Whether some corruption is not repaired yet.
    pub is_unmended: bool,
    /// Whether a checkpoint is corrupt, and the program should open the node again to replace it.
    pub needs_restart: bool,
    /// What an operator must do, if the node cannot heal by itself now.
    pub remedy: Option<Remedy>,
    /// Why the node cannot store its inventory (the record of which files must exist), why the last
    /// scrub could not check a file, or why the log could not be repaired.
    pub failure: Option<String>,
}

/// What an operator must do about corruption.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Remedy {
    /// Restart the node. Its peers have the state, but may decide nothing until it is back.
    Restart,
    /// Replace the node. Its log is corrupt too, and its peers have a quorum without it.
    Replace,
    /// Free disk space for a new checkpoint, and keep the node running.
    FreeSpace,
    /// Save the data before the node stops, because no other source of the state is known.
    Export,
    /// Move or delete the directories `damaged-N`, because the node needs their space.
    RemoveSetAside,
}

/// The measurements of scheduled backups.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackupMetrics {
    /// The configured time between two backups.
    pub interval: Duration,
    /// The time of the newest backup at the location, whichever node made it.
    pub newest: Option<SystemTime>,
    /// The size of that backup, including the data that it shares with others.
    pub newest_bytes: u64,
    /// How long the last backup of this node took.
    pub duration: Duration,
    /// The bytes of chunks that the backups of this node have written.
    pub written_bytes: u64,
    /// Attempts of this node to make a backup or to remove old ones that failed.
    pub failures: u64,
}

/// The time that frames spend in each stage. A node times batches, and not single frames.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Stages {
    /// From the call until a round takes the frame from the inbox.
    pub inbox: Histogram,
    /// From then until the frame is proposed in a batch, or forwarded to the proposer.
    pub batch: Histogram,
    /// From proposing a batch until it is decided and durable.
    pub commit: Histogram,
    /// From forwarding frames until they return in a batch that is decided and durable.
    pub forward: Histogram,
    /// From the start of the round that delivers a batch until its answers are ready.
    pub apply: Histogram,
}

/// The measurements of one consensus group on a node. A frame is one write, and a batch is one log
/// entry with any number of frames.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupMetrics {
    /// Applied batches that had frames, including those replayed from the log.
    pub batches: u64,
    /// The frames in those batches.
    pub frames: u64,
    /// The encoded size of all applied batches.
    pub bytes: u64,
    /// How often this node has learned of a new leader or proposer, including the first.
    pub leader_changes: u64,
    /// The size of the local callers' frames that await a decision.
    pub pending_bytes: u64,
    /// Decided batches that the state machine has not applied yet.
    pub unapplied_batches: u64,
    /// Reads that wait until the node's state is fresh enough.
    pub pending_reads: u64,
    /// Open subscriptions.
    pub subscriptions: u64,
    /// The size of the frames that the group [keeps](crate::Stateless) for subscribers, until the
    /// program releases them for deletion.
    pub kept_bytes: u64,
    /// Whether the state machine asks to keep frames, but the group does not keep them yet because
    /// its protocol version is too old.
    pub drops_frames: bool,
    /// Whether a fault has stopped the group on this node.
    pub is_faulted: bool,
}

/// The liveness of a peer's process, which sends a heartbeat even if all its groups are idle.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct PeerMetrics {
    /// Whether the peer has sent a message within about the last second.
    pub is_alive: bool,
    /// How often the peer has gone silent.
    pub outages: u64,
    /// How often the transport has [hinted](crate::Inbound::peer_gone) that the peer has died.
    pub hints: u64,
}
