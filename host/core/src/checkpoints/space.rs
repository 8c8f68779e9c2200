//! What a group needs of the disk, and how soon a shortage needs its next checkpoint.

use quorate_storage::Index;

/// What a group needs of the disk that it shares with other groups.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct SpaceDemand {
    /// The index of the stored checkpoint.
    pub covered: Index,
    /// The last applied index, which the next checkpoint can cover.
    pub applied: Index,
    /// Whether the log between the two has no frames.
    pub is_unchanged: bool,
    /// The log from this index on is [retained](crate::Retain). The index may be past the log's
    /// end.
    pub retained_from: Index,
    /// The engine keeps the log below this index only for its peers.
    pub peers_below: Index,
    /// About how much the state has grown since the stored checkpoint.
    pub growth_bytes: u64,
    /// Whether the state has shrunk since the stored checkpoint.
    pub has_shrunk: bool,
    /// Whether the running checkpoint has much data that is deleted by now, and may be
    /// [superseded](crate::HostCore::checkpoint_superseded).
    pub is_checkpoint_outdated: bool,
}

/// How soon a group must take its next checkpoint.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[allow(clippy::exhaustive_enums, reason = "a checkpoint is on a boundary, or it is not")]
pub enum Urgency {
    /// As the policy says.
    #[default]
    Usual,
    /// Within twice the log since the last one, at an index that other nodes choose, too.
    Soon,
    /// At the last applied index.
    Now,
}
