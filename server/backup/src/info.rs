//! The description of a backup.

use std::time::SystemTime;

use quorate::plugin::BackupHead;
use quorate::status::Timeline;

use crate::id::BackupId;

/// Describes a complete backup.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct BackupInfo {
    /// The id.
    pub id: BackupId,
    /// When the state was fixed, by the clock of the node. If the node is too old to report that,
    /// by the clock of the process that made the backup.
    pub time: SystemTime,
    /// The timeline of the state.
    pub timeline: Timeline,
    /// The node, and the state of each group.
    pub head: BackupHead,
    /// The size of all chunks, including those that other backups share.
    pub bytes: u64,
    /// Whether the state may lack writes that were accepted before `time`.
    pub(crate) may_lag: bool,
    /// For each group, the index from which the backup has the log without a gap.
    pub(crate) log_first: Vec<u64>,
}

impl BackupInfo {
    /// Returns whether this backup has all log since `earlier`, so that any moment between the two
    /// can be restored.
    pub fn continues(&self, earlier: &Self) -> bool {
        let (now, before) = (&self.head, &earlier.head);
        let mut groups = now.groups.iter().zip(&before.groups).zip(&self.log_first);
        (now.cluster, now.groups.len()) == (before.cluster, before.groups.len())
            && self.timeline.id == earlier.timeline.id
            && groups.all(|((now, before), first)| {
                now.position.epoch == before.position.epoch
                    && *first <= before.position.index.saturating_add(1)
            })
    }
}
