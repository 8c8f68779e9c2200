//! Opens a node's stores in the required order: directory, checkpoints, log.
//!
//! The shell then writes and syncs the log and stores checkpoints, on threads or in simulated
//! steps.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quorate_replicator::{CheckpointPairs, CheckpointReader, OpenError, Pair, RestoreError};
use quorate_storage::{
    CheckpointError, CheckpointMeta, CheckpointMode, CheckpointStore, CheckpointWrite, DataDir,
    DataDirError, DataMode, Disk, Group, Identity, Log, LogConfig, LogError, PairReader, Pin,
    Recovered, Summary, shell_word,
};

use crate::effects::CheckpointJob;
use crate::start::StoredCheckpoint;

/// Minimum size of each group's checkpoint page cache.
const CACHE_BYTES_MIN: usize = 64 << 10;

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

    /// Like [`open`](Self::open), for a directory that is already open.
    ///
    /// # Errors
    ///
    /// The log or a checkpoint is unreadable or corrupt.
    pub fn open_in(
        mut opened: DataDir,
        directory: &str,
        config: StoresConfig,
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
        let mut checkpoints = BTreeMap::new();
        for group in (0..groups).map(Group::new) {
            let store = CheckpointStore::open(opened.disk(), group, checkpoint_mode, cache_bytes)
                .map_err(checkpoint_error)?;
            checkpoints.insert(group, store);
        }
        // The log must reach the watermark that the checkpoints recorded as durable. A shorter log
        // was truncated, not torn by a crash.
        let newest = |store: &CheckpointStore| store.latest();
        let watermark =
            checkpoints.values().filter_map(newest).map(|meta| meta.log_watermark).max();
        // Skip the entries that a checkpoint covers. Read-only mode loads all entries.
        let floors = match mode {
            DataMode::ReadOnly => BTreeMap::new(),
            DataMode::Create | DataMode::Existing => checkpoints
                .iter()
                .filter_map(|(group, store)| Some((*group, store.latest()?.index)))
                .collect(),
        };
        let (log, mut recovered) =
            opened.open_log(log, watermark.unwrap_or(0), floors).map_err(refused)?;
        let mut groups = Vec::with_capacity(checkpoints.len());
        for (group, mut checkpoints) in checkpoints {
            let recovered = recovered.remove(&group).unwrap_or_default();
            checkpoints.recover(recovered.reset).map_err(checkpoint_error)?;
            let held = checkpoints.latest().map_or(0, |meta| meta.index);
            if recovered.first > held + 1 {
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

impl CheckpointJob {
    /// Converts the job into a write for a checkpoint store. `log_watermark` is the number of a
    /// log block that is known to be durable.
    ///
    /// This reads all pairs, so do not call it on the thread that applies batches.
    pub fn into_write(self, log_watermark: u64) -> CheckpointWrite {
        let changes =
            |pairs: CheckpointPairs| pairs.map(|Pair { key, value }| (key, value)).collect();
        CheckpointWrite {
            meta: CheckpointMeta {
                index: self.index,
                position: self.words.into(),
                own: self.own.into(),
                mark: self.mark,
                state: self.state,
                log_watermark,
            },
            machine_pairs: changes(self.machine),
            host_pairs: changes(self.host),
        }
    }
}

/// A checkpoint that is being read.
#[derive(Debug)]
pub struct RecoveredCheckpoint {
    meta: CheckpointMeta,
    machine: CheckedPairs,
    host: CheckedPairs,
}

impl RecoveredCheckpoint {
    /// Starts reading a pinned checkpoint at its first pair.
    pub fn new(pin: Pin) -> Self {
        Self {
            meta: pin.meta().clone(),
            machine: CheckedPairs(PairReader::machine(&pin)),
            host: CheckedPairs(PairReader::host(&pin)),
        }
    }

    /// Returns the checkpoint in the form that a core restores. Its pairs can be read only once.
    pub fn stored(&mut self) -> StoredCheckpoint<'_> {
        StoredCheckpoint {
            index: self.meta.index,
            mark: self.meta.mark.clone(),
            state: self.meta.state,
            words: self.meta.position.clone(),
            own: self.meta.own.clone(),
            machine: &mut self.machine,
            host: &mut self.host,
        }
    }
}

/// The pairs of one table, which end with an error unless they match the checkpoint's digest.
#[derive(Debug)]
struct CheckedPairs(PairReader);

impl CheckedPairs {
    fn check_digest(&mut self) -> Result<(), RestoreError> {
        if self.0.is_intact() {
            return Ok(());
        }
        Err(RestoreError::new(
            "the checkpoint is damaged: its pairs do not match its digests; restore this node from \
             another one or from a backup",
        ))
    }
}

impl CheckpointReader for CheckedPairs {
    fn next(&mut self) -> Result<Option<(Bytes, Bytes)>, RestoreError> {
        match self.0.next_pair().map_err(unreadable)? {
            // A machine may keep a pair, which must not keep a whole chunk alive.
            Some((key, value)) => {
                Ok(Some((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value))))
            }
            None => self.check_digest().map(|()| None),
        }
    }

    fn visit_pairs(
        &mut self,
        visit: &mut dyn FnMut(&[u8], &[u8]) -> Result<(), RestoreError>,
    ) -> Result<(), RestoreError> {
        while let Some((key, value)) = self.0.next_pair().map_err(unreadable)? {
            visit(key, value)?;
        }
        self.check_digest()
    }
}

fn unreadable(error: CheckpointError) -> RestoreError {
    RestoreError::new(error.to_string())
}
