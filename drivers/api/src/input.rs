//! Events that the host passes to an engine.

use std::time::Duration;

use bytes::Bytes;
use quorate_replicator::{LogTime, MemberChange, NodeId};
use serde::{Deserialize, Serialize};

use crate::batch::StateHash;
use crate::message::Message;
use crate::{Entry, Index, Seal, Seq};

/// An event that the host passes to an engine.
#[derive(Clone, Debug)]
pub enum Input {
    /// A message from another member. The host has checked its size and may have
    /// [inspected](crate::Inspector) it.
    Message {
        /// The authenticated sender.
        from: NodeId,
        /// The message.
        message: Message,
    },
    /// Every write up to this one is on stable storage.
    Durable(Seq),
    /// A timer expired.
    Timer(TimerId),
    /// The batch or install at `index` is applied.
    Applied {
        /// The applied index.
        index: Index,
        /// Hash of the history up to `index`, equal on all nodes.
        state: StateHash,
    },
    /// Work is stalled, so the engine should wake up, suspect the proposer or escalate.
    ///
    /// The host sends this when local frames stay unplaced, forwarded frames stay undecided, the
    /// leader does not answer an admin request, or a state machine deadline is long overdue.
    Waiting,
    /// The current log time according to the local clock.
    ///
    /// Sent as the first input, and whenever a decided batch shows that the clock was behind. Only
    /// engines with an agreed [maximum drift](crate::Engine::log_time_drift_max) receive it.
    Clock(LogTime),
    /// The answer to [`Output::checks`](crate::Output::checks).
    Checked {
        /// The ticket of the check.
        ticket: u64,
        /// The host's verdict on the candidate.
        verdict: Verdict,
    },
    /// The answer to [`Output::fetches`](crate::Output::fetches).
    Fetched {
        /// The ticket of the fetch.
        ticket: u64,
        /// Entries in order with their proofs; empty if they are trimmed away.
        entries: Vec<(Entry, Bytes)>,
    },
    /// Requests an index for a linearizable read. The engine replies in
    /// [`Output::reads`](crate::Output::reads).
    Read(ReadId),
    /// A checkpoint is durable.
    Checkpointed {
        /// The last index in the checkpoint.
        index: Index,
        /// The mark that was delivered with that index.
        mark: Bytes,
        /// Hash of the history up to `index`.
        state: StateHash,
        /// This node no longer needs the entries below this index, so the engine may trim them.
        trim_below: Index,
    },
    /// A received snapshot is durable but not yet installed.
    SnapshotStaged {
        /// The sender.
        from: NodeId,
        /// The last index in the snapshot.
        index: Index,
        /// The engine's mark in the snapshot.
        mark: Bytes,
        /// Hash of the snapshot as stored locally, excluding the mark. Only an engine that
        /// [compares snapshots](crate::Engine::compares_snapshots) can rely on getting it.
        seal: Option<Seal>,
        /// Metadata from the sender's engine.
        head: Bytes,
    },
    /// The answer to [`Output::seal`](crate::Output::seal).
    Sealed {
        /// The index of the checkpoint.
        index: Index,
        /// The seal, or `None` if the checkpoint is no longer the newest or was never created.
        seal: Option<Seal>,
    },
    /// A snapshot transfer requested by the engine has completed or failed.
    SnapshotSent {
        /// The receiver.
        to: NodeId,
        /// Whether the receiver has the complete snapshot.
        arrived: bool,
    },
    /// An admin request. The engine replies exactly once in
    /// [`Output::admin`](crate::Output::admin).
    Admin {
        /// Identifies the request.
        ticket: u64,
        /// The requested operation.
        admin: Admin,
    },
    /// The liveness of a member's process changed. Liveness is independent of group activity.
    Peer {
        /// The member.
        node: NodeId,
        /// Whether this node has recently heard from the member.
        alive: bool,
    },
}

/// The host's verdict on a candidate batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Every node accepts the candidate as the next batch.
    Valid,
    /// The candidate is valid, but its log time lags the local clock by more than twice the allowed
    /// drift. Its proposer is late or is holding log time back.
    Behind,
    /// The candidate is too early: its log time is too far ahead of the local clock, or its
    /// protocol version is not known to be supported by all members. A candidate whose date does
    /// not match the wall clock waits in the same way. Check it again after this duration. The
    /// candidate is valid if a quorum has voted for it.
    Ahead(Duration),
    /// No node accepts the candidate as the next batch.
    Invalid,
}

/// An admin request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Admin {
    /// Make the given node the proposer.
    Transfer(NodeId),
    /// Stop proposing, so that another node can take over.
    StepDown,
    /// Try to become the proposer immediately.
    Campaign,
    /// Change the membership.
    Change(MemberChange),
}

/// Identifies an engine timer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TimerId(pub u64);

/// Identifies a read index request.
///
/// The ids of a group count up from a random 62-bit number at each start of a node, so an id is not
/// reused after a restart. The host ignores an answer with an id that it does not wait for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ReadId(pub u64);
