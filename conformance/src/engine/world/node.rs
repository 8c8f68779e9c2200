//! The state of a node, and pending requests and events.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use quorate_engine::engine::{
    Checkpointed, Delivery, Engine, Message, Now, Outgoing, Output, ReadId, StateHash, TimerId,
};
use quorate_replicator::NodeId;
use quorate_storage::{Body, Entry, Index, Seq, Tag};

use crate::engine::log_model::LogModel;

/// A node. Everything except `running` survives a crash.
pub(super) struct Node {
    pub(super) id: NodeId,
    pub(super) incarnation: [u8; 16],
    /// Set if the node lost its disk as a member and may refuse to serve. Holds the fault message
    /// once the node has refused.
    pub(super) lost: Option<String>,
    pub(super) log: LogModel,
    pub(super) checkpoints: BTreeMap<Index, Checkpointed>,
    pub(super) staged: BTreeMap<Index, Checkpointed>,
    pub(super) generation: u32,
    pub(super) disk_stalled: bool,
    pub(super) running: Option<Running>,
}

/// The volatile state of an engine and its shell.
pub(super) struct Running {
    pub(super) engine: Box<dyn Engine>,
    pub(super) out: Output,
    pub(super) written: Seq,
    pub(super) durable: Seq,
    pub(super) syncing: bool,
    pub(super) sends: Vec<Outgoing>,
    pub(super) deliveries: VecDeque<Delivery>,
    /// The index of the newest delivery that the engine has emitted.
    pub(super) last_emitted: Index,
    pub(super) applied: Index,
    pub(super) applying: bool,
    pub(super) mark: Bytes,
    pub(super) history: StateHash,
    pub(super) timers: BTreeMap<TimerId, Now>,
    pub(super) checks: Vec<(u64, Entry)>,
    /// Proposals that are placed but not settled.
    pub(super) placed: BTreeMap<(Index, Tag), Payload>,
    /// All proposals placed since the node started.
    pub(super) ever_placed: BTreeSet<(Index, Tag)>,
    pub(super) trim_below: Index,
    pub(super) decided: Index,
}

impl Running {
    /// Removes and returns the proposals at or below `index`, whose outcome is now known.
    pub(super) fn settle_up_to(&mut self, index: Index) -> impl Iterator<Item = Payload> + use<> {
        let above = self.placed.split_off(&(index + 1, Tag::ZERO));
        std::mem::replace(&mut self.placed, above).into_values()
    }
}

/// The index of an [`Offered`] batch, in the order of the offers.
pub(super) type Payload = usize;

/// A batch that a case has offered.
pub(super) struct Offered {
    pub(super) home: usize,
    pub(super) body: Body,
    pub(super) idle_since: Option<Now>,
    pub(super) done: bool,
}

/// A linearizable read.
pub(super) struct Read {
    pub(super) node: usize,
    pub(super) generation: u32,
    pub(super) asked: Option<(ReadId, Now)>,
    /// The highest index that any node had delivered when the read started.
    pub(super) floor: Index,
    pub(super) stage: Reading,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reading {
    Asked,
    Waits(Index),
    Through(Payload),
    Over,
}

pub(super) enum Event {
    Message {
        from: usize,
        to: usize,
        message: Message,
    },
    Synced {
        node: usize,
        generation: u32,
        seq: Seq,
    },
    Apply {
        node: usize,
        generation: u32,
    },
    Check {
        node: usize,
        generation: u32,
    },
    Timer {
        node: usize,
        generation: u32,
        id: TimerId,
    },
    Fetched {
        node: usize,
        generation: u32,
        ticket: u64,
        entries: Vec<(Entry, Bytes)>,
    },
    Seal {
        node: usize,
        generation: u32,
        index: Index,
    },
    Snapshot {
        from: usize,
        generation: u32,
        to: usize,
        checkpoint: Checkpointed,
        head: Bytes,
    },
    /// `node` checks whether `at` is running.
    PollPeer {
        node: usize,
        at: usize,
    },
    Tick,
}
