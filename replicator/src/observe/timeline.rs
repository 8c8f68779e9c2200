//! Timelines: the identity of a cluster's history across restores and recoveries.

use std::fmt;
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};

use crate::CalendarTime;

/// One history of a cluster.
///
/// A restore or a recovery continues from an earlier state, and other nodes may have continued from
/// that state differently. It therefore begins a new timeline. A lossless driver switch does not.
// Checkpoints and backups store this type, so the order of its fields must not change.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Timeline {
    /// The id, which is random except in the first timeline.
    pub id: TimelineId,
    /// The timeline from which this one forked; `None` for the first.
    pub parent: Option<TimelineId>,
    began: CalendarTime,
}

impl Timeline {
    /// The timeline with which every cluster begins.
    pub const FIRST: Self = Self { id: TimelineId(0), parent: None, began: CalendarTime::ZERO };

    /// For hosts: returns the timeline that forks from this one at `now`.
    #[must_use]
    pub fn fork(&self, random: u64, now: SystemTime) -> Self {
        let after_parent = self.began() + Duration::from_millis(1);
        let began = CalendarTime::from(now.max(after_parent));
        Self { id: TimelineId(random.max(1)), parent: Some(self.id), began }
    }

    /// Returns when the timeline began, by the clock of the machine that forked it. This is always
    /// later than the beginning of its parent. The first timeline reports the year 1970.
    pub fn began(&self) -> SystemTime {
        self.began.into()
    }
}

impl fmt::Display for Timeline {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.parent {
            Some(parent) => write!(f, "{} (forked from {parent})", self.id),
            None => self.id.fmt(f),
        }
    }
}

/// The id of a [`Timeline`]. It is displayed as `first`, or as 16 hexadecimal digits.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct TimelineId(u64);

impl fmt::Display for TimelineId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0 {
            0 => f.write_str("first"),
            id => write!(f, "{id:016x}"),
        }
    }
}

impl fmt::Debug for TimelineId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fork_begins_after_its_parent_even_if_the_clock_is_behind() {
        let now = SystemTime::UNIX_EPOCH + Duration::from_secs(1_800_000_000);
        let parent = Timeline::FIRST.fork(7, now);
        let child = parent.fork(0, SystemTime::UNIX_EPOCH);
        assert_eq!((parent.began(), child.parent), (now, Some(parent.id)));
        assert!(child.began() > now && child.id != Timeline::FIRST.id);
    }
}
