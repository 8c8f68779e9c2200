//! The record of what a data directory must contain.
//!
//! ```text
//! inventory/NAME.1, NAME.2   two copies of each item: a CRC-32, then the content
//!     watermark              the number of a log block that was durable
//!     coverage               the checkpoints, and the part of the log that they do not cover
//!     STAGE, g0.note, ...    the content of the small file with that name
//! ```
//!
//! 1. The inventory is valid only while its *guard file* exists. Older programs change files
//!    without updating the inventory. They first remove the guard file, because it looks like a
//!    leftover of a driver switch.
//! 2. A write prepares all its files under temporary names before it renames one. If copies differ
//!    while a temporary file exists, a write was interrupted, and they are not corrupt.

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};

use crate::disk::{Retrying, is_lost, list_if_exists, open_if_exists, remove_if_exists};
use crate::{Disk, DiskFile, OpenMode, replace_file};

// These names are stored and must not change.
pub(crate) const INVENTORY_DIR: &str = "inventory";
pub(crate) const GUARD_DIR: &str = "switched-4294967295";
pub(crate) const GUARD_SUBDIR: &str = "switched-4294967295/log";
pub(crate) const WATERMARK: &str = "watermark";
pub(crate) const COVERAGE: &str = "coverage";

/// The size limit of an inventory file. It is far above the coverage of the maximum number of
/// groups, and above the longest list of revocations.
const FILE_BYTES_MAX: u64 = 256 << 20;

/// These locks keep a check from overwriting a concurrent write. They are global, because the
/// writers within a node share only the store id, which selects the lock.
static LOCKS: [Mutex<()>; 256] = [const { Mutex::new(()) }; 256];

/// Reads and writes the small files of a data directory, with redundant copies against corruption.
///
/// These are `STAGE`, `FOUNDING`, `ADDRESSES`, `REVOKED`, `VOTERS` and `*.note`. Each keeps its
/// plain bytes, and has two copies with checksums once a [`Scrubber`](crate::Scrubber) has run.
#[derive(Clone, Debug)]
pub struct Inventory {
    root: Arc<dyn Disk>,
    store: [u8; 16],
}

/// What a file holds.
#[derive(Debug, PartialEq)]
pub(crate) enum Content {
    Missing,
    Damaged,
    Bytes(Vec<u8>),
}

impl Inventory {
    /// Uses the inventory of the directory at `root`, whose [id](crate::DataDir::store) is `store`.
    pub fn new(root: Arc<dyn Disk>, store: [u8; 16]) -> Self {
        Self { root: Arc::new(Retrying(root)), store }
    }

    /// Returns the content of a small file, or `None` if it was never written.
    ///
    /// # Errors
    ///
    /// [`io::ErrorKind::InvalidData`] if no intact copy is left, or an error of the disk.
    pub fn read(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        match self.item(name)? {
            None => first_intact(name, &[read_file(&*self.root, name, false)?]),
            content => Ok(content),
        }
    }

    /// Replaces a small file durably. A crash leaves the old content or the new one.
    ///
    /// # Errors
    ///
    /// If the disk fails.
    pub fn write(&self, name: &str, content: &[u8]) -> io::Result<()> {
        let _lock = self.lock();
        if is_small_file(name) && self.is_current()? {
            return self.write_item(name, content);
        }
        replace_file(&*self.root, name, content)
    }

    fn lock(&self) -> MutexGuard<'static, ()> {
        LOCKS[usize::from(self.store[0])].lock()
    }

    /// Returns the path of the guard file. Its name must begin like that of a log or checkpoint
    /// file, because older programs remove only such files.
    fn guard(&self) -> String {
        format!("{GUARD_SUBDIR}/guard-{:032x}", u128::from_be_bytes(self.store))
    }

    fn exists(&self, path: &str) -> io::Result<bool> {
        Ok(open_if_exists(&*self.root, path, OpenMode::Read)?.is_some())
    }

    pub(crate) fn is_current(&self) -> io::Result<bool> {
        self.exists(&self.guard())
    }

    /// Begins a new inventory of the files as they are.
    pub(crate) fn establish(&self, watermark: u64) -> io::Result<()> {
        let (_lock, root) = (self.lock(), &*self.root);
        self.discard()?;
        self.write_item(WATERMARK, &watermark.to_le_bytes())?;
        for name in root.list("")?.iter().filter(|name| is_small_file(name)) {
            self.read(name)?.map_or(Ok(()), |content| self.write_item(name, &content))?;
        }
        root.create_dir_all(GUARD_SUBDIR)?;
        root.open(&self.guard(), OpenMode::Create)?;
        [GUARD_SUBDIR, GUARD_DIR, ""].into_iter().try_for_each(|dir| root.sync_dir(dir))
    }

    /// Removes an inventory that is no longer valid.
    pub(crate) fn discard(&self) -> io::Result<()> {
        for dir in [GUARD_SUBDIR, INVENTORY_DIR] {
            for name in list_if_exists(&*self.root, dir)? {
                self.root.remove(&format!("{dir}/{name}"))?;
            }
        }
        for dir in [GUARD_SUBDIR, GUARD_DIR, INVENTORY_DIR] {
            // An empty directory that remains is harmless.
            let _ = self.root.remove_dir(dir);
        }
        Ok(())
    }

    /// Returns the content of an item, if the inventory is valid and has it.
    pub(crate) fn item(&self, name: &str) -> io::Result<Option<Vec<u8>>> {
        if self.is_current()? { first_intact(name, &self.copies(name, false)?) } else { Ok(None) }
    }

    /// Returns the number of the last log block known to be durable. A shorter log has lost data.
    pub(crate) fn watermark(&self) -> io::Result<u64> {
        if !self.is_current()? {
            return Ok(0);
        }
        let bytes = self.item(WATERMARK)?.and_then(|it| it.try_into().ok());
        bytes.map(u64::from_le_bytes).ok_or_else(|| no_copy(WATERMARK))
    }

    /// Opens the copies of the watermark. Each fits in one sector, so it can change in place.
    pub(crate) fn watermark_files(&self) -> io::Result<[Box<dyn DiskFile>; 2]> {
        let [first, second] = paths(WATERMARK).map(|it| self.root.open(&it, OpenMode::Write));
        Ok([first?, second?])
    }

    fn copies(&self, name: &str, is_uncached: bool) -> io::Result<Vec<Content>> {
        let copy = |path: &String| {
            Ok(match read_file(&*self.root, path, is_uncached)? {
                Content::Bytes(bytes) => match bytes.get(4..) {
                    Some(content) if encode(self.store, name, content) == bytes => {
                        Content::Bytes(content.to_vec())
                    }
                    _ => Content::Damaged,
                },
                other => other,
            })
        };
        paths(name).iter().map(copy).collect()
    }

    /// Replaces both copies of an item, and its small file if it has one.
    pub(crate) fn write_item(&self, name: &str, content: &[u8]) -> io::Result<()> {
        let (root, encoded, files) = (&*self.root, encode(self.store, name, content), files(name));
        let sync_dirs = || root.sync_dir(INVENTORY_DIR).and_then(|()| root.sync_dir(""));
        let prepare = |(path, bytes): (&String, &[u8])| {
            let file = root.open(&temporary(path), OpenMode::Create)?;
            file.set_len(0)?;
            file.write_at(0, bytes)?;
            file.sync()
        };
        root.create_dir_all(INVENTORY_DIR)?;
        if let Err(error) = files.iter().zip([&encoded, &encoded, content]).try_for_each(prepare) {
            // Remove the temporary files, or a check would mistake later corruption for an
            // interrupted write.
            files.iter().for_each(|path| drop(remove_if_exists(root, &temporary(path))));
            return Err(error);
        }
        sync_dirs()?;
        files.iter().try_for_each(|path| root.rename(&temporary(path), path))?;
        sync_dirs()
    }

    /// Returns the names of all items, also of those whose first write was interrupted.
    pub(crate) fn names(&self) -> io::Result<BTreeSet<String>> {
        if !self.is_current()? {
            return Ok(BTreeSet::new());
        }
        let copies = list_if_exists(&*self.root, INVENTORY_DIR)?;
        let listed = copies.iter().filter_map(|it| Some(it.rsplit_once('.')?.0.to_owned()));
        let small = listed.chain(self.root.list("")?).filter(|name| is_small_file(name));
        Ok(small.chain([WATERMARK, COVERAGE].map(String::from)).collect())
    }

    /// Compares the files of an item, and describes their corruption.
    pub(crate) fn check(&self, name: &str, how: Check) -> io::Result<Option<String>> {
        let (_lock, files, is_uncached) = (self.lock(), files(name), how == Check::Scrub);
        let mut found = self.copies(name, is_uncached)?;
        let mut content = match first_intact(name, &found) {
            // A start needs no coverage, and the scrubber writes it again.
            Err(_) if name == COVERAGE => Some(Vec::new()),
            content => content?,
        };
        if is_small_file(name) {
            found.push(read_file(&*self.root, name, is_uncached)?);
            content = content.or(first_intact(name, &found)?);
        }
        let Some(content) = content else { return Ok(None) };
        // An older copy of the watermark or of the coverage is still true.
        let is_right = |found: &Content| matches!(found, Content::Bytes(bytes) if *bytes == content || !is_small_file(name));
        let Some(wrong) = found.iter().position(|it| !is_right(it)) else { return Ok(None) };
        let mut was_interrupted = false;
        for path in &files {
            was_interrupted |= self.exists(&temporary(path))?;
        }
        if how != Check::Report {
            self.write_item(name, &content)?;
        }
        let what = if found[wrong] == Content::Missing { "missing" } else { "corrupt" };
        Ok((!was_interrupted).then(|| format!("{} is {what}", files[wrong])))
    }
}

/// What a check does besides reporting.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Check {
    Report,
    /// It rewrites wrong files.
    Mend,
    /// Like `Mend`, but reads from the device instead of the cache.
    Scrub,
}

pub(crate) fn is_small_file(name: &str) -> bool {
    let group = name.strip_prefix('g').and_then(|it| it.strip_suffix(".note"));
    ["STAGE", "FOUNDING", "ADDRESSES", "REVOKED", "VOTERS"].contains(&name)
        || group.is_some_and(|it| it.parse::<u32>().is_ok())
}

fn paths(name: &str) -> [String; 2] {
    [1, 2].map(|copy| format!("{INVENTORY_DIR}/{name}.{copy}"))
}

fn files(name: &str) -> Vec<String> {
    paths(name).into_iter().chain(is_small_file(name).then(|| name.into())).collect()
}

fn temporary(path: &str) -> String {
    format!("{path}.tmp")
}

/// Returns the bytes of a copy. The checksum binds them to the store and the item.
pub(crate) fn encode(store: [u8; 16], name: &str, content: &[u8]) -> Vec<u8> {
    let mut crc = crc32fast::Hasher::new();
    [&store, name.as_bytes(), content].into_iter().for_each(|part| crc.update(part));
    [&crc.finalize().to_le_bytes(), content].concat()
}

fn first_intact(name: &str, copies: &[Content]) -> io::Result<Option<Vec<u8>>> {
    match copies.iter().find(|it| matches!(it, Content::Bytes(_))) {
        Some(Content::Bytes(bytes)) => Ok(Some(bytes.clone())),
        _ if copies.contains(&Content::Damaged) => Err(no_copy(name)),
        _ => Ok(None),
    }
}

fn no_copy(name: &str) -> io::Error {
    let problem = format!("`{INVENTORY_DIR}` has no intact copy of `{name}`");
    io::Error::new(io::ErrorKind::InvalidData, problem)
}

pub(crate) fn read_file(disk: &dyn Disk, path: &str, is_uncached: bool) -> io::Result<Content> {
    let Some(file) = open_if_exists(disk, path, OpenMode::Read)? else {
        return Ok(Content::Missing);
    };
    let len @ ..=FILE_BYTES_MAX = file.len()? else { return Ok(Content::Damaged) };
    if is_uncached {
        file.evict_cache();
    }
    let mut bytes = vec![0; len as usize];
    match file.read_at(0, &mut bytes) {
        Err(error) if is_lost(&error) => Ok(Content::Damaged),
        read => read.map(|()| Content::Bytes(bytes)),
    }
}
