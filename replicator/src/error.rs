//! Errors: why this node could not submit, serve, subscribe, open or close.
//!
//! Errors never report what the cluster decided; a [`Decision`](crate::Decision) does.

use std::borrow::Cow;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::{ErrorKind, GroupId, NameError, NodeId, Position, into_error};

/// A limited resource that can be exhausted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, thiserror::Error, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Resource {
    /// Frames waiting to be decided.
    #[error("frames in flight")]
    Frames,
    /// Bytes of frames waiting to be decided.
    #[error("bytes in flight")]
    Bytes,
    /// Reads waiting for a barrier.
    #[error("reads in flight")]
    Reads,
    /// Live sessions of the group.
    #[error("sessions")]
    Sessions,
    /// Decided but unsettled serials of one session. The oldest open serial is always admitted.
    #[error("unsettled serials of the session")]
    Unsettled,
    /// Subscriptions of the node.
    #[error("subscriptions")]
    Subscriptions,
}

/// Why this node could not submit a frame.
///
/// [`may_commit`](ProposeError::may_commit) reports whether the call may still take effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ProposeError {
    /// The node has reached a limit. Wait for pending requests, then propose again.
    #[error(
        "too many {resource}: the limit is {limit}; wait for pending requests and propose again"
    )]
    Overloaded {
        /// The exhausted resource.
        resource: Resource,
        /// The limit that was reached.
        limit: u64,
    },
    /// The node has no disk space, memory or file descriptors for new frames. Voting, reads and
    /// compaction continue.
    #[error(
        "the disk or the memory of this node is full, or it has too many open files; if this \
         lasts, enlarge the volume, delete keys or files outside the data directory, `release` the \
         frames of `Stateless`, or raise the limit, as its status says, and the node recovers by \
         itself"
    )]
    StorageFull,
    /// The payload, or the list of frames, is larger than allowed.
    #[error("{what} is too large: {size}, at most {limit} are allowed")]
    TooLarge {
        /// The quantity that exceeded its limit, for example "payload in bytes".
        what: Cow<'static, str>,
        /// Its size.
        size: usize,
        /// The largest size allowed.
        limit: usize,
    },
    /// The frame is invalid; retrying it unchanged cannot succeed.
    #[error("frame is invalid: {reason}")]
    Invalid {
        /// Why the frame is invalid.
        reason: String,
    },
    /// This node is not the leader, and forwarding is off.
    #[error("this node does not lead and forwarding is off; {}", leader_text(.leader))]
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// The writer's session is not open, has ended, or has settled this frame's serial number,
    /// which means that the writer has confirmed receiving its decision. This attempt had no
    /// effect, but an earlier attempt of the same frame may have been decided and forgotten.
    #[error(
        "the session is not open, or this serial number is already settled; open a new session"
    )]
    SessionEnded,
    /// A remote client could not reach any node.
    #[error("no node could be reached, and nothing was submitted: {problem}")]
    Unreachable {
        /// The result of each attempt, and what to do.
        problem: String,
    },
    /// The node was closed.
    #[error("the node is closed")]
    Closed {
        /// Whether the frame had already been handed to the group.
        submitted: bool,
    },
    /// A fatal fault stopped the node.
    #[error("the node stopped: {cause}")]
    Faulted {
        /// The cause, and how to recover.
        cause: String,
        /// Whether the frame had already been handed to the group.
        submitted: bool,
    },
}

impl ProposeError {
    /// Returns what the error means for the caller.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Closed { submitted: true } | Self::Faulted { submitted: true, .. } => {
                ErrorKind::OutcomeUnknown
            }
            Self::Overloaded { .. } | Self::NotLeader { .. } | Self::Unreachable { .. } => {
                ErrorKind::Unavailable
            }
            Self::StorageFull => ErrorKind::Full,
            Self::TooLarge { .. } => ErrorKind::Invalid,
            Self::Invalid { reason } => ErrorKind::Invalid.unless_denial(reason),
            Self::SessionEnded | Self::Closed { .. } => ErrorKind::Closed,
            Self::Faulted { .. } => ErrorKind::Fault,
        }
    }

    /// Returns whether this call's frame may still be committed. Earlier calls with the same id are
    /// not taken into account.
    pub fn may_commit(&self) -> bool {
        match self {
            Self::Closed { submitted } | Self::Faulted { submitted, .. } => *submitted,
            Self::Overloaded { .. }
            | Self::StorageFull
            | Self::TooLarge { .. }
            | Self::Invalid { .. }
            | Self::NotLeader { .. }
            | Self::Unreachable { .. }
            | Self::SessionEnded => false,
        }
    }
}

into_error!(ProposeError);

impl From<NameError> for ProposeError {
    fn from(error: NameError) -> Self {
        Self::Invalid { reason: error.to_string() }
    }
}

fn leader_text(leader: &Option<NodeId>) -> String {
    leader.map_or_else(
        || "retry once a leader is known".into(),
        |leader| format!("retry at {leader}"),
    )
}

/// Why this node could not serve a read. A read has no effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[non_exhaustive]
pub enum ReadError {
    /// Freshness could not be confirmed in time: no quorum answers, or it answers too slowly.
    #[error(
        "no confirmation from the group within the deadline; check the node's status for the \
         reason, and try again"
    )]
    Timeout,
    /// This node cannot confirm that its state is recent enough.
    #[error(
        "this node cannot confirm that its state is at most {bound:?} old; try again or ask \
         another node"
    )]
    TooStale {
        /// The requested staleness bound.
        bound: Duration,
    },
    /// The node has reached its limit of pending reads.
    #[error("too many {resource}: the limit is {limit}; wait for pending requests and read again")]
    Overloaded {
        /// The exhausted resource.
        resource: Resource,
        /// The limit that was reached.
        limit: u64,
    },
    /// There is no checkpoint to read.
    #[error(
        "this node has no checkpoint yet, or keeps none because its durability is memory; read its \
         current state"
    )]
    NoCheckpoint,
    /// The checkpoint could not be read.
    #[error("the checkpoint could not be read: {problem}")]
    Checkpoint {
        /// The problem, and how to fix it.
        problem: String,
    },
    /// This node has no proof of the batch at this index.
    #[error("no proof of the decision is available: {reason}")]
    NoProof {
        /// Why no proof is available.
        reason: String,
    },
    /// The decision is no longer retained: the session has ended or has settled the serial.
    #[error(
        "the result is no longer stored: the session has ended, or this serial number is settled"
    )]
    Forgotten,
    /// A remote client could not reach any node.
    #[error("no node could be reached: {problem}")]
    Unreachable {
        /// The result of each attempt, and what to do.
        problem: String,
    },
    /// The node was closed.
    #[error("the node is closed")]
    Closed,
    /// A fatal fault stopped the node.
    #[error("the node stopped: {cause}")]
    Faulted {
        /// The cause, and how to recover.
        cause: String,
    },
    /// The node has not joined the group, so it has no state to read at any consistency.
    ///
    /// A client receives this as [`Unreachable`](Self::Unreachable), which every version decodes.
    #[error("{problem}")]
    #[serde(rename = "Unreachable", skip_deserializing)]
    NotJoined {
        /// The node, and the reason from its status.
        problem: String,
    },
    /// The namespace has left a group, and this node has not yet applied its arrival in the next.
    /// Read again after a barrier.
    ///
    /// A client receives this as [`Unreachable`](Self::Unreachable), which every version decodes.
    #[error("{problem}")]
    #[serde(rename = "Unreachable", skip_deserializing)]
    Moving {
        /// The namespace, and the group that this node waits for.
        problem: String,
    },
    /// The driver does not identify its history, or the group is still below protocol version 6.
    #[error(
        "the history has no id; with a built-in driver, it has one once all nodes are upgraded"
    )]
    NoHistoryId,
    /// A client that confirms answers has found too few validators that agree.
    #[error("the validators have not confirmed any answer in time: {problem}")]
    #[serde(rename = "Unreachable", skip_deserializing)]
    Unconfirmed {
        /// Which nodes have answered.
        problem: String,
    },
}

impl ReadError {
    /// Returns what the error means for the caller.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Timeout
            | Self::TooStale { .. }
            | Self::Overloaded { .. }
            | Self::NotJoined { .. }
            | Self::Moving { .. }
            | Self::Unconfirmed { .. } => ErrorKind::Unavailable,
            Self::Unreachable { problem } => ErrorKind::Unavailable.unless_denial(problem),
            Self::NoCheckpoint | Self::NoProof { .. } | Self::NoHistoryId => ErrorKind::Conflict,
            // The forgotten decision may have been a rejection.
            Self::Forgotten => ErrorKind::OutcomeUnknown,
            Self::Closed => ErrorKind::Closed,
            Self::Checkpoint { .. } | Self::Faulted { .. } => ErrorKind::Fault,
        }
    }
}

into_error!(ReadError);

/// Why a membership change or leadership transfer failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[non_exhaustive]
pub enum AdminError {
    /// The driver does not support this operation.
    #[error("driver {driver} supports only one node; switch to a multi-node driver first")]
    Unsupported {
        /// The driver's name.
        driver: String,
    },
    /// The request was refused. Nothing was changed.
    #[error("refused: {reason}")]
    Refused {
        /// Why, and what to do.
        reason: String,
    },
    /// Another node leads and forwarding is off, or no leader was found in time. Nothing was
    /// changed.
    #[error("this node does not lead; {}", leader_text(.leader))]
    NotLeader {
        /// The leader, if known.
        leader: Option<NodeId>,
    },
    /// The deadline passed or the leader changed; the request may still complete. Check the status
    /// or retry: repeating a completed request succeeds.
    #[error("not finished: {reason}; the request may still complete, so check the status or retry")]
    Unfinished {
        /// The progress of the request, or what it is waiting for.
        reason: String,
    },
    /// A remote client could not reach any node. Nothing was changed.
    #[error("no node could be reached: {problem}")]
    Unreachable {
        /// The result of each attempt, and what to do.
        problem: String,
    },
    /// The node was closed.
    #[error("the node is closed")]
    Closed,
    /// A fatal fault stopped the node.
    #[error("the node stopped: {cause}")]
    Faulted {
        /// The cause, and how to recover.
        cause: String,
    },
}

impl AdminError {
    /// Returns what the error means for the caller.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Unsupported { .. } => ErrorKind::Invalid,
            Self::Refused { reason } => ErrorKind::Conflict.unless_denial(reason),
            Self::NotLeader { .. } | Self::Unreachable { .. } => ErrorKind::Unavailable,
            Self::Unfinished { .. } => ErrorKind::OutcomeUnknown,
            Self::Closed => ErrorKind::Closed,
            Self::Faulted { .. } => ErrorKind::Fault,
        }
    }
}

into_error!(AdminError);

/// Why a subscription could not begin.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[non_exhaustive]
pub enum SubscribeError {
    /// Frames after the cursor are no longer in the log. Read the state of `snapshot`, then
    /// subscribe after it.
    ///
    /// With [`Stateless`](crate::Stateless), the program has released these frames. Load the copy
    /// of its data that the program saved before the release, and subscribe from the copy's cursor.
    #[error("frames before {oldest} are no longer in the log; {}", snapshot_text(.snapshot))]
    Compacted {
        /// The oldest frame that can still be read.
        oldest: Position,
        /// The newest checkpoint, which can be read as pinned state; `None` if the node keeps no
        /// checkpoints, or no state.
        snapshot: Option<Position>,
    },
    /// The cursor names a position that the group has not reached.
    #[error(
        "cursor is after {asked}, but the group has only reached {reached}; is it from another \
         cluster, or was the data put back from a copy?"
    )]
    Ahead {
        /// The cursor's position.
        asked: Position,
        /// The group's position.
        reached: Position,
    },
    /// The node has reached its limit of subscriptions.
    #[error("too many {resource}: the limit is {limit}; end another one first")]
    Overloaded {
        /// The exhausted resource.
        resource: Resource,
        /// The limit that was reached.
        limit: u64,
    },
    /// A remote client could not reach any node, or a node that lags could not catch up.
    #[error("no node could be reached: {problem}")]
    Unreachable {
        /// The result of each attempt, and what to do.
        problem: String,
    },
    /// The node was closed.
    #[error("the node is closed")]
    Closed,
    /// A fatal fault stopped the node.
    #[error("the node stopped: {cause}")]
    Faulted {
        /// The cause, and how to recover.
        cause: String,
    },
    /// The scope or the cursor names a group that the node lacks.
    #[error("the node has no group {group}; its groups are numbered below {groups}")]
    NoSuchGroup {
        /// The group that was named.
        group: GroupId,
        /// The number of the node's groups.
        groups: u32,
    },
}

impl SubscribeError {
    /// Returns what the error means for the caller.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Compacted { .. } => ErrorKind::Conflict,
            Self::Ahead { .. } | Self::NoSuchGroup { .. } => ErrorKind::Invalid,
            Self::Overloaded { .. } => ErrorKind::Unavailable,
            Self::Unreachable { problem } => ErrorKind::Unavailable.unless_denial(problem),
            Self::Closed => ErrorKind::Closed,
            Self::Faulted { .. } => ErrorKind::Fault,
        }
    }
}

into_error!(SubscribeError);

/// Converts a failure to read the node's current position.
impl From<ReadError> for SubscribeError {
    fn from(error: ReadError) -> Self {
        match error {
            ReadError::Closed => Self::Closed,
            ReadError::Faulted { cause } => Self::Faulted { cause },
            ReadError::Overloaded { resource, limit } => Self::Overloaded { resource, limit },
            error => Self::Unreachable { problem: error.to_string() },
        }
    }
}

fn snapshot_text(snapshot: &Option<Position>) -> String {
    snapshot.map_or_else(
        || {
            "no checkpoint replaces them, so load a copy of the handler's store that is not behind \
             the last release, nor ahead of a restored backup; if nothing was released, start with \
             an empty store; or rebuild the store from the node's keys, if it has any"
                .into()
        },
        |snapshot| format!("read the state pinned at {snapshot} and subscribe after it"),
    )
}

/// A handler's own failure, which ends its subscription.
#[derive(Debug, thiserror::Error)]
#[error("handler failed: {0}")]
pub struct HandlerError(#[source] Box<dyn std::error::Error + Send + Sync>);

impl HandlerError {
    /// Wraps `cause`.
    pub fn new(cause: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Self {
        Self(cause.into())
    }
}

into_error!(HandlerError, Fault);

/// Why a node could not be opened. Nothing was changed on disk unless the message says so.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum OpenError {
    /// The configuration is invalid.
    #[error("configuration: {problem}")]
    Config {
        /// The problem, its location, and the expected value.
        problem: String,
    },
    /// The data directory cannot be used as it is.
    #[error("data directory {directory}: {problem}")]
    Directory {
        /// The path of the directory.
        directory: String,
        /// The problem, and how to fix it.
        problem: String,
    },
    /// The stored log or checkpoint is corrupt.
    #[error("stored data is corrupt: {problem}")]
    Corrupt {
        /// The corruption, its location, and what to do.
        problem: String,
    },
    /// The stored data passes its checksums, but this program does not reproduce its history.
    #[error("this program cannot replay the data, although its checksums are right: {problem}")]
    Replay {
        /// Where the replay stopped, the likely cause, and what to do.
        problem: String,
    },
    /// The state machine could not be restored from its checkpoint.
    #[error(transparent)]
    Restore(#[from] RestoreError),
    /// The driver refused to start.
    #[error("driver {driver}: {problem}")]
    Driver {
        /// The driver's name.
        driver: String,
        /// The problem, and how to fix it.
        problem: String,
    },
    /// The driver needs a tokio runtime, and the calling thread has none.
    #[error(
        "no tokio runtime is running; open the node inside one, for example in `#[tokio::main]`"
    )]
    NoRuntime,
}

impl OpenError {
    /// Returns what the error means for the caller.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Config { .. } | Self::Driver { .. } | Self::NoRuntime => ErrorKind::Invalid,
            Self::Directory { .. }
            | Self::Corrupt { .. }
            | Self::Replay { .. }
            | Self::Restore(_) => ErrorKind::Fault,
        }
    }
}

into_error!(OpenError);

/// Why a state machine could not restore a checkpoint.
#[derive(Debug, thiserror::Error)]
#[error("checkpoint cannot be restored: {problem}")]
pub struct RestoreError {
    /// The problem with the checkpoint.
    pub problem: String,
}

impl RestoreError {
    /// Creates an error with this message.
    pub fn new(problem: impl Into<String>) -> Self {
        Self { problem: problem.into() }
    }
}

into_error!(RestoreError, Fault);

/// An error reported while closing. The node is closed regardless.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum CloseError {
    /// A fatal fault had stopped the node before it was closed.
    #[error("the node had stopped before it was closed: {cause}")]
    Faulted {
        /// The cause, and how to recover.
        cause: String,
    },
    /// A single node with types or a database could not make its last checkpoint.
    #[error(
        "the node has closed without its last checkpoint: {reason}; nothing is lost, but the next \
         start applies commands again, so start and close this program before you deploy a code \
         change"
    )]
    NoCheckpoint {
        /// Why the checkpoint has failed.
        reason: String,
    },
}

into_error!(CloseError, Fault);
