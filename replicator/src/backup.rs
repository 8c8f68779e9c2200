//! The data of a running node, as a backup reads it.
//!
//! Backups store these types, so the order of their fields and the names of their variants must not
//! change.

use std::fmt;

use async_trait::async_trait;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::support::frozen_text;
use crate::{
    CalendarTime, ClusterId, Consistency, ErrorKind, GroupId, LogTime, NodeId, Position, Timeline,
    into_error,
};

/// What a backup requests from a node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupRequest {
    /// How fresh the state of each group must be.
    pub consistency: Consistency,
    /// Where each group stood in the previous backup. The node adds the log since then, if it still
    /// has that log.
    pub previous: Vec<Position>,
}

/// Describes a node and the state of all its groups at one instant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupHead {
    /// The cluster.
    pub cluster: ClusterId,
    /// The node.
    pub node: NodeId,
    /// The name of the driver.
    pub driver: String,
    /// The name of the state machine.
    pub machine: String,
    /// Each group, in the order of their ids.
    pub groups: Vec<BackupGroup>,
    /// How many of `groups` were added after the first start.
    #[serde(default)]
    pub added_groups: u32,
}

impl BackupHead {
    /// Returns the number of groups at the first start.
    pub fn home_groups(&self) -> u32 {
        u32::try_from(self.groups.len()).unwrap_or(u32::MAX).saturating_sub(self.added_groups)
    }
}

/// The timeline and the time of the state in a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct BackupOrigin {
    /// The timeline.
    pub timeline: Timeline,
    /// When the state was fixed, by the clock of the node.
    pub time: CalendarTime,
    /// Whether the state may lack writes that were accepted before the backup began.
    pub may_lag: bool,
}

impl BackupOrigin {
    /// Creates the origin of a state that has all accepted writes.
    pub const fn new(timeline: Timeline, time: CalendarTime) -> Self {
        Self { timeline, time, may_lag: false }
    }
}

/// The state of one group in a backup: a checkpoint, and the log up to `position`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupGroup {
    /// The position that follows every frame in the backup.
    pub position: Position,
    /// The hash of the history up to `position`.
    pub history: [u8; 32],
    /// The node's estimate of log time at the instant of the backup.
    pub log_time: LogTime,
    /// `None` if the log begins at the empty state.
    pub checkpoint: Option<BackupCheckpoint>,
}

/// The checkpoint of a group, without its pairs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupCheckpoint {
    /// The last index in the checkpoint.
    pub index: u64,
    /// The hash of the history up to `index`.
    pub history: [u8; 32],
    /// The host's replicated metadata.
    pub metadata: Bytes,
}

/// A piece of a checkpoint or of a log. Unchanged data gives the same chunks in the next backup.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupChunk {
    /// The group.
    pub group: GroupId,
    /// What the chunk holds.
    pub part: BackupPart,
    /// The content, in the host's encoding.
    pub bytes: Bytes,
}

impl fmt::Debug for BackupChunk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { group, part, bytes } = self;
        write!(f, "BackupChunk({group}, {part:?}, {} bytes)", bytes.len())
    }
}

/// What a chunk holds. A restore needs the parts of a group in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum BackupPart {
    /// Pairs of the state machine.
    Machine,
    /// Pairs of the host, such as sessions.
    Host,
    /// Consecutive decided batches.
    Log {
        /// The index of the first batch.
        first: u64,
        /// The index of the last batch.
        last: u64,
    },
}

/// The data of one backup; made by [`Admin::backup`](crate::Admin::backup).
///
/// A source blocks no writes, but keeps the disk space of replaced data in use. Drop it when done.
#[async_trait]
pub trait BackupSource: fmt::Debug + Send {
    /// Describes the state that the chunks hold.
    fn head(&self) -> &BackupHead;

    /// Returns the origin of that state, or `None` if the node does not report it.
    fn origin(&self) -> Option<BackupOrigin> {
        None
    }

    /// Returns the next chunk, or `None` after the last one. The chunks of one part are in order.
    ///
    /// # Errors
    ///
    /// The data cannot be read. The source is then unusable.
    ///
    /// # Cancel safety
    ///
    /// After a dropped future, later calls may fail. They never skip a chunk.
    async fn next(&mut self) -> Result<Option<BackupChunk>, BackupSourceError>;
}

/// Why a node does not provide its data for a backup.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[error("cannot read the node's data: {problem}")]
#[non_exhaustive]
pub struct BackupSourceError {
    /// The problem, and how to fix it.
    pub problem: String,
}

impl BackupSourceError {
    /// Returns what the error means for the caller.
    pub fn kind(&self) -> ErrorKind {
        // A client puts the name of the node before the problem.
        match frozen_text::mentions_forbidden(&self.problem) {
            true => ErrorKind::Denied,
            false => ErrorKind::Unavailable,
        }
    }

    /// Creates an error with this message.
    pub fn new(problem: impl fmt::Display) -> Self {
        Self { problem: problem.to_string() }
    }
}

into_error!(BackupSourceError);
