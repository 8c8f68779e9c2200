//! The calls that wait for an answer from a node.

use std::time::Duration;

use quorate_replicator::{Frame, FrameId, Position};

/// The caller waiting for the answer to a proposal.
#[derive(Debug)]
pub(super) enum Caller {
    /// A client, with the ids of its frames.
    Client(usize, Vec<FrameId>),
    /// The client has given up. The answer must still be correct.
    Abandoned(Vec<FrameId>),
    /// No caller: the proposal is a late duplicate of answered frames.
    Duplicate(Vec<FrameId>),
    /// A caller that reused the id of another frame.
    Impostor(FrameId),
    /// The probe that tests whether this machine can commit.
    Probe(usize),
}

/// A read in flight, with the lowest position that it may return.
#[derive(Debug)]
pub(super) struct Read {
    pub(super) floor: Option<Position>,
    /// The key and start time of a linearizable read. Later reads must not see an older state.
    pub(super) register: Option<(u32, Duration)>,
}

/// A pending query for the decision on a frame.
#[derive(Debug)]
pub(super) struct DecisionQuery {
    pub(super) client: usize,
    pub(super) id: FrameId,
    /// Whether the frame was acknowledged before the query started.
    pub(super) acknowledged: bool,
}

/// A write that shows that a machine can commit.
#[derive(Debug)]
pub(super) struct Probe {
    pub(super) frame: Frame,
    pub(super) in_flight: bool,
    pub(super) done: bool,
}
