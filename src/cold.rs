//! The scratch file and the thread for cold namespaces.

use std::io;
use std::path::Path;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, OnceLock, Weak};
use std::thread::JoinHandle;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_replicator::{Backend, Durability};
use quorate_shard::{ColdFile, ColdLimits, Shards, ShardsBuilder};
use quorate_storage::{Disk as _, DiskFile, OpenMode, RealDisk};

use crate::Config;
use crate::problem_kind::ProblemKind;
use crate::problems::Reports;

/// The name that the scratch file has in the data directory while it is being created.
const FILE_NAME: &str = "cold.tmp";

/// The disk space that the scratch file leaves free while no running node reports its own needs.
const RESERVED_BYTES: u64 = 256 << 20;

/// The node that shares out the disk, once it is open.
pub(crate) type DiskOwner = Arc<OnceLock<Weak<dyn Backend>>>;

/// The longest time between two checks of the memory limit.
const INTERVAL_MAX: Duration = Duration::from_secs(1);

/// Adds a scratch file to `shards` if the configuration enables cold namespaces.
pub(crate) fn configure(shards: ShardsBuilder, config: &Config, owner: DiskOwner) -> ShardsBuilder {
    if !is_enabled(config) {
        return shards;
    }
    let mut limits = ColdLimits::default();
    limits.memory_bytes = config.cold.memory_bytes;
    limits.namespace_bytes_max = config.cold.namespace_bytes_max;
    shards.cold(ScratchFile::new(&config.node.data_dir, owner), limits)
}

fn is_enabled(config: &Config) -> bool {
    config.cold.enabled && config.node.durability == Durability::Disk
}

/// A file without a name, so that it ends with the process, and no other process can share it.
#[derive(Debug)]
struct ScratchFile {
    disk: RealDisk,
    owner: DiskOwner,
    /// Created at the first write, because the data directory may not exist before.
    file: OnceLock<Box<dyn DiskFile>>,
}

impl ScratchFile {
    fn new(directory: &Path, owner: DiskOwner) -> Self {
        Self { disk: RealDisk::pinned(directory), owner, file: OnceLock::new() }
    }

    /// Checks that the file may grow, without taking what the log and the checkpoints want.
    fn check_growth(&self, growth: u64) -> io::Result<()> {
        let node = self.owner.get().and_then(Weak::upgrade);
        let wanted = node.map_or(RESERVED_BYTES, |node| node.admin().metrics().space.wanted_bytes);
        if self.disk.free_bytes().is_some_and(|free| free < wanted.saturating_add(growth)) {
            let problem = format!("the node needs the last {wanted} free bytes of the disk");
            return Err(io::Error::new(io::ErrorKind::StorageFull, problem));
        }
        Ok(())
    }

    fn file(&self) -> io::Result<&dyn DiskFile> {
        if let Some(file) = self.file.get() {
            return Ok(&**file);
        }
        // A crash may have left the name behind.
        self.remove_name()?;
        let file = self.disk.open(FILE_NAME, OpenMode::CreateNew)?;
        self.remove_name()?;
        Ok(&**self.file.get_or_init(|| file))
    }

    fn remove_name(&self) -> io::Result<()> {
        match self.disk.remove(FILE_NAME) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
            _ => Ok(()),
        }
    }
}

impl ColdFile for ScratchFile {
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let file = self.file()?;
        let growth = (offset + bytes.len() as u64).saturating_sub(file.len()?);
        if growth > 0 {
            self.check_growth(growth)?;
        }
        file.write_at(offset, bytes)
    }

    fn read_at(&self, offset: u64, bytes: &mut [u8]) -> io::Result<()> {
        self.file()?.read_at(offset, bytes)
    }
}

/// The thread that moves idle namespaces to disk. Dropping the handle signals it to end.
#[derive(Debug)]
pub(crate) struct Cooler(Mutex<Option<(mpsc::Sender<()>, JoinHandle<()>)>>);

impl Cooler {
    /// Starts the thread if the configuration enables cold namespaces.
    pub(crate) fn start(
        shards: &Shards,
        config: &Config,
        reports: &Arc<Reports>,
    ) -> io::Result<Option<Self>> {
        if !is_enabled(config) {
            return Ok(None);
        }
        let (shards, idle, reports) = (shards.clone(), config.cold.idle, Arc::clone(reports));
        let (stop, stopped) = mpsc::channel();
        let builder = std::thread::Builder::new().name("quorate-cold".into());
        let thread =
            builder.spawn(move || cool_until_stopped(&shards, idle, &reports, &stopped))?;
        Ok(Some(Self(Mutex::new(Some((stop, thread))))))
    }

    /// Ends the thread, and waits for its current sweep.
    pub(crate) fn stop(&self) {
        let running = self.0.lock().take();
        if let Some((stop, thread)) = running {
            drop(stop);
            // The panic hook has reported a panic, and the namespaces stayed in memory.
            let _ = thread.join();
        }
    }
}

fn cool_until_stopped(
    shards: &Shards,
    idle: Duration,
    reports: &Reports,
    stopped: &mpsc::Receiver<()>,
) {
    let interval = idle.clamp(Duration::from_millis(1), INTERVAL_MAX);
    let intervals = idle.as_nanos().div_ceil(interval.as_nanos());
    let intervals = u32::try_from(intervals).unwrap_or(u32::MAX);
    let mut is_failing = false;
    while stopped.recv_timeout(interval) == Err(RecvTimeoutError::Timeout) {
        let failure = shards.cool(intervals).err().map(|error| {
            format!(
                "idle namespaces stay in memory, because they cannot be written to the data \
                 directory: {error}"
            )
        });
        if let (Some(failure), false) = (&failure, is_failing) {
            tracing::warn!("{failure}");
        }
        is_failing = failure.is_some();
        reports.set(ProblemKind::ColdStoreFailing, failure);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scratch_file_has_no_name_and_leaves_reserved_space_alone() {
        let directory = tempfile::tempdir().unwrap();
        std::fs::write(directory.path().join(FILE_NAME), "left by a crash").unwrap();
        let file = ScratchFile::new(directory.path(), DiskOwner::default());
        file.write_at(0, b"first").unwrap();
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 0);

        let beyond = file.disk.free_bytes().unwrap() - RESERVED_BYTES / 2;
        assert_eq!(file.write_at(beyond, b"more").unwrap_err().kind(), io::ErrorKind::StorageFull);
        file.write_at(0, b"reuse").unwrap();
        let mut read = [0; 5];
        file.read_at(0, &mut read).unwrap();
        assert_eq!(&read, b"reuse");
    }
}
