//! Reads the chunks of a backup from the stores of a running node.

use std::collections::VecDeque;

use quorate_replicator::{
    BackupCheckpoint, BackupChunk, BackupGroup, BackupPart, BackupSourceError, GroupId, Position,
};
use quorate_storage::{Entry, Index, LogError, LogReader, PairReader, Pin};

use super::chunk::ChunkBuilder;
use super::cut::Cut;
use crate::snapshot::{KEY_BYTES_MAX, VALUE_BYTES_MAX};

/// How many bytes of the log are read at a time.
const READ_BYTES: usize = 256 << 10;

/// The chunks of all groups. The logs come first, because a pin does not keep them.
#[derive(Debug)]
pub struct BackupReader {
    log: LogReader,
    ranges: VecDeque<LogRange>,
    tables: VecDeque<(GroupId, BackupPart, PairReader)>,
}

/// The entries of one group that remain to be read.
#[derive(Debug)]
struct LogRange {
    group: GroupId,
    next: Index,
    /// The first index after the checkpoint. Earlier entries are optional.
    needed: Index,
    cut: Cut,
}

impl BackupReader {
    /// Creates a reader without groups.
    pub const fn new(log: LogReader) -> Self {
        Self { log, ranges: VecDeque::new(), tables: VecDeque::new() }
    }

    /// Adds a group, and returns its description. `pin` must have been taken before `cut`.
    /// `previous` is the group's position in the previous backup.
    pub fn add(&mut self, pin: Option<Pin>, cut: Cut, previous: Option<Position>) -> BackupGroup {
        let Cut { position, history, log_time, .. } = cut;
        let group = position.group;
        let mut checkpoint = None;
        if let Some(pin) = pin {
            let meta = pin.meta();
            let (index, history, metadata) = (meta.index, meta.state, meta.position.clone());
            checkpoint = Some(BackupCheckpoint { index, history, metadata });
            self.tables.push_back((group, BackupPart::Machine, PairReader::machine(&pin)));
            self.tables.push_back((group, BackupPart::Host, PairReader::host(&pin)));
        }
        let covered = checkpoint.as_ref().map_or(0, |checkpoint| checkpoint.index);
        let previous = previous.filter(|previous| previous.epoch == position.epoch);
        let next = previous.map_or(covered, |previous| previous.index.min(covered)) + 1;
        self.ranges.push_back(LogRange { group, next, needed: covered + 1, cut });
        BackupGroup { position, history, log_time, checkpoint }
    }

    /// Returns whether log remains to be read.
    pub fn needs_log(&self) -> bool {
        !self.ranges.is_empty()
    }

    /// Returns the next chunk, or `None` after the last one. Blocks on disk I/O.
    ///
    /// # Errors
    ///
    /// The log or a checkpoint is unreadable or corrupt, or the needed log was trimmed.
    pub fn next_chunk(&mut self) -> Result<Option<BackupChunk>, BackupSourceError> {
        while let Some(range) = self.ranges.front_mut() {
            if let Some(chunk) = range.next_chunk(&self.log)? {
                return Ok(Some(chunk));
            }
            self.ranges.pop_front();
        }
        while let Some((group, part, pairs)) = self.tables.front_mut() {
            let mut builder = ChunkBuilder::default();
            while let Some((key, value)) = pairs.next_pair().map_err(BackupSourceError::new)? {
                // A restore would refuse the chunk.
                if key.len() > KEY_BYTES_MAX || value.len() > VALUE_BYTES_MAX {
                    return Err(BackupSourceError::new(format!(
                        "the state of {group} has a key of more than {KEY_BYTES_MAX} bytes, or a \
                         value of more than {VALUE_BYTES_MAX}"
                    )));
                }
                if builder.add_pair(key, value) {
                    break;
                }
            }
            if let Some(bytes) = builder.finish() {
                return Ok(Some(BackupChunk { group: *group, part: *part, bytes }));
            }
            if !pairs.is_intact() {
                return Err(BackupSourceError::new(format!(
                    "the checkpoint of {group} does not match its digests; back up another node"
                )));
            }
            self.tables.pop_front();
        }
        Ok(None)
    }
}

impl LogRange {
    fn next_chunk(&mut self, log: &LogReader) -> Result<Option<BackupChunk>, BackupSourceError> {
        let (group, end) = (self.group, self.cut.position.index + 1);
        let (mut builder, mut first) = (ChunkBuilder::default(), self.next);
        'chunk: while self.next < end {
            let entries = match log.read(group, self.next..end, READ_BYTES) {
                Ok(entries) if !entries.is_empty() => entries,
                Ok(_) => return Err(self.missing()),
                // A part of the optional log is of no use, since it continues no earlier backup.
                Err(LogError::Trimmed { .. }) if self.next < self.needed => {
                    (builder, first) = (ChunkBuilder::default(), self.needed);
                    self.next = self.needed;
                    continue;
                }
                Err(LogError::Trimmed { .. }) => return Err(self.missing()),
                Err(error) if error.is_damage() => {
                    let problem =
                        "the log is corrupt; repeat the backup once the node has repaired it";
                    return Err(BackupSourceError::new(problem));
                }
                Err(error) => return Err(BackupSourceError::new(error)),
            };
            for (entry, _) in &entries {
                self.next += 1;
                if builder.add_entry(self.decided(entry)) {
                    break 'chunk;
                }
            }
        }
        let part = BackupPart::Log { first, last: self.next - 1 };
        Ok(builder.finish().map(|bytes| BackupChunk { group, part, bytes }))
    }

    /// Returns the decided entry at the index of `read`, which came from the log.
    fn decided<'a>(&'a self, read: &'a Entry) -> &'a Entry {
        let found = self.cut.recent.binary_search_by_key(&read.index, |entry| entry.index);
        found.map_or(read, |at| &self.cut.recent[at])
    }

    fn missing(&self) -> BackupSourceError {
        BackupSourceError::new(format!(
            "the log of {} no longer has index {}, because the node is low on disk space, has \
             installed a snapshot, or keeps its data in memory; try again, or back up another node",
            self.group, self.next
        ))
    }
}
