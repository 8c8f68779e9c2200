//! The version of the formats that all members of a group must share.

use std::fmt;

/// The version of the batches, history hashes and checkpoints of a group.
///
/// A group without batches has [`V1`](Self::V1). Its version rises with the first decided batch of
/// a later version, and never goes back. A node reads every version, and proposes none below
/// [`OLDEST_PROPOSED`](Self::OLDEST_PROPOSED).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum ProtocolVersion {
    /// The formats of release a58d63e.
    V1 = 1,
    /// The history hash covers the same data in fewer bytes.
    V2 = 2,
    /// The built-in services record more about the same operations, such as the time of an event.
    V3 = 3,
    /// Batches record calendar time, and the state records its timeline.
    V4 = 4,
    /// Replicated types gain an encoding that marks nested options, recorded shapes, and
    /// migrations. Under Raft, a majority confirms the history hash of a batch. An operator can
    /// skip a step that panics.
    V5 = 5,
    /// The state records the [id of its history](quorate_replicator::HistoryId).
    V6 = 6,
    /// Checkpoints include the accepted frames. Only a group that
    /// [keeps frames](quorate_replicator::StateMachine::keeps_frames) rises to this version.
    V7 = 7,
}

impl ProtocolVersion {
    /// The newest version that this program supports.
    pub const NEWEST: Self = Self::V7;

    /// The oldest version in which this program writes new batches. It can still read older ones.
    pub const OLDEST_PROPOSED: Self = Self::V6;

    /// Returns the newest version that a group may use.
    ///
    /// `keeps_frames` says whether the state machine keeps accepted writes for subscribers, which
    /// needs version 7. Any other group stays at version 6. Version 7 would gain it nothing, and
    /// would prevent a rollback to a release that lacks version 7.
    pub const fn newest_for(keeps_frames: bool) -> Self {
        if keeps_frames { Self::V7 } else { Self::V6 }
    }

    /// Returns the version with this number, or `None` if this program does not know it.
    pub const fn from_number(number: u8) -> Option<Self> {
        match number {
            1 => Some(Self::V1),
            2 => Some(Self::V2),
            3 => Some(Self::V3),
            4 => Some(Self::V4),
            5 => Some(Self::V5),
            6 => Some(Self::V6),
            7 => Some(Self::V7),
            _ => None,
        }
    }

    /// Returns the number of the version, counted from 1.
    pub const fn number(self) -> u8 {
        self as u8
    }
}

impl fmt::Display for ProtocolVersion {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.number().fmt(f)
    }
}
