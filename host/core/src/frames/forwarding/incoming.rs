//! The streams of forwards that other nodes send to this one.

use std::collections::HashMap;

use quorate_replicator::{NodeId, SessionId};

use crate::frames::pool::CallId;

/// Incoming streams of forwards from other nodes.
#[derive(Debug, Default)]
pub(super) struct Incoming {
    /// The open stream of each node, bounded by the cluster size.
    streams: HashMap<NodeId, Open>,
}

#[derive(Clone, Copy, Debug)]
struct Open {
    stream: u64,
    /// The next expected position.
    next: u64,
    last: Option<Last>,
}

/// The last frame received on a stream.
#[derive(Clone, Copy, Debug)]
pub(super) struct Last {
    pub(super) session: SessionId,
    /// The local call that holds the frame.
    pub(super) call: CallId,
}

impl Incoming {
    /// Returns whether forward `number` is the next in its stream. Number 0 starts a new stream.
    pub(super) fn is_next(&self, from: NodeId, stream: u64, number: u64) -> bool {
        let is_open = |open: &Open| (open.stream, open.next) == (stream, number);
        number == 0 || self.streams.get(&from).is_some_and(is_open)
    }

    /// Returns the call that holds the immediately preceding frame of the stream, if that frame
    /// belongs to session `first`.
    pub(super) fn before(&self, from: NodeId, number: u64, first: SessionId) -> Option<CallId> {
        let last = self.streams.get(&from).filter(|_| number > 0)?.last?;
        (last.session == first).then_some(last.call)
    }

    /// Records that a forward was accepted.
    pub(super) fn taken(&mut self, from: NodeId, stream: u64, number: u64, last: Option<Last>) {
        // A probe does not separate the parts of a call.
        let last = last.or_else(|| self.streams.get(&from).filter(|_| number > 0)?.last);
        self.streams.insert(from, Open { stream, next: number.saturating_add(1), last });
    }

    /// Closes the stream after a refusal, so that its later forwards are refused too.
    pub(super) fn refused(&mut self, from: NodeId) {
        self.streams.remove(&from);
    }
}
