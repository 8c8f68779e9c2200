//! The handle through which the owner of the disk measures and limits a log.

use quorate_replicator::GroupId;

use super::spares::Spares;
use super::usage::{LogLimit, LogUsage, SegmentShare};

/// Measures and limits the files of a log, from any thread.
#[derive(Clone, Debug)]
pub struct LogSpace(pub(super) Spares);

impl LogSpace {
    /// Returns what the log takes now.
    pub fn usage(&self) -> LogUsage {
        self.0.usage()
    }

    /// Returns the shares of a group, oldest first.
    pub fn shares(&self, group: GroupId) -> Vec<SegmentShare> {
        let state = self.0.shared.state();
        let active = state.files.last_key_value().map_or(0, |(segment, _)| *segment);
        state.groups.get(&group).map(|log| log.shares(active)).unwrap_or_default()
    }

    /// Sets the limit. The next [maintenance](super::Log::maintain) removes the spares above it.
    pub fn set_limit(&self, limit: LogLimit) {
        self.0.set_limit(limit);
    }
}
