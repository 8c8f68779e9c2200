//! The rejection of a frame whose namespace is in another group.

use std::fmt;

use crate::support::frozen_text::{FrozenText, MOVED};
use crate::{GroupId, Rejection};

/// A group has rejected a frame, because its namespace is in another group or on the way there.
///
/// The frame was not applied, and never will be in that group. Propose its payload again under a
/// new id, with a key that is [addressed](crate::ShardKey::in_group) to the other group. A
/// [`Session`](crate::Session) does this by itself.
///
/// Never send a frame with an unknown outcome to another group. Only the group that received it
/// knows whether it was applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Moved {
    /// The group to try next.
    pub to: GroupId,
}

impl Moved {
    /// Creates the rejection. Its text is the reason for [`Rejection::Refused`].
    pub const fn to(to: GroupId) -> Self {
        Self { to }
    }

    /// Recognises the text of this rejection.
    pub fn from_reason(reason: &str) -> Option<Self> {
        let FrozenText::Moved(to) = FrozenText::parse(reason)? else { return None };
        Some(Self::to(to))
    }

    /// Recognises this rejection.
    pub fn from_rejection(rejection: &Rejection) -> Option<Self> {
        match rejection {
            Rejection::Refused { reason } => Self::from_reason(reason),
            Rejection::IdReused | Rejection::Expired | Rejection::NotApplied { .. } => None,
        }
    }
}

impl fmt::Display for Moved {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{MOVED}{}", self.to.number())
    }
}
