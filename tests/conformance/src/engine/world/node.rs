//! What the suite tracks for each node, and pending requests and events.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use quorate_driver_api::{Checkpointed, Message, Now, ReadId, TimerId};
use quorate_storage::{Body, Entry, Index, Seq, Tag};

/// The state of a node's shell. A crash resets all but the first three fields.
#[derive(Default)]
pub(super) struct Shell {
    /// Set if the node lost its disk as a member and may refuse to serve. Holds the fault message
    /// once the node has refused.
    pub(super) lost: Option<String>,
    pub(super) generation: u32,
    pub(super) disk_stalled: bool,
    pub(super) syncing: bool,
    pub(super) applying: bool,
    /// Whether the node waits for a snapshot, because it has no state.
    pub(super) is_state_lost: bool,
    /// Proposals that are placed but not settled.
    pub(super) placed: BTreeMap<(Index, Tag), Payload>,
    /// All proposals placed since the node started.
    pub(super) ever_placed: BTreeSet<(Index, Tag)>,
    pub(super) decided: Index,
}

impl Shell {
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
