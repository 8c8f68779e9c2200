//! Keeps the inventory of a running node, and reads all its files to find corruption early.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

use quorate_replicator::GroupId;

use super::coverage::{Coverage, Outline};
use super::error::{DataDirError, disk_error};
use super::manifest::{MANIFEST, Manifest, write_manifest};
use super::{CHECKPOINT_DIR, DataDir, room};
use crate::checkpoint::{CheckpointScan, FileId, checkpoint_path};
use crate::inventory::{Check, Content, Inventory, WATERMARK, read_file};
use crate::log::{LogScrub, SegmentScan};
use crate::{CheckpointError, CheckpointStore, Disk, Index, LogReader, OpenMode, set_aside};

/// Checks the files of an open directory for corruption. Like the log, it has no thread of its own.
#[derive(Debug)]
pub struct Scrubber {
    root: Arc<dyn Disk>,
    data: Arc<dyn Disk>,
    manifest: Manifest,
    inventory: Inventory,
    log: LogScrub,
    checkpoints: Vec<Arc<CheckpointStore>>,
    /// The stored watermark and coverage, once they are known.
    recorded: Option<(u64, Coverage)>,
    /// The rest of the running scrub, the next task last.
    tasks: Vec<Task>,
    damaged_checkpoints: BTreeMap<GroupId, FileId>,
    intact: BTreeSet<GroupId>,
    unreported: Vec<String>,
}

#[derive(Debug)]
enum Task {
    Manifest,
    Item(String),
    Segment(u32),
    Blocks(SegmentScan),
    Checkpoint(GroupId),
    Pairs(GroupId, FileId, CheckpointScan),
    End,
}

/// The corruption that a [`Scrubber`] or any reader has found.
#[derive(Debug)]
#[non_exhaustive]
pub struct Findings {
    /// Describes the corruption that was found since the last call.
    pub new: Vec<String>,
    /// The last unreadable index of each group, or `None` if no log segment is corrupt. The log's
    /// [maintenance](crate::Log::maintain) sets the corrupt segments aside once each of these
    /// groups is trimmed past its index.
    pub log: Option<BTreeMap<GroupId, Index>>,
    /// The groups whose checkpoints need a snapshot, or [`DataDir::mend`].
    pub checkpoints: BTreeSet<GroupId>,
    /// Those of them whose stores have stopped, but whose files have since proved intact.
    pub intact: BTreeSet<GroupId>,
}

impl Scrubber {
    /// Creates a scrubber for `directory`, given its log and the checkpoint store of each group.
    pub fn new(
        directory: &DataDir,
        log: LogReader,
        checkpoints: Vec<Arc<CheckpointStore>>,
    ) -> Self {
        Self {
            root: directory.root(),
            data: directory.disk(),
            manifest: directory.manifest.clone(),
            inventory: directory.inventory(),
            log: LogScrub::new(log, directory.set_aside()),
            checkpoints,
            recorded: None,
            tasks: Vec::new(),
            damaged_checkpoints: BTreeMap::new(),
            intact: BTreeSet::new(),
            unreported: Vec::new(),
        }
    }

    /// Creates the inventory, or brings it up to date. Writes nothing if nothing has changed.
    ///
    /// Call this before the first write, about once a second, and after the log is closed.
    ///
    /// # Errors
    ///
    /// If the disk fails. The inventory then stays out of date until a later call succeeds, and
    /// cannot reveal the loss of newer writes. The call also reports a failed repair of the log.
    pub fn record(&mut self) -> Result<(), DataDirError> {
        let mended = self.log.take_mending_failure();
        self.try_record().map_err(disk_error("store its inventory"))?;
        Ok(mended?)
    }

    fn try_record(&mut self) -> io::Result<()> {
        let (watermark, mut coverage) = self.recorded.take().map_or_else(|| self.load(), Ok)?;
        let durable = self.log.durable_lsn();
        if watermark != durable {
            self.log.store_watermark(&self.inventory.watermark_files()?)?;
        }
        let stores = (0..).zip(&self.checkpoints);
        let checkpoints: BTreeMap<_, _> =
            stores.filter_map(|(number, it)| Some((number, Outline::of(it.latest()?)))).collect();
        if checkpoints != coverage.checkpoints
            || self.log.segments().first() != Some(&coverage.log.oldest)
        {
            let floor = |group: GroupId| checkpoints.get(&group.number()).map_or(0, |it| it.index);
            coverage = Coverage { log: self.log.coverage(floor), checkpoints };
            coverage.write(&self.inventory)?;
        }
        self.recorded = Some((durable, coverage));
        Ok(())
    }

    fn load(&mut self) -> io::Result<(u64, Coverage)> {
        let (inventory, mut of_writer) = (&self.inventory, self.log.lock_watermark());
        if !inventory.is_current()? {
            inventory.establish(self.log.durable_lsn())?;
        }
        match inventory.watermark() {
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                inventory.write_item(WATERMARK, &self.log.durable_lsn().to_le_bytes())?;
                self.unreported.push(error.to_string());
            }
            _ => self.unreported.extend(inventory.check(WATERMARK, Check::Scrub)?),
        }
        let [first, _] = inventory.watermark_files()?;
        *of_writer = Some(first);
        // The previous process may not have flushed the watermark.
        Ok((0, Coverage::read(inventory)?))
    }

    /// Reads about 256 KiB, and returns whether that has ended a scrub. The next call then begins
    /// another one. Small files are repaired at once.
    ///
    /// # Errors
    ///
    /// A file cannot be checked or repaired. The next call goes on with the next file.
    pub fn step(&mut self) -> Result<bool, DataDirError> {
        let Some(task) = self.tasks.pop() else {
            let groups = (0..self.manifest.identity.groups).map(GroupId::new);
            self.tasks.push(Task::End);
            self.tasks.extend(groups.map(Task::Checkpoint));
            self.tasks.extend(self.log.segments().into_iter().map(Task::Segment));
            self.tasks.push(Task::Manifest);
            let names = self.inventory.names().map_err(disk_error("list it"))?;
            self.tasks.extend(names.into_iter().filter(|it| it != WATERMARK).map(Task::Item));
            return Ok(false);
        };
        let next = match task {
            Task::End => {
                // Make the next call of `record` check the inventory's guard file and watermark
                // again.
                self.recorded = None;
                return Ok(true);
            }
            Task::Manifest => self.check_manifest().map(|()| None)?,
            Task::Item(name) => {
                let finding = self.inventory.check(&name, Check::Scrub);
                self.unreported.extend(finding.map_err(disk_error("check its inventory"))?);
                None
            }
            Task::Segment(segment) => self.log.scan(&*self.data, segment)?.map(Task::Blocks),
            Task::Blocks(mut scan) => self.log.step(&mut scan)?.then_some(Task::Blocks(scan)),
            Task::Checkpoint(group) => {
                match (self.store(group).file_id(), self.store(group).scan()) {
                    (file, Ok(scan)) => scan.map(|scan| Task::Pairs(group, file, scan)),
                    (_, Err(CheckpointError::Pinned)) => Some(task),
                    (file, Err(error)) => self.note(group, file, error).map(|()| None)?,
                }
            }
            Task::Pairs(group, file, mut scan) => match scan.step() {
                Ok(true) => Some(Task::Pairs(group, file, scan)),
                Ok(false) => {
                    // The fault of an earlier read may have passed.
                    match self.store(group).damage() {
                        None => drop(self.damaged_checkpoints.remove(&group)),
                        Some(_) => self.intact.extend(scan.is_after_stop().then_some(group)),
                    }
                    None
                }
                // After a full disk, the store has opened its file again, without the pin.
                Err(_) if !self.store(group).has_file(&file) => None,
                Err(error) => self.note(group, file, error).map(|()| None)?,
            },
        };
        self.tasks.extend(next);
        Ok(false)
    }

    /// Returns the newly found corruption, and all corruption that is not repaired yet.
    pub fn findings(&mut self) -> Findings {
        for (group, store) in (0..).map(GroupId::new).zip(&self.checkpoints) {
            match (self.damaged_checkpoints.get(&group), store.damage()) {
                (Some(file), None) if !store.has_file(file) => {
                    _ = self.damaged_checkpoints.remove(&group)
                }
                (None, Some(error)) => {
                    self.unreported.push(error.finding());
                    self.damaged_checkpoints.insert(group, store.file_id());
                }
                _ => {}
            }
        }
        Findings {
            new: self.unreported.drain(..).chain(self.log.take_findings()).collect(),
            log: self.log.unreadable(),
            checkpoints: self.damaged_checkpoints.keys().copied().collect(),
            intact: self.intact.clone(),
        }
    }

    /// Returns how many bytes would stay free if the corrupt checkpoints were set aside and
    /// replaced, or `None` if no files can be created. The estimate of their size may be too low.
    pub fn room_after_replacement(&self) -> Option<u64> {
        room::check_files(&*self.data, CHECKPOINT_DIR, room::FILES_FOR_CHECKPOINT).ok()?;
        let len = |group: &GroupId| self.data.open(&checkpoint_path(*group), OpenMode::Read)?.len();
        // A file in use has one to three times the size of a new one.
        let needed = self.damaged_checkpoints.keys().flat_map(len).sum::<u64>() / 2;
        Some(self.data.free_bytes().unwrap_or(u64::MAX).saturating_sub(needed))
    }

    /// Returns whether a directory `damaged-N` is known to exist.
    pub fn has_files_set_aside(&self) -> bool {
        set_aside::list(&*self.root).is_ok_and(|it| !it.is_empty())
    }

    fn store(&self, group: GroupId) -> &CheckpointStore {
        &self.checkpoints[group.number() as usize]
    }

    fn check_manifest(&mut self) -> Result<(), DataDirError> {
        let failed = disk_error("read its MANIFEST");
        let is_intact = match read_file(&*self.root, MANIFEST, true).map_err(failed)? {
            Content::Bytes(bytes) => Manifest::decode(&String::from_utf8_lossy(&bytes)).is_ok(),
            Content::Missing | Content::Damaged => false,
        };
        if !is_intact {
            write_manifest(&*self.root, &self.manifest)?;
            self.unreported.push(format!("{MANIFEST} is corrupt or missing"));
        }
        Ok(())
    }

    fn note(
        &mut self,
        group: GroupId,
        file: FileId,
        error: CheckpointError,
    ) -> Result<(), DataDirError> {
        self.intact.remove(&group);
        if !error.is_damage() {
            return Err(error.into());
        }
        if self.damaged_checkpoints.insert(group, file).is_none() {
            self.unreported.push(error.finding());
        }
        Ok(())
    }
}
