//! The per-frame results of applying a batch.

use quorate_replicator::{Position, Rejection, Resource};

/// The result of applying one frame. It depends only on the log and the session table, so it is
/// equal on all nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum FrameOutcome {
    /// A mutation that the state machine applies now.
    Fresh,
    /// A successful open or close frame, with its position. A repeated open frame gets the position
    /// of the first.
    Session(Position),
    /// Decided before, with the same payload: the first decision is the answer.
    Repeated,
    /// Decided now as rejected, or before with another payload.
    Rejected(Rejection),
    /// Not applied, because the session is not open or has settled the frame.
    SessionEnded,
    /// Not applied, because the session table is full.
    NoRoom(Resource, u64),
}

impl FrameOutcome {
    /// Returns the code that represents this outcome in the history hash. Codes must not change.
    pub(crate) const fn code(&self) -> u8 {
        match self {
            Self::Fresh => 0,
            Self::Session(_) => 1,
            Self::Repeated => 2,
            Self::Rejected(_) => 3,
            Self::SessionEnded => 4,
            Self::NoRoom(..) => 5,
        }
    }
}
