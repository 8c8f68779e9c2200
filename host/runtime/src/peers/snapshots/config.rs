//! Settings for snapshot transfers.

use std::time::Duration;

/// Settings for snapshot transfers.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SnapshotsConfig {
    /// The limit on the total send rate to all peers, or `None` for no limit. A lower rate leaves
    /// more disk and network bandwidth for commits, but a joining node waits longer.
    pub bytes_per_second: Option<u64>,
    /// The maximum number of concurrent outgoing snapshots. They share the bandwidth.
    pub sends_max: usize,
    /// The maximum number of concurrent incoming snapshots, including interrupted ones that may
    /// resume. Each uses disk space and the cache of a checkpoint file.
    pub receives_max: usize,
    /// The size in bytes of the largest accepted snapshot. It limits how much a peer can make this
    /// node write.
    pub bytes_max: u64,
    /// Free disk space that a received snapshot must leave for the log, beyond its spare segments.
    pub free_bytes_min: u64,
    /// How long an interrupted transfer stays on disk for its sender to resume.
    pub kept_for: Duration,
    /// The minimum time for which a transfer that replaced another is itself protected from
    /// replacement. A replaced transfer loses its data.
    ///
    /// The time doubles with each replacement, so that senders that never finish cannot lock out
    /// the others.
    pub turn: Duration,
    /// How long an outgoing transfer may make no progress. After the last byte, the receiver gets
    /// extra time to read the snapshot back.
    ///
    /// A transfer pins its checkpoint, which keeps the checkpoint file from reusing that space.
    pub stalled_after: Duration,
    /// Whether work on files runs in tasks instead of blocking threads.
    pub(crate) is_lockstep: bool,
    /// Whether the groups keep their states in databases, so that only an export can be sent.
    pub(crate) has_databases: bool,
    /// Whether to compute the seal (a hash of the whole content) of each received snapshot, because
    /// the engines compare seals.
    pub(crate) needs_seals: bool,
}

impl Default for SnapshotsConfig {
    fn default() -> Self {
        Self {
            bytes_per_second: None,
            sends_max: 2,
            receives_max: 4,
            bytes_max: 64 << 30,
            free_bytes_min: 16 << 20,
            kept_for: Duration::from_secs(10 * 60),
            turn: Duration::from_secs(30),
            stalled_after: Duration::from_secs(60),
            is_lockstep: false,
            has_databases: false,
            needs_seals: true,
        }
    }
}
