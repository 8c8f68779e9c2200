//! Why a core serves no calls, and the error that each kind of call gets for it.

use quorate_replicator::{AdminError, GroupId, ProposeError, ReadError, SubscribeError};

/// The kind of fault that has stopped a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum FaultKind {
    /// The state machine or the engine panicked.
    Panic,
    /// This node cannot apply a decided batch as the other nodes do.
    Diverged,
    /// Any other fault that the engine or the shell has reported, such as a failed write.
    Other,
}

/// Why a core serves no calls, for good or for now.
#[derive(Clone, Debug)]
pub(crate) enum Stopped {
    Closed,
    Faulted(String),
}

impl Stopped {
    /// Returns the error for calls to a halted group. It does not name the step that panicked,
    /// which may belong to another tenant.
    pub(super) fn halted(group: GroupId) -> Self {
        Self::Faulted(format!(
            "{group} has halted at a panic of the application; its status names the cause and the \
             way out"
        ))
    }

    /// Returns the error of a proposal. `submitted` is whether the frame may have been handed out.
    pub(crate) fn propose_error(&self, submitted: bool) -> ProposeError {
        match self {
            Self::Closed => ProposeError::Closed { submitted },
            Self::Faulted(cause) => ProposeError::Faulted { cause: cause.clone(), submitted },
        }
    }

    pub(crate) fn read_error(&self) -> ReadError {
        match self {
            Self::Closed => ReadError::Closed,
            Self::Faulted(cause) => ReadError::Faulted { cause: cause.clone() },
        }
    }

    pub(crate) fn subscribe_error(&self) -> SubscribeError {
        match self {
            Self::Closed => SubscribeError::Closed,
            Self::Faulted(cause) => SubscribeError::Faulted { cause: cause.clone() },
        }
    }

    pub(crate) fn admin_error(&self) -> AdminError {
        match self {
            Self::Closed => AdminError::Closed,
            Self::Faulted(cause) => AdminError::Faulted { cause: cause.clone() },
        }
    }
}
