//! What a group knows about a namespace that has taken part in a move.
//!
//! The field order and the variant names are stored, sent and hashed, and must not change.

use bytes::Bytes;
use quorate_replicator::{GroupId, LogTime};
use serde::{Deserialize, Serialize};

/// A group's part in the latest move of a namespace that it knows of. It is stored in the head of
/// the shard, and never removed.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Placement {
    pub(crate) role: Role,
    /// The namespace's log time minus the group's, while the group serves it. Rows hold log times,
    /// so a namespace takes its clock along.
    pub(crate) clock_offset_ms: i64,
    /// The namespace's log time when it was last fenced. Its clock stands still during a move.
    pub(crate) fenced_at: LogTime,
    /// The index at which the namespace last left this group, and the group that it went to.
    pub(crate) departure: Option<(u64, GroupId)>,
    /// While it arrives: the smallest key that the next piece may have.
    pub(crate) next_key: Bytes,
    /// While it arrives: the beginning of the value of `next_key`.
    pub(crate) partial: Bytes,
}

/// The part of a [`Placement`] that routes and movers follow. The default is that of a namespace
/// that never moved.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Role {
    /// The number of the move. Each fence of a namespace takes the next one.
    pub(crate) epoch: u64,
    pub(crate) phase: Phase,
    /// The other group of that move.
    pub(crate) peer: GroupId,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum Phase {
    /// This group, and no other, applies the namespace's frames.
    #[default]
    Serving,
    /// The state is complete but fenced. It is current until the peer takes over.
    Leaving,
    /// The state is an incomplete copy of the peer's.
    Arriving,
    /// The namespace is elsewhere, and some of its rows or changes still have to be removed.
    Clearing,
    /// The namespace is elsewhere.
    Gone,
}

impl Phase {
    /// Returns whether the group has a complete state of the namespace.
    pub(crate) const fn is_readable(self) -> bool {
        matches!(self, Self::Serving | Self::Leaving)
    }

    /// Returns whether the group only refers to its peer.
    pub(crate) const fn is_away(self) -> bool {
        matches!(self, Self::Clearing | Self::Gone)
    }
}

impl Role {
    /// Returns whether this group, as the target of move `epoch`, has taken over.
    ///
    /// A later epoch may also follow a cancelled move, but only after the source has left `epoch`.
    pub(crate) fn has_taken_over(self, epoch: u64) -> bool {
        self.epoch > epoch || self.epoch == epoch && self.phase == Phase::Serving
    }

    /// Returns whether this group, as the target of move `epoch`, will never take over.
    pub(crate) const fn has_declined(self, epoch: u64) -> bool {
        self.epoch == epoch && self.phase.is_away()
    }
}

impl Placement {
    /// Converts a log time of the group to that of the namespace.
    pub(crate) fn namespace_time(&self, group_time: LogTime) -> LogTime {
        LogTime::from_ms(group_time.as_ms().saturating_add_signed(self.clock_offset_ms))
    }

    /// Returns the group's log time at which a row is due, or `None` while the clock stands still.
    pub(crate) fn due_at(&self, deadline: LogTime) -> Option<LogTime> {
        let ms = deadline.as_ms().saturating_sub_signed(self.clock_offset_ms);
        (self.role.phase == Phase::Serving).then_some(LogTime::from_ms(ms))
    }
}
