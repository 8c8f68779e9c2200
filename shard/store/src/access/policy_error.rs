//! The error of an invalid rule, limit or key.

/// Why a value cannot be part of a [`Policy`](super::Policy).
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct PolicyError(pub(crate) String);

quorate_replicator::into_error!(PolicyError, Invalid);
