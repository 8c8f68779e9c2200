//! Files under a directory of the operating system.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::fs::{self, DirBuilder, File, Metadata, TryLockError};
use std::os::fd::{AsFd as _, BorrowedFd};
use std::os::unix::fs::{DirBuilderExt as _, FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use std::{io, thread};

use parking_lot::Mutex;
use rustix::fs::{AtFlags, CWD, Mode, OFlags, openat, renameat, unlinkat};
use rustix::io::{Errno, retry_on_intr};
use rustix::process::geteuid;

use super::{Disk, DiskFile, OpenMode};
use crate::{files, shell_word};

/// Files under a directory of the operating system.
#[derive(Clone, Debug)]
pub struct RealDisk {
    root: PathBuf,
    /// Cached directory handles, so that `sync_dir` works even at the open file limit.
    dirs: Arc<Mutex<BTreeMap<PathBuf, Arc<File>>>>,
    /// For a pinned disk, the first directory that it has found at `root`.
    pin: Option<Arc<OnceLock<Arc<File>>>>,
}

impl RealDisk {
    /// Uses the files under `root`. If it is missing, [`Disk::create_dir_all`] with `""` creates
    /// it.
    pub fn new(root: impl Into<PathBuf>) -> Self {
        Self { root: root.into(), dirs: Arc::default(), pin: None }
    }

    /// Like [`new`](Self::new), but keeps to the first directory that it finds at `root`.
    ///
    /// While another directory is in its place, as after a late mount, nothing can be opened or
    /// flushed. A later start would not find those writes.
    pub fn pinned(root: impl Into<PathBuf>) -> Self {
        let disk = Self { pin: Some(Arc::default()), ..Self::new(root) };
        // The first operation reports an error.
        let _ = disk.check_root();
        disk
    }

    /// Returns the root directory.
    pub fn root(&self) -> &Path {
        &self.root
    }

    /// Pins the root of a pinned disk as soon as it exists. Fails if its path leads elsewhere.
    fn check_root(&self) -> io::Result<()> {
        let Some(pin) = &self.pin else { return Ok(()) };
        let Some(root) = pin.get() else {
            if !self.root.is_dir() {
                return Ok(());
            }
            let root = self.directory(self.root.clone());
            let root = root.map_err(|error| self.explain(&self.root, error))?;
            pin.get_or_init(|| root);
            return Ok(());
        };
        match fs::metadata(&self.root) {
            Ok(now) if is_same_file(&now, &root.metadata()?) => Ok(()),
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Err(io::Error::other(format!(
                "{} is no longer the directory that this node has opened; if a volume was mounted \
                 there, restart the node to use that data; otherwise move the directory back",
                self.root.display()
            ))),
        }
    }

    fn path(&self, path: &str) -> io::Result<PathBuf> {
        assert!(!path.split('/').any(|part| part == ".."), "a path leaves the root: {path}");
        self.check_root()?;
        Ok(if path.is_empty() { self.root.clone() } else { self.root.join(path) })
    }

    /// Returns a directory, and a path relative to it. A mount directly after the check of the root
    /// thus cannot redirect a change.
    fn locate(&self, path: &str) -> io::Result<(BorrowedFd<'_>, PathBuf)> {
        let whole = self.path(path)?;
        let root = self.pin.as_ref().and_then(|pin| pin.get());
        Ok(root.map_or((CWD, whole), |root| (root.as_fd(), path.into())))
    }

    fn open_file(&self, path: &str, mode: OpenMode) -> io::Result<File> {
        let flags = match mode {
            OpenMode::Read => OFlags::RDONLY,
            OpenMode::Write => OFlags::RDWR,
            OpenMode::Create => OFlags::RDWR | OFlags::CREATE,
            OpenMode::CreateNew => OFlags::RDWR | OFlags::CREATE | OFlags::EXCL,
        };
        let (dir, name) = self.locate(path)?;
        retry_on_intr(|| openat(dir, &name, flags | OFlags::CLOEXEC, Mode::from_raw_mode(0o666)))
            .map(File::from)
            .map_err(|error| self.explain(&self.root.join(path), error.into()))
    }

    /// Adds the file's owner and a remedy to a permission error. A single command run as root can
    /// leave files that the service user cannot write.
    fn explain(&self, path: &Path, error: io::Error) -> io::Error {
        if error.kind() != io::ErrorKind::PermissionDenied {
            return error;
        }
        // If the path is missing or inaccessible, its nearest visible ancestor denied the access.
        let mut ancestors = path.ancestors().map(or_working_directory);
        let found = ancestors.find_map(|path| Some((path, fs::metadata(path).ok()?.uid())));
        let me = geteuid().as_raw();
        let Some((found, owner)) = found.filter(|(_, owner)| *owner != me) else { return error };
        // `chown -R` does not follow a symbolic link, so the advice names its target.
        let advice = match self.root.canonicalize() {
            Ok(root) => format!("as root, run `chown -R {me} {}`", shell_word(root)),
            Err(missing) if missing.kind() == io::ErrorKind::NotFound => {
                format!("as root, run `install -d -m 700 -o {me} {}`", shell_word(&self.root))
            }
            Err(_) => "allow this user to enter the parent directories".into(),
        };
        let message = format!(
            "{error}; {} belongs to user {owner}, and this is user {me}: {advice}, or choose \
             another directory",
            found.display()
        );
        io::Error::new(error.kind(), message)
    }

    /// Returns a cached or newly opened handle of a directory.
    fn directory(&self, path: PathBuf) -> io::Result<Arc<File>> {
        let mut dirs = self.dirs.lock();
        let now = fs::metadata(&path)?;
        // Another directory may have replaced the cached one.
        if let Some(dir) = dirs.get(&path)
            && is_same_file(&dir.metadata()?, &now)
        {
            return Ok(Arc::clone(dir));
        }
        let dir = Arc::new(File::open(&path)?);
        dirs.insert(path, Arc::clone(&dir));
        Ok(dir)
    }
}

impl Disk for RealDisk {
    fn create_dir_all(&self, dir: &str) -> io::Result<()> {
        let path = self.path(dir)?;
        let parents = parents_of_new(&path);
        // Only the owner can access the data, regardless of the file modes.
        let created = DirBuilder::new().recursive(true).mode(0o700).create(&path);
        created.map_err(|error| self.explain(&path, error))?;
        // Callers cannot sync the directories above the root.
        parents.iter().try_for_each(|parent| files::flush(&File::open(parent)?))
    }

    fn list(&self, dir: &str) -> io::Result<Vec<String>> {
        let (path, mut names) = (self.path(dir)?, Vec::new());
        for entry in fs::read_dir(&path).map_err(|error| self.explain(&path, error))? {
            names.push(entry?.file_name().to_string_lossy().into_owned());
        }
        names.sort_unstable();
        Ok(names)
    }

    fn open(&self, path: &str, mode: OpenMode) -> io::Result<Box<dyn DiskFile>> {
        let pinned = self.pin.is_some().then(|| self.clone());
        Ok(Box::new(RealFile { file: Some(self.open_file(path, mode)?), pinned }))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let ((from_dir, from), (to_dir, to)) = (self.locate(from)?, self.locate(to)?);
        Ok(renameat(from_dir, from, to_dir, to)?)
    }

    fn remove(&self, path: &str) -> io::Result<()> {
        let (dir, name) = self.locate(path)?;
        Ok(unlinkat(dir, name, AtFlags::empty())?)
    }

    fn remove_dir(&self, dir: &str) -> io::Result<()> {
        fs::remove_dir(self.path(dir)?)
    }

    fn sync_dir(&self, dir: &str) -> io::Result<()> {
        files::flush(&*self.directory(self.path(dir)?)?)
    }

    fn pause(&self, duration: Duration) {
        thread::sleep(duration);
    }

    fn free_bytes(&self) -> Option<u64> {
        let found = rustix::fs::statvfs(&self.root).ok()?;
        // A file system without a limit, such as ramfs, reports no blocks at all.
        (found.f_blocks > 0).then(|| found.f_bavail.saturating_mul(found.f_frsize))
    }

    fn lock(&self, path: &str) -> io::Result<Box<dyn Debug + Send + Sync>> {
        let file = self.open_file(path, OpenMode::Create)?;
        file.try_lock().map_err(lock_error)?;
        Ok(Box::new(Locked(file)))
    }
}

fn is_same_file(one: &Metadata, other: &Metadata) -> bool {
    (one.dev(), one.ino()) == (other.dev(), other.ino())
}

/// Explains a failed `flock`. NFS reports `ENOLCK` when its lock service is unavailable.
fn lock_error(error: TryLockError) -> io::Error {
    let TryLockError::Error(error) = error else {
        return io::Error::new(io::ErrorKind::WouldBlock, "another process holds the lock");
    };
    match Errno::from_io_error(&error) {
        Some(Errno::NOLCK | Errno::NOSYS | Errno::OPNOTSUPP) => io::Error::new(
            error.kind(),
            format!(
                "{error}; the file system provides no locks, like NFS without its lock service: \
                 move the directory to a local disk"
            ),
        ),
        _ => error,
    }
}

/// Unlocks a file on drop. Closing is not enough, because a forked child process shares the
/// descriptor until it calls `exec`.
#[derive(Debug)]
struct Locked(File);

impl Drop for Locked {
    fn drop(&mut self) {
        // This fails only if the lock is already lost.
        let _ = self.0.unlock();
    }
}

/// Returns the directories that gain an entry when `path` and its missing parents are created.
fn parents_of_new(path: &Path) -> Vec<&Path> {
    let new = path.ancestors().take_while(|it| !it.as_os_str().is_empty() && !it.exists());
    let parents = new.filter_map(Path::parent);
    parents.map(or_working_directory).collect()
}

/// Replaces the empty path, which is the last ancestor of a relative path, with `.`.
fn or_working_directory(path: &Path) -> &Path {
    if path.as_os_str().is_empty() { Path::new(".") } else { path }
}

/// The size above which a removed file is closed in the background.
const SLOW_CLOSE_BYTES: u64 = 256 << 20;

/// A file that is open until it is dropped.
#[derive(Debug)]
struct RealFile {
    file: Option<File>,
    /// The disk, if it is pinned.
    pinned: Option<RealDisk>,
}

impl RealFile {
    const fn file(&self) -> &File {
        self.file.as_ref().expect("only `drop` takes the file")
    }

    /// Closing a removed file frees its blocks, which takes seconds for gigabytes.
    fn is_slow_to_close(&self) -> bool {
        self.file().metadata().is_ok_and(|it| it.nlink() == 0 && it.len() > SLOW_CLOSE_BYTES)
    }
}

impl Drop for RealFile {
    fn drop(&mut self) {
        // The last reader of a replaced checkpoint may be a task that also carries heartbeats.
        if self.is_slow_to_close() {
            let file = self.file.take();
            // If no thread can be started, this thread closes the file.
            let _ = thread::Builder::new().name("quorate-close".into()).spawn(|| drop(file));
        }
    }
}

impl DiskFile for RealFile {
    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.file().read_exact_at(bytes, offset)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.file().write_all_at(bytes, offset)
    }

    fn sync(&self) -> io::Result<()> {
        self.file().sync_data()?;
        self.pinned.as_ref().map_or(Ok(()), RealDisk::check_root)
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.file().metadata()?.len())
    }

    fn allocated_bytes(&self) -> io::Result<u64> {
        Ok(self.file().metadata()?.blocks().saturating_mul(512))
    }

    fn set_len(&self, bytes: u64) -> io::Result<()> {
        self.file().set_len(bytes)
    }

    #[cfg(target_os = "linux")]
    fn evict_cache(&self) {
        // If the kernel refuses the advice, reads still succeed.
        let _ = rustix::fs::fadvise(self.file(), 0, None, rustix::fs::Advice::DontNeed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_system_without_locks_is_explained() {
        let message = |errno: Errno| lock_error(TryLockError::Error(errno.into())).to_string();
        assert!(message(Errno::NOLCK).contains("local disk"));
        assert!(message(Errno::OPNOTSUPP).contains("local disk"));
        assert!(!message(Errno::IO).contains("local disk"));
    }

    #[test]
    fn each_directory_with_a_new_name_is_synced() {
        let root = tempfile::tempdir().unwrap();
        let (a, b) = (root.path().join("a"), root.path().join("a/b"));
        assert_eq!(parents_of_new(&b.join("c")), [&b, &a, root.path()]);
        assert!(parents_of_new(root.path()).is_empty());
        assert_eq!(parents_of_new(Path::new("nobody has this")), [Path::new(".")]);
        let disk = RealDisk::new(b.join("c"));
        disk.create_dir_all("").unwrap();
        disk.create_dir_all("").unwrap();
        assert!(b.join("c").is_dir());
    }

    #[test]
    fn sync_dir_reopens_a_replaced_directory() {
        let root = tempfile::tempdir().unwrap();
        let (disk, path) = (RealDisk::new(root.path()), root.path().join("a"));
        let synced = || {
            disk.create_dir_all("a").unwrap();
            disk.sync_dir("a").unwrap();
            disk.directory(path.clone()).unwrap().metadata().unwrap().ino()
        };
        let first = synced();
        assert_eq!(synced(), first);
        fs::rename(&path, root.path().join("b")).unwrap();
        assert_eq!(disk.sync_dir("a").unwrap_err().kind(), io::ErrorKind::NotFound);
        assert_ne!(synced(), first);
    }

    #[test]
    fn pinned_disk_leaves_another_directory_at_its_path_alone() {
        let place = tempfile::tempdir().unwrap();
        let [root, hidden] = ["root", "hidden"].map(|name| place.path().join(name));
        let disk = RealDisk::pinned(&root);
        disk.create_dir_all("").unwrap();
        let open = disk.open("own", OpenMode::Create).unwrap();
        open.sync().unwrap();
        fs::rename(&root, &hidden).unwrap();
        assert_eq!(disk.list("").unwrap_err().kind(), io::ErrorKind::Other, "it is not empty");
        fs::create_dir(&root).unwrap();
        fs::write(root.join("own"), "").unwrap();
        assert!(disk.open("own", OpenMode::Write).is_err() && disk.create_dir_all("new").is_err());
        assert!(disk.rename("own", "new").is_err() && disk.remove("own").is_err());
        assert!(open.sync().is_err(), "a start would not find the write");
        fs::remove_dir_all(&root).unwrap();
        fs::rename(&hidden, &root).unwrap();
        disk.remove("own").unwrap();
    }

    #[test]
    fn only_a_large_file_that_is_removed_is_slow_to_close() {
        let named = tempfile::NamedTempFile::new().unwrap();
        let file = RealFile { file: Some(named.reopen().unwrap()), pinned: None };
        file.set_len(SLOW_CLOSE_BYTES + 1).unwrap();
        assert!(!file.is_slow_to_close());
        drop(named);
        assert!(file.is_slow_to_close());
        file.set_len(SLOW_CLOSE_BYTES).unwrap();
        assert!(!file.is_slow_to_close());
    }

    #[test]
    fn guard_unlocks_despite_an_inherited_descriptor() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let open = || File::open(file.path()).unwrap();
        let locked = open();
        let inherited = locked.try_clone().unwrap();
        locked.try_lock().unwrap();
        drop(Locked(locked));
        open().try_lock().unwrap();
        drop(inherited);
    }
}
