//! A read that waits for its barrier, and its possible results.

use std::time::Duration;

use quorate_driver_api::Now;
use quorate_replicator::{Decision, FrameId, ReadError};

use crate::calls::completion::{Completion, ResponderId};
use crate::state::GroupState;
use crate::state::sessions::Lookup;

/// A read that waits for its barrier.
#[derive(Debug)]
pub(crate) struct Waiting {
    pub(crate) responder: ResponderId,
    pub(crate) deadline: Now,
    pub(crate) kind: ReadKind,
}

#[derive(Debug)]
pub(crate) enum ReadKind {
    /// A barrier. The maximum staleness of a bounded read is kept for its error.
    Barrier { bound: Option<Duration> },
    /// A query of the decision on a frame.
    Decision(FrameId),
}

impl Waiting {
    /// Answers the read from a state that has passed its barrier.
    pub(super) fn serve(self, state: &GroupState) -> Completion {
        match self.kind {
            ReadKind::Barrier { .. } => Completion::Read(self.responder, Ok(state.position())),
            ReadKind::Decision(id) => {
                let decision = match state.lookup(id) {
                    Lookup::Decided(decision) => Ok(decision),
                    Lookup::Undecided => Ok(Decision::Undecided),
                    Lookup::Ended => Err(ReadError::Forgotten),
                };
                Completion::Decision(self.responder, decision)
            }
        }
    }

    /// Fails a read that was not confirmed in time.
    pub(super) fn time_out(self) -> Completion {
        match self.kind {
            ReadKind::Barrier { bound: Some(bound) } => self.fail(ReadError::TooStale { bound }),
            _ => self.fail(ReadError::Timeout),
        }
    }

    pub(super) const fn fail(self, error: ReadError) -> Completion {
        match self.kind {
            ReadKind::Barrier { .. } => Completion::Read(self.responder, Err(error)),
            ReadKind::Decision(_) => Completion::Decision(self.responder, Err(error)),
        }
    }
}

/// Reads that share one answer of the engine.
#[derive(Debug)]
pub(super) struct ReadGroup {
    /// When the answered request was issued.
    pub(super) asked_at: Now,
    pub(super) waiting: Vec<Waiting>,
}

impl ReadGroup {
    pub(super) fn needs_sessions(&self) -> bool {
        self.waiting.iter().any(|read| matches!(read.kind, ReadKind::Decision(_)))
    }
}
