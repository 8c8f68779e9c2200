//! The error of reading or changing the policy.

use std::io;

use quorate_replicator::{ErrorKind, GroupId, into_error};

use crate::access::policy_error::PolicyError;
use crate::envelope::denial::Denial;
use crate::kv::{KvError, KvReadError};

/// Why the policy could not be read or changed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum AccessError {
    /// The change is invalid, and was not proposed.
    #[error(transparent)]
    Invalid(#[from] PolicyError),
    /// A copy of the policy could not be read.
    #[error(transparent)]
    Read(#[from] KvReadError),
    /// The change was refused, or its outcome is unknown.
    #[error(transparent)]
    Write(#[from] KvError),
    /// The principal's key could not sign.
    #[error("cannot sign the change: {0}")]
    Signing(io::Error),
    /// Other changes kept replacing the policy. This one was not made.
    #[error("the access policy is being changed concurrently; try again")]
    Contended,
    /// A group has another copy than group 0, and the client does not trust the node to repair it.
    #[error("{group} has another access policy than g0; inspect both, then synchronize them")]
    Differs {
        /// The first such group.
        group: GroupId,
    },
    /// Group 0 has the new policy, but another group may not.
    #[error("the access policy has changed in g0, but perhaps not in {group}: {cause}")]
    Unfinished {
        /// The first group that did not confirm the change.
        group: GroupId,
        /// Its error.
        cause: Box<Self>,
    },
}

impl AccessError {
    /// Returns what the error means for the caller.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Invalid(error) => error.kind(),
            Self::Read(error) => error.kind(),
            Self::Write(error) => error.kind(),
            Self::Signing(_) | Self::Differs { .. } => ErrorKind::Fault,
            Self::Contended => ErrorKind::Conflict,
            Self::Unfinished { .. } => ErrorKind::OutcomeUnknown,
        }
    }

    /// Returns whether the change may have taken effect in some group. If so,
    /// [`Access::sync`](crate::access::Access::sync) gives all groups the same policy.
    pub fn may_commit(&self) -> bool {
        match self {
            Self::Write(error) => error.may_commit(),
            Self::Unfinished { .. } => true,
            _ => false,
        }
    }

    /// Returns the denial, if the policy refused the request.
    pub fn denial(&self) -> Option<Denial> {
        match self {
            Self::Read(error) => error.denial(),
            Self::Write(error) => error.denial(),
            _ => None,
        }
    }
}

into_error!(AccessError);
