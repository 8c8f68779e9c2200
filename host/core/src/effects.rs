//! Actions that a host core requests from its shell.
//!
//! The *core* is the replica of one group, and does no I/O. The *shell* has the threads, files and
//! sockets. In each *turn*, the core handles its inputs and lists these actions. The *engine* is
//! the consensus protocol inside the core.

use std::ops::Range;

use bytes::Bytes;
use quorate_driver_api::LogWrite;
use quorate_replicator::{Event, NodeId};
use quorate_storage::{CheckpointStore, Index};

use crate::calls::responders::{Answer, Responders};
use crate::checkpoints::checkpoint_job::CheckpointJob;
use crate::integrity::Note;
use crate::job::MachineJob;
use crate::kept::reader::{KeptRead, KeptReadError, read_kept};
use crate::peers::peer_set::MemberList;
use crate::peers::sent::Sent;
use crate::subscriptions::output::{Chunk, SubscriptionEndReason, SubscriptionId};

/// The I/O that a replica asks for. The replica (the *core*) does no I/O itself. The *shell* calls
/// it once per *turn* of the event loop, and then performs these actions.
///
/// The shell must execute and clear all of them before the next turn, preserving the order within
/// each list.
#[derive(Debug)]
pub struct Effects<C: Responders> {
    /// The group's record of panics and state differences, if it has changed. Store it before any
    /// other effect of the turn.
    pub note: Option<Box<Note>>,
    /// Log writes. Report their completion with `HostCore::durable`.
    pub writes: Vec<LogWrite>,
    /// Packets to send now. The shell need not retransmit lost packets.
    pub sends: Vec<Sent>,
    /// Answers to pending calls.
    pub answers: Vec<Answer<C>>,
    /// Chunks for subscribers. Acknowledge each chunk that has frames with `HostCore::handled`.
    pub chunks: Vec<Chunk>,
    /// Subscriptions that have ended, each with the reason to report.
    pub over: Vec<(SubscriptionId, SubscriptionEndReason)>,
    /// Log reads. Report their results with `HostCore::fetched`.
    pub fetches: Vec<Fetch>,
    /// A checkpoint to store. The core requests no other until `HostCore::checkpointed` is called.
    pub checkpoint: Option<CheckpointJob>,
    /// Requests the seal (content hash) of the newest checkpoint, at this index. Report it with
    /// `Input::Sealed` before storing another checkpoint.
    pub seal: Option<Index>,
    /// Stored checkpoints to stream: the receiver, the index, and engine metadata for the receiver.
    pub snapshots: Vec<(NodeId, Index, Bytes)>,
    /// The index of a received snapshot to install. Report completion with `HostCore::installed`.
    pub install: Option<Index>,
    /// The index of a received snapshot to delete, because the engine did not accept it.
    pub discard: Option<Index>,
    /// A changed member list, to pass to the transport.
    pub members: Option<MemberList>,
    /// Evidence of other members' misbehaviour, to be stored.
    pub evidence: Vec<Bytes>,
    /// Events to publish.
    pub events: Vec<Event>,
    /// Work of the state machine that may block, to run on another thread. Report its result with
    /// `HostCore::job_finished`.
    pub job: Option<MachineJob>,
    /// Whether to check if the operator has approved skipping a command that panics. Report the
    /// result with `HostCore::set_approval`.
    pub reads_approval: bool,
    /// Whether the shell must call `HostCore::rewind`, which rebuilds the state from disk after a
    /// command has panicked. If the shell has saved the key-value pairs of a rejected checkpoint
    /// for the next one, it must drop them too.
    pub rewinds: bool,
}

impl<C: Responders> Default for Effects<C> {
    fn default() -> Self {
        Self {
            note: None,
            writes: Vec::new(),
            sends: Vec::new(),
            answers: Vec::new(),
            chunks: Vec::new(),
            over: Vec::new(),
            fetches: Vec::new(),
            checkpoint: None,
            seal: None,
            snapshots: Vec::new(),
            install: None,
            discard: None,
            members: None,
            evidence: Vec::new(),
            events: Vec::new(),
            job: None,
            reads_approval: false,
            rewinds: false,
        }
    }
}

/// A request to read the log, or the frames in the checkpoint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fetch {
    /// The consumer of the entries.
    pub reader: FetchFor,
    /// The indexes to read.
    pub range: Range<Index>,
    /// Stop after about this many bytes.
    pub bytes_max: usize,
}

impl Fetch {
    /// Serves a [`FetchFor::Kept`] fetch: reads frames that the checkpoint keeps for subscribers.
    /// `slot`, from that variant, is the number of the last frame of the first batch that the
    /// subscriber already has.
    ///
    /// The checkpoint is pinned only during this call, so a stalled subscriber cannot keep an old
    /// checkpoint from being freed.
    pub fn read_kept(&self, store: &CheckpointStore, slot: u32) -> Fetched {
        Fetched::Kept(read_kept(store, (self.range.start, slot), self.bytes_max))
    }
}

/// The consumer of a log read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FetchFor {
    /// The engine, with the number by which it recognises the answer.
    Engine(u64),
    /// A subscriber that lags behind the batches cached in memory.
    Subscription(SubscriptionId),
    /// A subscriber whose next frames are trimmed from the log, but may be in the checkpoint. The
    /// number is the slot (position within the batch) of the last frame that it has received of the
    /// first batch in the range. Answer with [`Fetch::read_kept`].
    Kept(SubscriptionId, u32),
}

/// The result of a read.
#[derive(Debug)]
pub enum Fetched {
    /// One or more entries with their proofs, in order from the start of the range.
    Entries(Vec<(quorate_storage::Entry, Bytes)>),
    /// The start of the range was trimmed. Carries the first index of the log.
    Trimmed(Index),
    /// The result of [`Fetch::read_kept`].
    Kept(Result<KeptRead, KeptReadError>),
}
