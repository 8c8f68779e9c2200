//! Actions that a host core requests from its shell.

use std::ops::Range;

use bytes::Bytes;
use quorate_driver_api::{LogWrite, StateHash};
use quorate_replicator::application::Review;
use quorate_replicator::own_disk::Export;
use quorate_replicator::{CheckpointPairs, Event, NodeId, Pair};
use quorate_storage::{CheckpointMeta, CheckpointWrite, Index};

use crate::calls::responders::{Answer, Responders};
use crate::integrity::Note;
use crate::job::MachineJob;
use crate::peers::peer_set::MemberList;
use crate::peers::wire::Packet;
use crate::subscriptions::output::{Chunk, SubscriptionEndReason, SubscriptionId};

/// Actions that a host core requests from its shell.
///
/// The shell must execute and clear all of them before the next turn, preserving the order within
/// each list.
#[derive(Debug)]
pub struct Effects<C: Responders> {
    /// A changed note. Store it before any other effect of the turn.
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
    /// A staged snapshot to install. Report its completion with `HostCore::installed`.
    pub install: Option<Index>,
    /// A staged snapshot to delete, because the engine did not accept it.
    pub discard: Option<Index>,
    /// A changed member list, to pass to the transport.
    pub members: Option<MemberList>,
    /// Evidence of other members' misbehaviour, to be stored.
    pub evidence: Vec<Bytes>,
    /// Events to publish.
    pub events: Vec<Event>,
    /// A job to run. Report its result with `HostCore::job_finished`.
    pub job: Option<MachineJob>,
    /// Whether to check if the operator has approved skipping a step. Report the result with
    /// `HostCore::set_approval`.
    pub reads_approval: bool,
    /// Whether to call `HostCore::rewind`, and to drop the pairs of a rejected checkpoint.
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

/// An outgoing packet. All recipients get the same bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sent {
    /// The recipients.
    pub to: Vec<NodeId>,
    /// Whether the packet is small and urgent.
    pub urgent: bool,
    /// The packet.
    pub packet: Packet,
}

impl Sent {
    /// Addresses a packet that is not urgent to one node.
    pub(crate) fn to_one(to: NodeId, packet: Packet) -> Self {
        Self { to: vec![to], urgent: false, packet }
    }
}

/// A request to read the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fetch {
    /// The consumer of the entries.
    pub reader: FetchFor,
    /// The indexes to read.
    pub range: Range<Index>,
    /// Stop after about this many bytes.
    pub bytes_max: usize,
}

/// The consumer of a log read.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FetchFor {
    /// The engine, with its ticket.
    Engine(u64),
    /// A subscriber that lags behind the batches cached in memory.
    Subscription(SubscriptionId),
}

/// The result of a log read.
#[derive(Debug)]
pub enum Fetched {
    /// One or more entries with their proofs, in order from the start of the range.
    Entries(Vec<(quorate_storage::Entry, Bytes)>),
    /// The start of the range was trimmed. Carries the first index of the log.
    Trimmed(Index),
}

/// A checkpoint to be stored in one transaction.
pub struct CheckpointJob {
    /// The last index in the checkpoint.
    pub index: Index,
    /// The engine's mark that was delivered with that index.
    pub mark: Bytes,
    /// Hash of the history up to `index`.
    pub state: StateHash,
    /// The host's replicated metadata, such as epoch and log time.
    pub words: Vec<u8>,
    /// The host's node-local metadata.
    pub own: Vec<u8>,
    /// The state machine's changes since the last checkpoint.
    pub machine: CheckpointPairs,
    /// The session table's changes since the last checkpoint.
    pub host: CheckpointPairs,
    /// The export of a database that belongs to this checkpoint.
    pub export: Option<Export>,
    /// Check this after reading the pairs. If it has failed, keep the pairs for the next
    /// checkpoint, and call `HostCore::checkpoint_rejected`.
    pub review: Option<Review>,
}

impl CheckpointJob {
    /// Converts the job into a write for a checkpoint store. `log_watermark` is the number of a
    /// log block that is known to be durable.
    ///
    /// This reads all pairs, so do not call it on the thread that applies batches.
    pub fn into_write(self, log_watermark: u64) -> CheckpointWrite {
        let changes =
            |pairs: CheckpointPairs| pairs.map(|Pair { key, value }| (key, value)).collect();
        CheckpointWrite {
            meta: CheckpointMeta {
                index: self.index,
                position: self.words.into(),
                own: self.own.into(),
                mark: self.mark,
                state: self.state,
                log_watermark,
            },
            machine_pairs: changes(self.machine),
            host_pairs: changes(self.host),
        }
    }
}

impl std::fmt::Debug for CheckpointJob {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CheckpointJob").field("index", &self.index).finish_non_exhaustive()
    }
}
