//! Opens a node's stores in the required order: directory, databases, checkpoints, log.
//!
//! The shell then writes and syncs the log and stores checkpoints, on threads or in simulated
//! steps.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use quorate_replicator::{GroupId, OpenError, StateMachine};
use quorate_storage::{
    Body, CheckpointError, CheckpointMode, CheckpointStore, DataDir, DataDirError, DataMode, Disk,
    Identity, Log, LogConfig, LogError, Recovered, Summary, shell_word,
};

use crate::checkpoints::recovered::RecoveredCheckpoint;
use crate::database::OpenDatabase;

/// Minimum size of each group's checkpoint page cache.
const CACHE_BYTES_MIN: usize = 64 << 10;

/// A start reports its progress after this many bytes of checkpoints, or of log to replay.
const PROGRESS_BYTES: u64 = 64 << 20;

/// How the stores of a node are opened.
#[derive(Clone, Debug)]
pub struct StoresConfig {
    /// The id for a new store, which should be random. An existing store keeps its id.
    pub store: [u8; 16],
    /// Whether the directory may be created or modified.
    pub mode: DataMode,
    /// The log configuration.
    pub log: LogConfig,
    /// How many bytes of checkpoint pages stay in memory, for all groups together.
    pub checkpoint_cache_bytes: usize,
}

/// How much of the log must be left.
#[derive(Clone, Copy, PartialEq, Eq)]
enum LogNeeded {
    Whole,
    IntactPart,
}

/// An open data directory and its recovered contents.
#[derive(Debug)]
pub struct Stores {
    /// Holds the lock: drop it after everything else.
    pub directory: DataDir,
    /// The log, which all groups share.
    pub log: Log,
    /// The stores of each group, by group number.
    pub groups: Vec<GroupStores>,
}

/// The stored data of one group.
#[derive(Debug)]
pub struct GroupStores {
    /// The group's checkpoints.
    pub checkpoints: CheckpointStore,
    /// The group's recovered log.
    pub recovered: Recovered,
}

impl Stores {
    /// Opens the data directory at the root of `disk`, with the number of groups in `identity`.
    /// Error messages refer to it as `directory`.
    ///
    /// Installs any staged snapshot whose reset is already in the log.
    ///
    /// # Errors
    ///
    /// The directory has another identity, is in use, or is corrupt.
    pub fn open(
        disk: Arc<dyn Disk>,
        directory: &str,
        identity: &Identity,
        config: StoresConfig,
    ) -> Result<Self, OpenError> {
        let opened = DataDir::open(disk, identity, config.mode, config.store)
            .map_err(|error| data_dir_error(directory, error))?;
        Self::open_in(opened, directory, config)
    }

    /// Like [`open`](Self::open), and opens the databases of `machines`, one for each group.
    /// `path` is where `disk` is in the file system.
    ///
    /// # Errors
    ///
    /// As `open`, or a database is unreadable, belongs elsewhere, or is ahead of the log. No
    /// database has been written to.
    pub fn open_with_databases(
        disk: Arc<dyn Disk>,
        path: &Path,
        identity: &Identity,
        config: StoresConfig,
        machines: &mut [Box<dyn StateMachine>],
    ) -> Result<(Self, Vec<OpenDatabase>), OpenError> {
        let opened = DataDir::open(disk, identity, config.mode, config.store);
        Self::open_all(opened, path, config, machines, LogNeeded::Whole)
    }

    /// Opens the stores and the databases even if the log is short, corrupt or missing.
    /// The node may then have forgotten votes, so it must continue in a new timeline.
    ///
    /// # Errors
    ///
    /// As [`open`](Self::open), or a database is unreadable or belongs elsewhere.
    pub fn open_for_recovery(
        disk: Arc<dyn Disk>,
        path: &Path,
        identity: &Identity,
        config: StoresConfig,
        machines: &mut [Box<dyn StateMachine>],
    ) -> Result<(Self, Vec<OpenDatabase>), OpenError> {
        let opened = DataDir::open_for_recovery(disk, identity);
        Self::open_all(opened, path, config, machines, LogNeeded::IntactPart)
    }

    fn open_all(
        opened: Result<DataDir, DataDirError>,
        path: &Path,
        config: StoresConfig,
        machines: &mut [Box<dyn StateMachine>],
        needed: LogNeeded,
    ) -> Result<(Self, Vec<OpenDatabase>), OpenError> {
        let directory = &path.display().to_string();
        let refused = |error| data_dir_error(directory, error);
        let opened = opened.map_err(refused)?;
        let mut databases = Vec::with_capacity(machines.len());
        for (number, machine) in (0..).zip(machines) {
            let found = opened.database_dir(GroupId::new(number)).map_err(refused)?;
            let found = found.map(|relative| path.join(relative));
            let (group, machine) = (GroupId::new(number), &mut **machine);
            databases.push(OpenDatabase::new(group, machine, found, &opened, directory)?);
        }
        Ok((Self::recover(opened, directory, config, &databases, needed)?, databases))
    }

    /// Like [`open`](Self::open), for a directory that is already open.
    ///
    /// # Errors
    ///
    /// The log or a checkpoint is unreadable or corrupt.
    pub fn open_in(
        opened: DataDir,
        directory: &str,
        config: StoresConfig,
    ) -> Result<Self, OpenError> {
        Self::recover(opened, directory, config, &[], LogNeeded::Whole)
    }

    fn recover(
        mut opened: DataDir,
        directory: &str,
        config: StoresConfig,
        databases: &[OpenDatabase],
        needed: LogNeeded,
    ) -> Result<Self, OpenError> {
        let StoresConfig { store: _, mode, log, checkpoint_cache_bytes } = config;
        let refused = |error| data_dir_error(directory, error);
        let groups = opened.identity().groups;
        let checkpoint_mode = match mode {
            DataMode::ReadOnly => CheckpointMode::ReadOnly,
            DataMode::Create | DataMode::Existing => CheckpointMode::Create,
        };
        let cache_bytes = (checkpoint_cache_bytes / groups as usize).max(CACHE_BYTES_MIN);
        let checkpoint_error = |error| checkpoint_error(directory, error);
        let (mut checkpoints, mut unreported) = (BTreeMap::new(), 0);
        for group in (0..groups).map(GroupId::new) {
            let bytes = CheckpointStore::file_bytes(&*opened.disk(), group).unwrap_or(0);
            unreported += bytes;
            if unreported >= PROGRESS_BYTES {
                let (group, mib) = (group.number(), bytes >> 20);
                tracing::info!(target: "quorate::progress", "checking the checkpoint of g{group}: {mib} MiB");
                unreported = 0;
            }
            let store = CheckpointStore::open(opened.disk(), group, checkpoint_mode, cache_bytes)
                .map_err(checkpoint_error)?;
            checkpoints.insert(group, store);
        }
        // The log must reach the watermark that the checkpoints recorded as durable. A shorter log
        // was truncated, not torn by a crash.
        let newest = |store: &CheckpointStore| store.latest();
        let watermarks = checkpoints.values().filter_map(newest).map(|meta| meta.log_watermark);
        let watermark = watermarks.max().unwrap_or(0);
        // The same holds for the databases, which are usually further ahead.
        let furthest = databases.iter().max_by_key(|database| database.log_watermark());
        let furthest = furthest.filter(|database| database.log_watermark() > watermark);
        let watermark = furthest.map_or(watermark, OpenDatabase::log_watermark);
        // Skip the entries that a checkpoint covers. Read-only mode loads all entries.
        let floor = |(group, store): (&GroupId, &CheckpointStore)| {
            let (latest, database) = (store.latest(), databases.get(group.number() as usize));
            let has_state = latest.is_some() || database.is_some_and(|it| it.is_beyond(0));
            // A node that has lost its state has no snapshot to send. A lagging peer with a state
            // can only catch up from the log.
            let covered = latest.filter(|meta| !meta.position.is_empty()).map(|meta| meta.index);
            let floor = database.map(|it| it.floor(store)).or(covered);
            Some((*group, floor.filter(|_| has_state)?))
        };
        let floors = match mode {
            DataMode::ReadOnly => BTreeMap::new(),
            DataMode::Create | DataMode::Existing => checkpoints.iter().filter_map(floor).collect(),
        };
        let found = match needed {
            LogNeeded::Whole => opened.open_log(log, watermark, floors),
            LogNeeded::IntactPart => opened.open_log_for_recovery(log, floors),
        };
        let (log, mut recovered) = found.map_err(|error| match (furthest, error) {
            (Some(database), DataDirError::Log(error @ LogError::Corrupt { .. })) => {
                database.is_ahead_of_log(&error)
            }
            (_, error) => refused(error),
        })?;
        let entries = recovered.values().flat_map(|it| &it.entries);
        let bytes: u64 = entries
            .map(|it| if let Body::Frames(it) = &it.body { it.len() as u64 } else { 0 })
            .sum();
        if bytes >= PROGRESS_BYTES {
            tracing::info!(target: "quorate::progress", "read {} MiB of log to replay", bytes >> 20);
        }
        let mut groups = Vec::with_capacity(checkpoints.len());
        for (group, mut checkpoints) in checkpoints {
            let recovered = recovered.remove(&group).unwrap_or_default();
            checkpoints.recover_for(&recovered).map_err(checkpoint_error)?;
            let held = checkpoints.latest().map_or(0, |meta| meta.index);
            let database = databases.get(group.number() as usize);
            // A database does not depend on the checkpoint, which may have been replaced.
            let is_continued =
                database.is_some_and(|it| it.is_beyond(recovered.first.saturating_sub(2)));
            if recovered.first > held + 1 && !is_continued {
                return Err(OpenError::Corrupt {
                    problem: format!(
                        "the log of g{} begins at {} and its checkpoint ends at {held}: the file \
                         in `checkpoint` is missing or older than the log; restore the directory \
                         from a backup, or in a cluster remove the node and add it again",
                        group.number(),
                        recovered.first
                    ),
                });
            }
            let last = held.max(log.reader().last(group));
            if let Some(database) = database
                && database.is_beyond(last)
                && needed == LogNeeded::Whole
            {
                return Err(database.is_ahead_of_log(&format_args!("the log ends at index {last}")));
            }
            groups.push(GroupStores { checkpoints, recovered });
        }
        Ok(Self { directory: opened, log, groups })
    }
}

impl GroupStores {
    /// Returns the newest checkpoint, if there is one.
    ///
    /// # Errors
    ///
    /// The file cannot be read.
    pub fn checkpoint(&self) -> Result<Option<RecoveredCheckpoint>, OpenError> {
        let pin = self.checkpoints.pin().map_err(|error| checkpoint_error("checkpoints", error))?;
        Ok(pin.map(RecoveredCheckpoint::new))
    }

    /// Verifies the entire newest checkpoint against its digests.
    ///
    /// # Errors
    ///
    /// The checkpoint is unreadable or corrupt.
    pub fn verify(&mut self) -> Result<Summary, OpenError> {
        self.checkpoints.verify().map_err(|error| checkpoint_error("checkpoints", error))
    }
}

/// Converts a checkpoint error. I/O failures are not reported as corruption.
fn checkpoint_error(directory: &str, error: CheckpointError) -> OpenError {
    match error {
        CheckpointError::Io { .. }
        | CheckpointError::Faulted { .. }
        | CheckpointError::NoRoom { .. } => directory_error(directory, &error),
        error => OpenError::Corrupt { problem: error.to_string() },
    }
}

/// Converts a data directory error.
fn data_dir_error(directory: &str, error: DataDirError) -> OpenError {
    match error {
        DataDirError::OtherDriver { found, wanted } => OpenError::Directory {
            directory: directory.into(),
            problem: format!(
                "it was written by driver `{found}`, and the configuration says `{wanted}`: \
                 configure `{found}`, or pass the node's configuration with `--config`; to convert \
                 the data instead, run `quorate driver switch --to {wanted} --data-dir {}`, also \
                 with `--config` if the node has a configuration file",
                shell_word(directory)
            ),
        },
        DataDirError::Log(LogError::Corrupt { .. }) | DataDirError::Damaged { .. } => {
            OpenError::Corrupt { problem: error.to_string() }
        }
        error => directory_error(directory, &error),
    }
}

fn directory_error(directory: &str, error: &dyn std::fmt::Display) -> OpenError {
    OpenError::Directory { directory: directory.into(), problem: error.to_string() }
}
