//! Refusals by the access policy.
//!
//! A denial travels as text inside of errors that clients of release a58d63e can decode. Its prefix
//! identifies its kind.

use std::fmt;
use std::time::Duration;

use quorate_replicator::support::frozen_text::{self, FrozenText, LOCKOUT};
use quorate_replicator::{ErrorKind, into_error};

/// Why the access policy refused a request. The request changed nothing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
#[non_exhaustive]
pub struct Denial {
    /// The cause.
    pub kind: DenialKind,
    /// The full message.
    pub message: String,
}

/// The cause of a [`Denial`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum DenialKind {
    /// The principal lacks a right, or did not prove its name.
    Forbidden,
    /// The principal or the namespace has exceeded a rate. A later retry may succeed.
    RateLimit,
    /// The namespace would exceed its size limit, or a pattern its total.
    SizeLimit,
    /// A change of the policy would lock its author out, or weaken the protection.
    UnsafeChange,
}

impl DenialKind {
    const fn prefix(self) -> &'static str {
        match self {
            Self::Forbidden => frozen_text::FORBIDDEN,
            Self::RateLimit => frozen_text::RATE_LIMIT,
            Self::SizeLimit => frozen_text::SIZE_LIMIT,
            Self::UnsafeChange => frozen_text::UNSAFE_CHANGE,
        }
    }
}

impl Denial {
    /// Returns what the error means for the caller. The field `kind` names the cause.
    pub fn kind(&self) -> ErrorKind {
        match self.kind {
            DenialKind::Forbidden => ErrorKind::Denied,
            DenialKind::RateLimit => ErrorKind::Unavailable,
            DenialKind::SizeLimit => ErrorKind::Full,
            DenialKind::UnsafeChange => ErrorKind::Invalid,
        }
    }

    pub(crate) fn new(kind: DenialKind, detail: impl fmt::Display) -> Self {
        Self { kind, message: format!("{}{detail}", kind.prefix()) }
    }

    /// Creates the denial of a missing right.
    pub fn forbidden(detail: impl fmt::Display) -> Self {
        Self::new(DenialKind::Forbidden, detail)
    }

    pub(crate) fn lockout(has_keys: bool) -> Self {
        Self::forbidden(match has_keys {
            true => format!(
                "{LOCKOUT}, and need signatures that only driver quorum has; connect as \
                 quorate-root, and run `quorate access disable --root-key FILE` with its key"
            ),
            false => format!(
                "{LOCKOUT}, and lack the signing keys that driver quorum needs; connect as \
                 quorate-root, and run `quorate access disable`"
            ),
        })
    }

    /// Returns whether the rules deny all writes since a driver switch or a restore. The message
    /// then names the way out.
    pub fn is_lockout(&self) -> bool {
        FrozenText::parse(&self.message) == Some(FrozenText::Lockout)
    }

    /// Returns whether the message already says how to get access, so that a server need not add
    /// advice.
    pub fn has_advice(&self) -> bool {
        frozen_text::has_advice(&self.message)
    }

    /// Recognises a denial in the reason of an error, such as
    /// [`ProposeError::Invalid`](quorate_replicator::ProposeError::Invalid).
    pub fn from_reason(reason: &str) -> Option<Self> {
        let kind = match FrozenText::parse(reason)? {
            FrozenText::Forbidden | FrozenText::Lockout => DenialKind::Forbidden,
            FrozenText::RateLimit(_) => DenialKind::RateLimit,
            FrozenText::SizeLimit => DenialKind::SizeLimit,
            FrozenText::UnsafeChange => DenialKind::UnsafeChange,
            _ => return None,
        };
        Some(Self { kind, message: reason.into() })
    }

    /// Returns when a rate limit admits the write, unless other writes use the rate up first.
    pub fn retry_after(&self) -> Option<Duration> {
        let FrozenText::RateLimit(delay) = FrozenText::parse(&self.message)? else { return None };
        delay
    }
}

into_error!(Denial);
