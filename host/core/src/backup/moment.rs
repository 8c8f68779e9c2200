//! Ends the log of a backup at a moment, by the dates of its batches.

use std::collections::BTreeMap;

use quorate_driver_api::batch_date;
use quorate_replicator::{
    BackupChunk, BackupHead, BackupPart, CalendarTime, GroupId, RestoreError,
};
use quorate_storage::{Body, Index};

use super::chunk::{ChunkBuilder, chunk_entries};

/// Removes the batches from a moment on from the log that follows a backup.
#[derive(Debug)]
pub struct MomentFilter {
    moment: CalendarTime,
    groups: BTreeMap<GroupId, FilterProgress>,
}

#[derive(Debug)]
struct FilterProgress {
    /// The last index of the backup itself, which is restored in full.
    end: Index,
    /// Whether a batch from the moment on was found. All later batches go too, whatever their date.
    has_passed: bool,
    /// Whether the last batch that was kept has no date, so that it may follow the moment.
    is_undated: bool,
}

impl MomentFilter {
    /// Creates a filter for the log after the backup `head`.
    pub fn new(head: &BackupHead, moment: CalendarTime) -> Self {
        let groups = (0..).map(GroupId::new).zip(&head.groups).map(|(id, group)| {
            (id, FilterProgress { end: group.position.index, has_passed: false, is_undated: false })
        });
        Self { moment, groups: groups.collect() }
    }

    /// Returns the next chunk without the batches from the moment on.
    ///
    /// # Errors
    ///
    /// The chunk is malformed.
    pub fn filter(&mut self, chunk: BackupChunk) -> Result<BackupChunk, RestoreError> {
        let is_later = |group: &&mut FilterProgress| match chunk.part {
            BackupPart::Log { last, .. } => last > group.end,
            BackupPart::Machine | BackupPart::Host => false,
        };
        let Some(group) = self.groups.get_mut(&chunk.group).filter(is_later) else {
            return Ok(chunk);
        };
        let mut kept = ChunkBuilder::default();
        for entry in chunk_entries(chunk.bytes)? {
            if let Body::Frames(batch) = &entry.body
                && entry.index > group.end
                && !group.has_passed
            {
                match batch_date(batch) {
                    Some(date) if date >= self.moment => group.has_passed = true,
                    date => group.is_undated = date.is_none(),
                }
            }
            if !group.has_passed {
                kept.add_entry(&entry);
            }
        }
        Ok(BackupChunk { bytes: kept.finish().unwrap_or_default(), ..chunk })
    }

    /// After the last chunk, returns a group whose batches around the moment have no date.
    pub fn undated(&self) -> Option<GroupId> {
        self.groups.iter().find(|(_, group)| group.is_undated).map(|(id, _)| *id)
    }

    /// After the last chunk, returns a group whose log has no batch from the moment on.
    pub fn unfinished(&self) -> Option<GroupId> {
        self.groups.iter().find(|(_, group)| !group.has_passed).map(|(id, _)| *id)
    }
}
