//! The results of calls, in a form that does not depend on the shell's responder types.

use quorate_replicator::{AdminError, Decision, Position, ProposeError, ReadError};

/// Stands for the responder of a pending call, which the core holds meanwhile.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ResponderId(pub(crate) u32);

/// The result of a call. Every [`ResponderId`] is completed exactly once.
#[derive(Debug, PartialEq)]
pub(crate) enum Completion {
    Propose(ResponderId, Result<Decision, ProposeError>),
    ProposeMany(ResponderId, Result<Vec<Decision>, ProposeError>),
    Read(ResponderId, Result<Position, ReadError>),
    Decision(ResponderId, Result<Decision, ReadError>),
    Admin(ResponderId, Result<(), AdminError>),
}

impl Completion {
    pub(crate) const fn responder(&self) -> ResponderId {
        match self {
            Self::Propose(id, _)
            | Self::ProposeMany(id, _)
            | Self::Read(id, _)
            | Self::Decision(id, _)
            | Self::Admin(id, _) => *id,
        }
    }
}
