//! Requests that an engine returns to the host.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;
use quorate_replicator::{AdminError, LogTime, Member, NodeId};

use crate::input::{ReadId, TimerId};
use crate::message::Message;
use crate::{Entry, Index, Record, Seq, Tag};

/// The output of one turn. The host drains it after [`Engine::settle`](crate::Engine::settle).
#[derive(Debug, Default)]
pub struct Output {
    /// Log writes, in order.
    pub writes: Vec<LogWrite>,
    /// Messages to other members.
    pub sends: Vec<Outgoing>,
    /// Deliveries to the state machine, in order.
    pub deliveries: Vec<Delivery>,
    /// Timers to set (replacing one of the same id) or to cancel. None survives a restart.
    pub timers: Vec<(TimerId, Option<Duration>)>,
    /// Candidates to check: a ticket, and the entry.
    pub checks: Vec<(u64, Entry)>,
    /// The current log time according to a set of members that includes at least one honest member.
    /// The host sets its clock to this before it runs any checks.
    pub clock: Option<LogTime>,
    /// Log ranges to read: a ticket, the indexes, and an approximate byte limit.
    pub fetches: Vec<(u64, Range<Index>, usize)>,
    /// Answers to [`Input::Read`](crate::Input::Read).
    pub reads: Vec<(ReadId, ReadAnswer)>,
    /// Checkpoints to stream: the receiver, the exact checkpoint index, and engine metadata for the
    /// receiver. Each stays pinned until [`Input::SnapshotSent`](crate::Input::SnapshotSent).
    pub snapshots: Vec<(NodeId, Index, Bytes)>,
    /// Requests the seal of the newest checkpoint, at this index. The host replies with
    /// [`Input::Sealed`](crate::Input::Sealed).
    ///
    /// If this is the last applied index, the host first creates a checkpoint there. Sealing reads
    /// the entire state, so request a seal only when a node will compare it.
    pub seal: Option<Index>,
    /// Proposals that the engine no longer drives but that may still be decided, in proposal order.
    pub released: Vec<Placed>,
    /// Replies to [`Input::Admin`](crate::Input::Admin): the ticket and the result.
    pub admin: Vec<(u64, Result<(), AdminError>)>,
    /// Why admin requests are still pending, for their timeout errors: the ticket and the reason.
    pub delays: Vec<(u64, String)>,
    /// Member lists, each with the index at which it takes effect.
    pub members: Vec<(Index, Vec<Member>)>,
    /// Evidence of other members' misbehaviour, for the host to log. The engine persists it itself,
    /// and reports it in the [note](quorate_replicator::PeerStatus::note) on the member.
    pub evidence: Vec<Bytes>,
    /// A fatal fault. The engine stops permanently, and the host ignores any later output.
    pub fault: Option<String>,
    /// Whether the cause of `fault` is that this node's history differs from the group's.
    pub has_diverged: bool,
    /// Whether the cause of `fault` is that the disk has lost what this node has acknowledged. The
    /// host then stops all groups, and never starts on this data again.
    pub has_lost_entries: bool,
    /// Sequence number of the last write across all turns, assigned by [`Output::write`].
    last_seq: Seq,
}

impl Output {
    /// Adds a write and returns its sequence number.
    ///
    /// With `flush`, the write must become durable soon. Otherwise it may wait for the next write
    /// that requests a flush.
    #[inline]
    pub fn write(&mut self, flush: bool, record: Record) -> Seq {
        self.last_seq += 1;
        self.writes.push(LogWrite { seq: self.last_seq, flush, record });
        self.last_seq
    }

    /// Returns whether the output holds no request.
    #[inline]
    pub fn is_empty(&self) -> bool {
        // Names every field, so that a new one cannot be forgotten.
        let Self {
            writes,
            sends,
            deliveries,
            timers,
            checks,
            clock,
            fetches,
            reads,
            snapshots,
            seal,
            released,
            admin,
            delays,
            members,
            evidence,
            fault,
            has_diverged: _,
            has_lost_entries: _,
            last_seq: _,
        } = self;
        writes.is_empty()
            && sends.is_empty()
            && deliveries.is_empty()
            && timers.is_empty()
            && checks.is_empty()
            && clock.is_none()
            && fetches.is_empty()
            && reads.is_empty()
            && snapshots.is_empty()
            && seal.is_none()
            && released.is_empty()
            && admin.is_empty()
            && delays.is_empty()
            && members.is_empty()
            && evidence.is_empty()
            && fault.is_none()
    }

    /// Releases the memory left over from a large turn. The host calls this on a drained output.
    pub fn shrink(&mut self) {
        *self = Self { last_seq: self.last_seq, ..Self::default() };
    }

    /// Returns the sequence number of the last write across all turns, or 0 if there is none.
    #[inline]
    pub fn last_seq(&self) -> Seq {
        self.last_seq
    }
}

/// A numbered log write.
#[derive(Clone, Debug)]
pub struct LogWrite {
    /// The sequence number.
    pub seq: Seq,
    /// Whether the write must become durable soon.
    pub flush: bool,
    /// The record to write.
    pub record: Record,
}

/// A message to other members.
#[derive(Clone, Debug)]
pub struct Outgoing {
    /// The recipients, which share the message's bytes.
    pub to: Vec<NodeId>,
    /// The write that must be durable before the message is sent, or 0 to send immediately.
    pub after: Seq,
    /// Whether the message is small and urgent. Urgent messages use the control channel.
    pub urgent: bool,
    /// The message to send.
    pub message: Message,
}

/// A delivery to the state machine, with the write that it depends on.
#[derive(Clone, Debug)]
pub struct Delivery {
    /// The write that must be durable before the delivery, or 0 to deliver immediately.
    pub after: Seq,
    /// The batch or snapshot to deliver.
    pub what: Deliver,
}

/// The content of a delivery.
#[derive(Clone, Debug)]
pub enum Deliver {
    /// A decided batch.
    Batch {
        /// The entry.
        entry: Entry,
        /// Engine metadata to store in a checkpoint at this index.
        mark: Bytes,
        /// Proof that the batch was decided, as in [`Record::Decide`]. Empty if the engine trusts
        /// its peers.
        proof: Bytes,
    },
    /// Replaces the state with a staged snapshot.
    Install {
        /// The last index in the snapshot.
        index: Index,
        /// The engine's mark in the snapshot.
        mark: Bytes,
    },
}

/// The answer to a read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReadAnswer {
    /// Read when this index is applied.
    At(Index),
    /// No read index is available yet: retry later.
    Retry,
}

/// The log position that a proposed batch will have if it is decided.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Placed {
    /// The log index.
    pub index: Index,
    /// Identifies the batch among the candidates for that index.
    pub tag: Tag,
}
