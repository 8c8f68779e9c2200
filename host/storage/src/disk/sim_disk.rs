//! A simulated disk that loses unsynced data in a power cut.
//!
//! ```text
//!           write            sync
//!   caller ------> current ------> synced      per sector
//!   caller ------> names   ------> synced      create, rename and remove, in order, per directory
//!
//!   power cut: keeps the synced image, and the unsynced changes that the seed selects
//! ```
//!
//! A failed sync behaves as on Linux: the unsynced data stays readable, but no later sync makes it
//! durable.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::memory_disk::{name_in, not_found};
use super::{Disk, DiskFile, OpenMode, SECTOR_BYTES, TOO_MANY_FILES};

/// The unit in which a volume allocates space.
const BLOCK_BYTES: usize = 4096;

/// Which unsynced changes survive a power cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Keep {
    /// Nothing.
    None,
    /// Everything.
    All,
    /// A subset of the sectors, and of the changes of names, that the seed chooses.
    Random,
}

/// A failure to inject into an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// An I/O error. A write is applied in part, and a sync loses the unsynced data.
    Eio,
    /// The disk is full.
    Full,
    /// A short write, reported as an error. Other operations fail as with [`Fault::Eio`].
    Short,
}

/// A deterministic disk in memory, for tests. A clone is another handle of the same disk.
///
/// The disk counts every mutating operation: creating, renaming and removing files, creating
/// directories, writes, length changes, and syncs of files and directories.
#[derive(Clone)]
pub struct SimDisk {
    sim: Arc<Mutex<Sim>>,
}

// Omits the file contents.
impl Debug for SimDisk {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("SimDisk").finish_non_exhaustive()
    }
}

struct Sim {
    rng: fastrand::Rng,
    files: BTreeMap<u64, SimFile>,
    names: BTreeMap<String, u64>,
    stable_names: BTreeMap<String, u64>,
    dirs: BTreeSet<String>,
    stable_dirs: BTreeSet<String>,
    /// Directory entry changes that are not yet synced, in order.
    changes: Vec<NameChange>,
    locks: BTreeSet<String>,
    next_file: u64,
    /// Incremented at each reboot, which invalidates older handles.
    incarnation: u64,
    ops: u64,
    cut_at: Option<u64>,
    off: bool,
    faults: BTreeMap<u64, Fault>,
    read_only: bool,
    /// No file can be opened.
    out_of_files: bool,
    capacity: Option<u64>,
    volume: Option<u64>,
    /// How many writes have failed for lack of space.
    times_full: u64,
    flush_time: Option<Duration>,
    checkpoint_time: Option<Duration>,
    /// The reads that fail, counted from the next one.
    outage: Range<u64>,
    bad_ranges: Vec<(String, Range<u64>)>,
}

#[derive(Clone, Default)]
struct SimFile {
    current: Vec<u8>,
    stable: Vec<u8>,
    unsynced: BTreeSet<usize>,
    /// Sectors dropped by a failed sync. No later sync makes them durable.
    lost: BTreeSet<usize>,
    /// Sectors that cannot be read until they are written.
    bad: BTreeSet<usize>,
    /// The blocks that were ever written. The others are holes.
    blocks: BTreeSet<usize>,
    handles: usize,
}

#[derive(Clone, Debug)]
enum NameChange {
    Create(String, u64),
    /// Old name, new name and file id. With the id, the rename can survive without earlier changes.
    Rename(String, String, u64),
    Remove(String),
    Dir(String),
}

impl NameChange {
    fn path(&self) -> &str {
        match self {
            Self::Create(path, _)
            | Self::Rename(path, ..)
            | Self::Remove(path)
            | Self::Dir(path) => path,
        }
    }
}

#[derive(Debug)]
struct PowerCut;

impl std::fmt::Display for PowerCut {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("the power is off")
    }
}

impl std::error::Error for PowerCut {}

/// Whether an error comes from a power cut of a [`SimDisk`].
pub fn is_power_cut(error: &io::Error) -> bool {
    error.get_ref().is_some_and(|inner| inner.is::<PowerCut>())
}

fn power_cut() -> io::Error {
    io::Error::other(PowerCut)
}

impl SimDisk {
    /// An empty disk; `seed` decides what power cuts keep.
    pub fn new(seed: u64) -> Self {
        let sim = Sim {
            rng: fastrand::Rng::with_seed(seed),
            files: BTreeMap::new(),
            names: BTreeMap::new(),
            stable_names: BTreeMap::new(),
            dirs: BTreeSet::new(),
            stable_dirs: BTreeSet::new(),
            changes: Vec::new(),
            locks: BTreeSet::new(),
            next_file: 0,
            incarnation: 0,
            ops: 0,
            cut_at: None,
            off: false,
            faults: BTreeMap::new(),
            read_only: false,
            out_of_files: false,
            capacity: None,
            volume: None,
            times_full: 0,
            flush_time: None,
            checkpoint_time: None,
            bad_ranges: Vec::new(),
            outage: 0..0,
        };
        Self { sim: Arc::new(Mutex::new(sim)) }
    }

    /// Returns the number of mutating operations attempted.
    pub fn ops(&self) -> u64 {
        self.sim.lock().ops
    }

    /// Schedules a power cut at operation `op`, counted from 0 since the disk was created.
    ///
    /// That operation and all later ones fail until [`reboot`](Self::reboot). Part of an
    /// interrupted write may survive.
    pub fn cut_at(&self, op: u64) {
        self.sim.lock().cut_at = Some(op);
    }

    /// Cuts the power of a running disk and restores it. Equivalent to [`reboot`](Self::reboot).
    pub fn power_cut(&self, keep: Keep) {
        self.reboot(keep);
    }

    /// Restarts the disk with the data that survives a power cut. Invalidates handles and locks.
    pub fn reboot(&self, keep: Keep) {
        self.sim.lock().reboot(keep);
    }

    /// Returns an independent copy of this disk as it would be after a power cut.
    pub fn fork(&self, keep: Keep) -> Self {
        let mut sim = self.sim.lock();
        let mut fork = Sim {
            rng: fastrand::Rng::with_seed(sim.rng.u64(..)),
            files: sim.files.clone(),
            names: sim.names.clone(),
            stable_names: sim.stable_names.clone(),
            dirs: sim.dirs.clone(),
            stable_dirs: sim.stable_dirs.clone(),
            changes: sim.changes.clone(),
            locks: BTreeSet::new(),
            next_file: sim.next_file,
            incarnation: 0,
            ops: 0,
            cut_at: None,
            off: false,
            faults: BTreeMap::new(),
            read_only: false,
            out_of_files: false,
            capacity: sim.capacity,
            volume: sim.volume,
            times_full: sim.times_full,
            flush_time: sim.flush_time,
            checkpoint_time: sim.checkpoint_time,
            bad_ranges: Vec::new(),
            outage: 0..0,
        };
        fork.reboot(keep);
        Self { sim: Arc::new(Mutex::new(fork)) }
    }

    /// Injects a fault into operation `op`, counted as for [`cut_at`](Self::cut_at). If `op` has
    /// already passed, the next operation fails.
    pub fn fail_at(&self, op: u64, fault: Fault) {
        self.sim.lock().faults.insert(op, fault);
    }

    /// Bounds the sum of the lengths of all files; `None` lifts the bound.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.sim.lock().capacity = bytes;
    }

    /// Gives the disk a fixed size. Unlike a [capacity](Self::set_capacity), this works like a file
    /// system: the disk reports its free space, holes take none, and a removed file keeps its
    /// blocks until it is closed.
    pub fn set_volume(&self, bytes: u64) {
        self.sim.lock().volume = Some(bytes);
    }

    /// Sets how long each log flush takes for a node on a paused clock. This also affects a flush
    /// that is already running.
    pub fn set_flush_time(&self, time: Duration) {
        self.sim.lock().flush_time = Some(time);
    }

    /// Sets how long writing each checkpoint takes for a node on a paused clock. With `None`, it
    /// takes no time.
    pub fn set_checkpoint_time(&self, time: Option<Duration>) {
        self.sim.lock().checkpoint_time = time;
    }

    /// Returns how many writes have failed for lack of space.
    pub fn times_full(&self) -> u64 {
        self.sim.lock().times_full
    }

    /// Makes every change fail, as on a read-only file system.
    pub fn set_read_only(&self, read_only: bool) {
        self.sim.lock().read_only = read_only;
    }

    /// Makes every `open` fail, as in a process at its open file limit.
    pub fn set_out_of_files(&self, out_of_files: bool) {
        self.sim.lock().out_of_files = out_of_files;
    }

    /// Returns the total size of all files, excluding unlinked ones.
    pub fn used(&self) -> u64 {
        self.sim.lock().used()
    }

    /// Flips the bits of `mask` in one byte, in the current and in the stable image.
    ///
    /// # Panics
    ///
    /// If there is no such file or byte.
    pub fn flip_bits(&self, path: &str, offset: u64, mask: u8) {
        self.damage(path, offset..offset + 1, |byte| *byte ^= mask);
    }

    /// Zeroes a range, in the current and in the stable image.
    ///
    /// # Panics
    ///
    /// If there is no such file or range.
    pub fn zero(&self, path: &str, range: Range<u64>) {
        self.damage(path, range, |byte| *byte = 0);
    }

    /// Overwrites bytes in the current and in the stable image, like a misdirected write.
    ///
    /// # Panics
    ///
    /// If there is no such file or range.
    pub fn overwrite(&self, path: &str, offset: u64, bytes: &[u8]) {
        for (at, byte) in (offset..).zip(bytes) {
            self.damage(path, at..at + 1, |old| *old = *byte);
        }
    }

    fn damage(&self, path: &str, range: Range<u64>, act: impl Fn(&mut u8)) {
        let mut sim = self.sim.lock();
        let id = *sim.names.get(path).unwrap_or_else(|| panic!("no file {path}"));
        let file = sim.files.get_mut(&id).expect("a name has a file");
        let range = range.start as usize..range.end as usize;
        file.current[range.clone()].iter_mut().for_each(&act);
        let stable = range.start.min(file.stable.len())..range.end.min(file.stable.len());
        file.stable[stable].iter_mut().for_each(&act);
    }

    /// Makes reads fail if they overlap `range`.
    pub fn fail_reads(&self, path: &str, range: Range<u64>) {
        self.sim.lock().bad_ranges.push((path.to_owned(), range));
    }

    /// Makes these reads fail as a lost sector does, in any file. The next read has the number 0.
    pub fn interrupt_reads(&self, reads: Range<u64>) {
        self.sim.lock().outage = reads;
    }

    /// Makes the sector at `offset` unreadable until it is written. Unlike
    /// [`fail_reads`](Self::fail_reads), this follows the file through renames and forks.
    ///
    /// # Panics
    ///
    /// If there is no such file.
    pub fn lose_sector(&self, path: &str, offset: u64) {
        let mut sim = self.sim.lock();
        let id = *sim.names.get(path).unwrap_or_else(|| panic!("no file {path}"));
        sim.file(id).bad.insert(offset as usize / SECTOR_BYTES);
    }

    /// How many bytes of a file a power cut could lose, in whole sectors.
    pub fn unsynced_bytes(&self, path: &str) -> u64 {
        let sim = self.sim.lock();
        sim.names
            .get(path)
            .and_then(|id| sim.files.get(id))
            .map_or(0, |file| ((file.unsynced.len() + file.lost.len()) * SECTOR_BYTES) as u64)
    }

    /// Every file of the disk with its current bytes, for golden files and comparisons.
    pub fn files(&self) -> BTreeMap<String, Vec<u8>> {
        let sim = self.sim.lock();
        sim.names.iter().map(|(path, id)| (path.clone(), sim.files[id].current.clone())).collect()
    }
}

impl Sim {
    /// Counts an operation. Returns `Err` if it must not run, or else the fault to inject, if any.
    fn count(&mut self) -> io::Result<Option<Fault>> {
        if self.off {
            return Err(power_cut());
        }
        let op = self.ops;
        self.ops += 1;
        if self.cut_at.is_some_and(|at| op >= at) {
            self.off = true;
        }
        if self.read_only {
            return Err(io::ErrorKind::ReadOnlyFilesystem.into());
        }
        // Another thread may have passed the scheduled operation before the fault was armed. The
        // fault then hits the next operation.
        let due = self.faults.first_entry().filter(|fault| *fault.key() <= op);
        Ok(due.map(std::collections::btree_map::OccupiedEntry::remove))
    }

    /// Returns the result of an operation that has been applied to the current image.
    fn answer(&self) -> io::Result<()> {
        if self.off { Err(power_cut()) } else { Ok(()) }
    }

    fn used(&self) -> u64 {
        self.names.values().map(|id| self.files[id].current.len() as u64).sum()
    }

    /// Returns the free space, if the disk models a volume whose files allocate blocks.
    fn free(&self) -> Option<u64> {
        let (volume, named) = (self.volume?, BTreeSet::from_iter(self.names.values()));
        let files = self.files.iter().filter(|(id, file)| file.handles > 0 || named.contains(id));
        Some(volume.saturating_sub(files.map(|(_, file)| file.allocated()).sum()))
    }

    /// Checks that a file may grow to the length `end`, and get the blocks of `written`.
    fn room_for(&mut self, id: u64, end: u64, written: Range<usize>) -> io::Result<()> {
        let file = &self.files[&id];
        let longer = end.saturating_sub(file.current.len() as u64);
        let new = blocks(written).filter(|block| !file.blocks.contains(block)).count();
        if longer > 0 && self.capacity.is_some_and(|capacity| self.used() + longer > capacity)
            || new > 0 && self.free().is_some_and(|free| free < (new * BLOCK_BYTES) as u64)
        {
            self.times_full += 1;
            return Err(io::ErrorKind::StorageFull.into());
        }
        Ok(())
    }

    fn alive(&self, incarnation: u64) -> io::Result<()> {
        if self.off || incarnation != self.incarnation { Err(power_cut()) } else { Ok(()) }
    }

    fn file(&mut self, id: u64) -> &mut SimFile {
        self.files.get_mut(&id).expect("an open file exists")
    }

    fn reboot(&mut self, keep: Keep) {
        let changes = std::mem::take(&mut self.changes);
        let mut names = std::mem::take(&mut self.stable_names);
        let mut dirs = std::mem::take(&mut self.stable_dirs);
        for change in &changes {
            let kept = match keep {
                Keep::None => false,
                Keep::All => true,
                Keep::Random => self.rng.bool(),
            };
            if kept {
                apply(change, &mut names, &mut dirs);
            }
        }
        // A lost directory takes its contents with it. Parents sort before their children.
        let mut reached = BTreeSet::new();
        for dir in dirs {
            if dir_of(&dir).is_empty() || reached.contains(dir_of(&dir)) {
                reached.insert(dir);
            }
        }
        let dirs = reached;
        names.retain(|path, _| dir_of(path).is_empty() || dirs.contains(dir_of(path)));
        let alive: BTreeSet<u64> = names.values().copied().collect();
        self.files.retain(|id, _| alive.contains(id));
        for file in self.files.values_mut() {
            file.settle(keep, &mut self.rng);
        }
        self.stable_names.clone_from(&names);
        self.names = names;
        self.stable_dirs.clone_from(&dirs);
        self.dirs = dirs;
        self.locks.clear();
        self.incarnation += 1;
        self.cut_at = None;
        self.off = false;
        self.faults.clear();
    }
}

/// Like `Vec::resize`, which writes one byte at a time in the unoptimised builds of tests.
fn resize_zeroed(bytes: &mut Vec<u8>, len: usize) {
    bytes.truncate(len);
    bytes.append(&mut vec![0; len - bytes.len()]);
}

fn blocks(bytes: Range<usize>) -> Range<usize> {
    if bytes.is_empty() { 0..0 } else { bytes.start / BLOCK_BYTES..bytes.end.div_ceil(BLOCK_BYTES) }
}

impl SimFile {
    fn allocated(&self) -> u64 {
        (self.blocks.len() * BLOCK_BYTES) as u64
    }

    /// Applies a power cut: keeps or drops each unsynced sector.
    fn settle(&mut self, keep: Keep, rng: &mut fastrand::Rng) {
        let len = match keep {
            Keep::None => self.stable.len(),
            Keep::All => self.current.len(),
            Keep::Random if rng.bool() => self.current.len(),
            Keep::Random => self.stable.len(),
        };
        let mut image = self.stable.clone();
        resize_zeroed(&mut image, len);
        for sector in self.unsynced.iter().chain(&self.lost) {
            let kept = match keep {
                Keep::None => false,
                Keep::All => true,
                Keep::Random => rng.bool(),
            };
            let from = sector * SECTOR_BYTES;
            let to = (from + SECTOR_BYTES).min(len).min(self.current.len());
            if kept && from < to {
                image[from..to].copy_from_slice(&self.current[from..to]);
            }
        }
        self.stable.clone_from(&image);
        self.current = image;
        self.unsynced.clear();
        self.lost.clear();
        self.blocks.split_off(&len.div_ceil(BLOCK_BYTES));
        self.handles = 0;
    }

    fn write(&mut self, offset: usize, bytes: &[u8]) {
        let end = offset + bytes.len();
        if self.current.len() < end {
            self.resize(end);
        }
        self.current[offset..end].copy_from_slice(bytes);
        self.blocks.extend(blocks(offset..end));
        if !bytes.is_empty() {
            for sector in offset / SECTOR_BYTES..=(end - 1) / SECTOR_BYTES {
                self.lost.remove(&sector);
                self.bad.remove(&sector);
                self.unsynced.insert(sector);
            }
        }
    }

    fn resize(&mut self, len: usize) {
        let old = self.current.len();
        resize_zeroed(&mut self.current, len);
        self.blocks.split_off(&len.div_ceil(BLOCK_BYTES));
        let (low, high) = (old.min(len), old.max(len));
        if low < high {
            self.unsynced.extend(low / SECTOR_BYTES..=(high - 1) / SECTOR_BYTES);
        }
    }

    fn sync(&mut self) {
        resize_zeroed(&mut self.stable, self.current.len());
        for sector in std::mem::take(&mut self.unsynced) {
            let from = sector * SECTOR_BYTES;
            let to = (from + SECTOR_BYTES).min(self.current.len());
            if from < to {
                self.stable[from..to].copy_from_slice(&self.current[from..to]);
            }
        }
    }
}

fn dir_of(path: &str) -> &str {
    path.rsplit_once('/').map_or("", |(dir, _)| dir)
}

/// Replays a name change. Earlier changes may have been lost.
fn apply(change: &NameChange, names: &mut BTreeMap<String, u64>, dirs: &mut BTreeSet<String>) {
    match change {
        NameChange::Create(path, id) => {
            names.insert(path.clone(), *id);
        }
        NameChange::Rename(from, to, id) => {
            if names.get(from) == Some(id) {
                names.remove(from);
            }
            names.insert(to.clone(), *id);
        }
        NameChange::Remove(path) => {
            names.remove(path);
        }
        NameChange::Dir(path) => {
            dirs.insert(path.clone());
        }
    }
}

impl Disk for SimDisk {
    /// With a capacity, the disk fills up without a warning.
    fn free_bytes(&self) -> Option<u64> {
        let sim = self.sim.lock();
        sim.free().or_else(|| sim.capacity.is_none().then_some(u64::MAX))
    }

    fn simulated_flush_time(&self) -> Option<Duration> {
        self.sim.lock().flush_time
    }

    fn simulated_checkpoint_time(&self) -> Option<Duration> {
        self.sim.lock().checkpoint_time
    }

    fn create_dir_all(&self, dir: &str) -> io::Result<()> {
        let mut sim = self.sim.lock();
        if let Some(fault) = sim.count()? {
            return Err(fault.error());
        }
        for (at, _) in dir.match_indices('/').chain([(dir.len(), "")]) {
            let dir = &dir[..at];
            if !dir.is_empty() && sim.dirs.insert(dir.to_owned()) {
                sim.changes.push(NameChange::Dir(dir.to_owned()));
            }
        }
        sim.answer()
    }

    fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        let sim = self.sim.lock();
        sim.alive(sim.incarnation)?;
        if !dir.is_empty() && !sim.dirs.contains(dir) {
            return Err(not_found(dir));
        }
        let paths = sim.names.keys().chain(&sim.dirs);
        let names: BTreeSet<&str> = paths.filter_map(|path| name_in(dir, path)).collect();
        Ok(names.into_iter().map(str::to_owned).collect())
    }

    fn open(&self, path: &str, mode: OpenMode) -> io::Result<Box<dyn DiskFile>> {
        let mut sim = self.sim.lock();
        sim.alive(sim.incarnation)?;
        if sim.out_of_files {
            return Err(io::Error::from_raw_os_error(TOO_MANY_FILES));
        }
        let id = match (sim.names.get(path).copied(), mode) {
            (Some(_), OpenMode::CreateNew) => {
                return Err(io::Error::new(io::ErrorKind::AlreadyExists, path.to_owned()));
            }
            (Some(id), _) => id,
            (None, OpenMode::Read | OpenMode::Write) => return Err(not_found(path)),
            (None, OpenMode::Create | OpenMode::CreateNew) => {
                if let Some(fault) = sim.count()? {
                    return Err(fault.error());
                }
                let dir = dir_of(path);
                if !dir.is_empty() && !sim.dirs.contains(dir) {
                    return Err(not_found(dir));
                }
                let id = sim.next_file;
                sim.next_file += 1;
                sim.files.insert(id, SimFile::default());
                sim.names.insert(path.to_owned(), id);
                sim.changes.push(NameChange::Create(path.to_owned(), id));
                sim.answer()?;
                id
            }
        };
        sim.file(id).handles += 1;
        let writes = mode != OpenMode::Read;
        let incarnation = sim.incarnation;
        Ok(Box::new(SimHandle {
            disk: self.clone(),
            path: path.to_owned(),
            id,
            incarnation,
            writes,
        }))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut sim = self.sim.lock();
        if let Some(fault) = sim.count()? {
            return Err(fault.error());
        }
        let id = sim.names.remove(from).ok_or_else(|| not_found(from))?;
        sim.names.insert(to.to_owned(), id);
        sim.changes.push(NameChange::Rename(from.to_owned(), to.to_owned(), id));
        sim.answer()
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        let mut sim = self.sim.lock();
        if let Some(fault) = sim.count()? {
            return Err(fault.error());
        }
        sim.names.remove(path).ok_or_else(|| not_found(path))?;
        sim.changes.push(NameChange::Remove(path.to_owned()));
        sim.answer()
    }

    /// Removes a directory at once, unless a power cut could bring any of its contents back.
    fn remove_dir(&self, dir: &str) -> io::Result<()> {
        let mut sim = self.sim.lock();
        sim.answer()?;
        let paths = sim.stable_names.keys().chain(&sim.dirs).map(String::as_str);
        if !paths.chain(sim.changes.iter().map(NameChange::path)).any(|it| dir_of(it) == dir) {
            sim.dirs.remove(dir);
            sim.stable_dirs.remove(dir);
        }
        Ok(())
    }

    fn sync_dir(&self, dir: &str) -> io::Result<()> {
        let mut sim = self.sim.lock();
        let fault = sim.count()?;
        sim.answer()?;
        if let Some(fault) = fault {
            // Unlike file pages, names are not dropped: a file system either retries, or aborts its
            // journal and refuses all later operations.
            return Err(fault.error());
        }
        let sim = &mut *sim;
        let (now, later): (Vec<_>, Vec<_>) =
            sim.changes.drain(..).partition(|change| dir_of(change.path()) == dir);
        sim.changes = later;
        for change in &now {
            apply(change, &mut sim.stable_names, &mut sim.stable_dirs);
        }
        if sim.changes.is_empty() {
            // No power cut can bring a removed file back now.
            let named = BTreeSet::from_iter(sim.names.values().chain(sim.stable_names.values()));
            sim.files.retain(|id, file| file.handles > 0 || named.contains(id));
        }
        Ok(())
    }

    fn lock(&self, path: &str) -> io::Result<Box<dyn Debug + Send + Sync>> {
        drop(self.open(path, OpenMode::Create)?);
        let mut sim = self.sim.lock();
        if !sim.locks.insert(path.to_owned()) {
            return Err(io::Error::new(io::ErrorKind::WouldBlock, "the lock is already held"));
        }
        Ok(Box::new(SimLock {
            disk: self.clone(),
            path: path.to_owned(),
            incarnation: sim.incarnation,
        }))
    }
}

impl Fault {
    fn error(self) -> io::Error {
        match self {
            Self::Eio => io::Error::other("injected input/output error"),
            Self::Full => io::ErrorKind::StorageFull.into(),
            Self::Short => io::Error::new(io::ErrorKind::WriteZero, "injected short write"),
        }
    }
}

#[derive(Debug)]
struct SimLock {
    disk: SimDisk,
    path: String,
    incarnation: u64,
}

impl Drop for SimLock {
    fn drop(&mut self) {
        let mut sim = self.disk.sim.lock();
        if sim.incarnation == self.incarnation {
            sim.locks.remove(&self.path);
        }
    }
}

#[derive(Debug)]
struct SimHandle {
    disk: SimDisk,
    path: String,
    id: u64,
    incarnation: u64,
    writes: bool,
}

impl SimHandle {
    fn writable(&self) -> io::Result<()> {
        if self.writes { Ok(()) } else { Err(io::ErrorKind::PermissionDenied.into()) }
    }
}

impl Drop for SimHandle {
    fn drop(&mut self) {
        let mut sim = self.disk.sim.lock();
        if sim.incarnation == self.incarnation {
            sim.file(self.id).handles -= 1;
        }
    }
}

impl DiskFile for SimHandle {
    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        let mut sim = self.disk.sim.lock();
        sim.alive(self.incarnation)?;
        let end = offset + bytes.len() as u64;
        let bad = |(path, range): &(String, Range<u64>)| {
            *path == self.path && range.start < end && offset < range.end
        };
        if sim.bad_ranges.iter().any(bad) {
            return Err(io::Error::other("injected read error"));
        }
        let is_interrupted = sim.outage.contains(&0);
        sim.outage = sim.outage.start.saturating_sub(1)..sim.outage.end.saturating_sub(1);
        let SimFile { current: file, bad, .. } = sim.file(self.id);
        let sectors = offset as usize / SECTOR_BYTES..(end as usize).div_ceil(SECTOR_BYTES);
        if is_interrupted || bad.range(sectors).next().is_some() {
            return Err(rustix::io::Errno::IO.into());
        }
        if end > file.len() as u64 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        bytes.copy_from_slice(&file[offset as usize..end as usize]);
        Ok(())
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.writable()?;
        let mut sim = self.disk.sim.lock();
        sim.alive(self.incarnation)?;
        let fault = sim.count()?;
        let end = offset + bytes.len() as u64;
        sim.room_for(self.id, end, offset as usize..end as usize)?;
        let written = match fault {
            None => bytes.len(),
            Some(Fault::Full) => 0,
            Some(Fault::Eio | Fault::Short) => bytes.len() / 2,
        };
        sim.file(self.id).write(offset as usize, &bytes[..written]);
        fault.map_or(Ok(()), |fault| Err(fault.error()))?;
        sim.answer()
    }

    fn sync(&self) -> io::Result<()> {
        let mut sim = self.disk.sim.lock();
        sim.alive(self.incarnation)?;
        // A read-only handle has nothing to sync, so this succeeds even on a read-only disk.
        if !self.writes {
            return Ok(());
        }
        let fault = sim.count()?;
        sim.answer()?;
        let file = sim.file(self.id);
        if let Some(fault) = fault {
            let lost = std::mem::take(&mut file.unsynced);
            file.lost.extend(lost);
            return Err(fault.error());
        }
        file.sync();
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        let mut sim = self.disk.sim.lock();
        sim.alive(self.incarnation)?;
        Ok(sim.file(self.id).current.len() as u64)
    }

    fn allocated_bytes(&self) -> io::Result<u64> {
        let mut sim = self.disk.sim.lock();
        sim.alive(self.incarnation)?;
        Ok(sim.file(self.id).allocated())
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        self.writable()?;
        let mut sim = self.disk.sim.lock();
        sim.alive(self.incarnation)?;
        if let Some(fault) = sim.count()? {
            return Err(fault.error());
        }
        sim.room_for(self.id, bytes, 0..0)?;
        sim.file(self.id).resize(bytes as usize);
        sim.answer()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volume_charges_written_blocks_until_their_file_is_closed() {
        let disk = SimDisk::new(1);
        disk.set_volume(3 * 4096);
        let file = disk.open("a", OpenMode::Create).unwrap();
        file.set_len(1 << 20).unwrap();
        file.write_at(4095, &[1; 2]).unwrap();
        assert_eq!((disk.free_bytes(), file.allocated_bytes().unwrap()), (Some(4096), 8192));
        assert!(file.write_at(16_383, &[1; 2]).is_err() && disk.times_full() == 1);
        disk.remove("a").unwrap();
        assert_eq!(disk.free_bytes(), Some(4096));
        drop(file);
        assert_eq!(disk.free_bytes(), Some(3 * 4096));
    }

    fn read(disk: &SimDisk, path: &str) -> io::Result<Vec<u8>> {
        let file = disk.open(path, OpenMode::Read)?;
        let mut bytes = vec![0; file.len()? as usize];
        file.read_at(0, &mut bytes)?;
        Ok(bytes)
    }

    fn stable_file(disk: &SimDisk, bytes: &[u8]) -> Box<dyn DiskFile> {
        let file = disk.open("a", OpenMode::CreateNew).unwrap();
        file.write_at(0, bytes).unwrap();
        file.sync().unwrap();
        disk.sync_dir("").unwrap();
        file
    }

    #[test]
    fn power_cut_loses_unsynced_data() {
        let disk = SimDisk::new(1);
        let file = stable_file(&disk, &[1; 1024]);
        file.write_at(0, &[2; 1024]).unwrap();
        assert_eq!(read(&disk.fork(Keep::All), "a").unwrap(), [2; 1024]);
        disk.power_cut(Keep::None);
        assert_eq!(read(&disk, "a").unwrap(), [1; 1024]);
        assert!(is_power_cut(&file.sync().unwrap_err()), "an old handle is dead");
    }

    #[test]
    fn a_random_cut_tears_at_sectors() {
        let mut images = BTreeSet::new();
        for seed in 0..64 {
            let disk = SimDisk::new(seed);
            let file = stable_file(&disk, &[1; 1024]);
            file.write_at(0, &[2; 1024]).unwrap();
            disk.power_cut(Keep::Random);
            let bytes = read(&disk, "a").unwrap();
            assert!(bytes[..512].iter().all(|&b| b == bytes[0]));
            assert!(bytes[512..].iter().all(|&b| b == bytes[512]));
            images.insert((bytes[0], bytes[512]));
        }
        assert_eq!(images.len(), 4, "every subset occurs");
    }

    #[test]
    fn names_vanish_until_their_directory_is_synced() {
        let disk = SimDisk::new(1);
        disk.create_dir_all("d").unwrap();
        disk.sync_dir("").unwrap();
        let file = disk.open("d/a", OpenMode::CreateNew).unwrap();
        file.write_at(0, b"x").unwrap();
        file.sync().unwrap();
        assert_eq!(disk.fork(Keep::None).list("d").unwrap(), Vec::<String>::new());
        disk.sync_dir("d").unwrap();
        disk.rename("d/a", "d/b").unwrap();
        assert_eq!(disk.fork(Keep::None).list("d").unwrap(), ["a"]);
        assert_eq!(disk.fork(Keep::All).list("d").unwrap(), ["b"]);
        disk.sync_dir("d").unwrap();
        disk.remove("d/b").unwrap();
        assert_eq!(read(&disk.fork(Keep::None), "d/b").unwrap(), b"x");
    }

    #[test]
    fn lost_directory_loses_its_contents() {
        let disk = SimDisk::new(1);
        disk.create_dir_all("d/e").unwrap();
        drop(disk.open("d/e/a", OpenMode::CreateNew).unwrap());
        disk.sync_dir("d/e").unwrap();
        disk.sync_dir("d").unwrap();
        let cut = disk.fork(Keep::None);
        assert_eq!(cut.list("").unwrap(), Vec::<String>::new());
        cut.create_dir_all("d/e").unwrap();
        assert_eq!(cut.list("d/e").unwrap(), Vec::<String>::new());
        disk.sync_dir("").unwrap();
        assert_eq!(disk.fork(Keep::None).list("d/e").unwrap(), ["a"]);
    }

    #[test]
    fn retried_sync_does_not_recover_lost_data() {
        let disk = SimDisk::new(1);
        let file = stable_file(&disk, &[1; 512]);
        file.write_at(0, &[2; 512]).unwrap();
        disk.fail_at(disk.ops(), Fault::Eio);
        file.sync().unwrap_err();
        file.sync().unwrap();
        assert_eq!(read(&disk, "a").unwrap(), [2; 512], "readable while the power is on");
        disk.power_cut(Keep::None);
        assert_eq!(read(&disk, "a").unwrap(), [1; 512]);
    }

    #[test]
    fn power_fails_at_the_scheduled_operation() {
        let disk = SimDisk::new(1);
        let file = stable_file(&disk, &[1; 512]);
        disk.cut_at(disk.ops() + 1);
        file.write_at(0, &[2; 512]).unwrap();
        assert!(is_power_cut(&file.sync().unwrap_err()));
        assert!(is_power_cut(&disk.list("").unwrap_err()));
        disk.reboot(Keep::None);
        assert_eq!(read(&disk, "a").unwrap(), [1; 512]);
    }

    #[test]
    fn capacity_bounds_the_lengths() {
        let disk = SimDisk::new(1);
        let file = stable_file(&disk, &[1; 512]);
        disk.set_capacity(Some(600));
        file.write_at(0, &[2; 600]).unwrap();
        let error = file.write_at(600, &[2; 1]).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::StorageFull);
        disk.set_capacity(None);
        file.write_at(600, &[2; 1]).unwrap();
    }

    #[test]
    fn drop_or_power_cut_releases_a_lock() {
        let disk = SimDisk::new(1);
        let guard = disk.lock("LOCK").unwrap();
        assert_eq!(disk.lock("LOCK").unwrap_err().kind(), io::ErrorKind::WouldBlock);
        disk.power_cut(Keep::All);
        let second = disk.lock("LOCK").unwrap();
        drop(guard);
        assert!(disk.lock("LOCK").is_err(), "a guard from before the reboot unlocks nothing");
        drop(second);
        disk.lock("LOCK").unwrap();
    }
}
