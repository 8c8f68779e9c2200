//! The cluster and timeline whose backups a location holds.

use std::fmt;

use quorate::ClusterId;
use quorate::plugin::BackupSource;
use quorate::status::TimelineId;

use crate::error::BackupError;
use crate::info::BackupInfo;
use crate::manifest::Provenance;
use crate::objects::Store;

/// One history of one cluster. Only its own backups may follow and replace each other.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Owner {
    cluster: ClusterId,
    timeline: TimelineId,
}

impl Owner {
    pub(crate) fn of_source(source: &dyn BackupSource) -> Self {
        Self { cluster: source.head().cluster, timeline: Provenance::of(source).timeline.id }
    }

    pub(crate) fn of_backup(backup: &BackupInfo) -> Self {
        Self { cluster: backup.head.cluster, timeline: backup.timeline.id }
    }

    /// Refuses a location that has this backup of another owner.
    pub(crate) fn check(self, location: &Store, backup: &BackupInfo) -> Result<(), BackupError> {
        let other = Self::of_backup(backup);
        if other == self {
            return Ok(());
        }
        let reason = if other.cluster == self.cluster {
            "a restore or `recover` begins a new timeline, and each timeline"
        } else {
            "each cluster"
        };
        let problem = format!(
            "{location} has backup {} of {other}, not of {self}; {reason} needs a location of its \
             own",
            backup.id
        );
        Err(BackupError::Refused { problem })
    }
}

impl fmt::Display for Owner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "cluster {} in timeline {}", self.cluster, self.timeline)
    }
}
