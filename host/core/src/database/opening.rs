//! Opens a database, checks that it belongs to the log, and finds where its group resumes.

use std::collections::BTreeMap;
use std::fmt::Display;
use std::path::PathBuf;

use bytes::Bytes;
use quorate_driver_api::msgpack;
use quorate_replicator::support::own_disk::OwnDisk;
use quorate_replicator::{GroupId, OpenError, StateMachine};
use quorate_storage::{CheckpointMeta, CheckpointStore, CheckpointWrite, DataDir, Hex, Index};

use super::records::{Head, Records, RecordsError, Stamp};
use super::storing::{holds_export, install_export, store_export, store_position};
use crate::checkpoints::compaction::Piece;
use crate::checkpoints::local_metadata::LocalMetadata;
use crate::checkpoints::recovered::RecoveredCheckpoint;
use crate::panics::catch_panic;

/// What the host has found in the database of a group.
#[derive(Debug)]
pub struct OpenDatabase {
    group: GroupId,
    /// The data directory, for messages.
    directory: String,
    /// `None` if the database has never committed.
    records: Option<Records>,
    /// Whether the database has followed another log than that of the data directory.
    is_foreign: bool,
}

impl OpenDatabase {
    /// Opens the database of `machine` at `path`. Without a path, it counts as empty.
    pub(crate) fn new(
        group: GroupId,
        machine: &mut dyn StateMachine,
        path: Option<PathBuf>,
        data_dir: &DataDir,
        directory: &str,
    ) -> Result<Self, OpenError> {
        let mut this =
            Self { group, directory: directory.into(), records: None, is_foreign: false };
        let Some(path) = path else { return Ok(this) };
        let records = this.call(machine, |database| database.open(Box::new(path)))?;
        this.records = Records::decode(records).map_err(|problem| OpenError::Corrupt {
            problem: format!("the records in the database of {group} cannot be read: {problem}"),
        })?;
        let Some(Records { head, .. }) = &this.records else { return Ok(this) };
        let own = Stamp::new(data_dir, 0);
        if (head.stamp.cluster, head.group) != (own.cluster, group.number()) {
            return Err(this.unusable(format!(
                "it belongs to g{} of cluster {}, and this node to cluster {}; move it away",
                head.group,
                Hex(head.stamp.cluster),
                Hex(own.cluster),
            )));
        }
        this.is_foreign = head.stamp.store != own.store;
        Ok(this)
    }

    /// Returns the index of the last commit.
    fn index(&self) -> Index {
        self.records.as_ref().map_or(0, |records| records.head.index)
    }

    /// Returns whether the database follows this node's log, and claims a batch after `last`.
    pub(crate) fn is_beyond(&self, last: Index) -> bool {
        !self.is_foreign && self.index() > last
    }

    /// Returns the block that the log must reach.
    pub(crate) fn log_watermark(&self) -> u64 {
        let records = self.records.as_ref().filter(|_| !self.is_foreign);
        records.map_or(0, |records| records.head.stamp.log_watermark)
    }

    /// Returns the index up to which the group needs no entries of the log.
    pub(crate) fn floor(&self, store: &CheckpointStore) -> Index {
        let stored = store.latest().map_or(0, |meta| meta.index);
        if holds_export(&store.summary()) { stored } else { stored.min(self.index()) }
    }

    /// Explains a log that does not reach [`log_watermark`](Self::log_watermark), or is corrupt.
    pub(crate) fn is_ahead_of_log(&self, cause: &dyn Display) -> OpenError {
        let (group, index) = (self.group, self.index());
        OpenError::Corrupt {
            problem: format!(
                "{cause}. If the log is an older copy, the database of {group} at index {index} is \
                 ahead of it, and this node has forgotten votes, too. The database is unchanged"
            ),
        }
    }

    /// Returns whether the newest checkpoint is an export that the database has yet to install.
    ///
    /// # Errors
    ///
    /// The database has followed another log, and no such export replaces it.
    pub fn awaits_install(&self, store: &CheckpointStore) -> Result<bool, OpenError> {
        let awaits = self.floor(store) > self.index();
        if self.is_foreign && !awaits {
            return Err(self.unusable(
                "it was written by another node, or beside another log; move it away, and the \
                 node rebuilds it from its log or from a peer",
            ));
        }
        Ok(awaits)
    }

    /// Prepares the database for a running node, and returns the checkpoint to start from.
    /// `log_first` is the first index of the log.
    ///
    /// # Errors
    ///
    /// The database does not belong to the log, or the database or the disk fails.
    pub fn resume(
        mut self,
        machine: &mut dyn StateMachine,
        store: &CheckpointStore,
        log_first: Index,
        stamp: Stamp,
    ) -> Result<Option<RecoveredCheckpoint>, OpenError> {
        let resumed = if self.awaits_install(store)? {
            let group = self.group;
            tracing::warn!("the database of {group} installs a snapshot before the node starts");
            let pin = store.pin().map_err(|error| self.unusable(error))?;
            let export = RecoveredCheckpoint::new(pin.expect("the store holds an export"));
            self.call(machine, |database| install_export(self.group, database, export, stamp))?
        } else if log_first > self.index() + 1 {
            return Ok(Some(RecoveredCheckpoint::lost(store.latest())));
        } else {
            let Some((meta, sessions)) = self.take_checkpoint(store)? else { return Ok(None) };
            RecoveredCheckpoint::of_database(meta, sessions)
        };
        // The last commits may have survived the process only in the page cache.
        self.call(machine, |database| database.flush())?;
        let meta = CheckpointMeta { log_watermark: stamp.log_watermark, ..resumed.meta().clone() };
        let write = CheckpointWrite { meta, machine_pairs: Vec::new(), host_pairs: Vec::new() };
        store_position(store, &write).map_err(|error| self.unusable(error))?;
        Ok(Some(resumed))
    }

    /// Stores an export of the database in `target`, for a command that must not change the
    /// database. `store` has the checkpoints of the data directory, and may be `target`.
    ///
    /// # Errors
    ///
    /// The database has lost commits, or the database or the disk fails.
    pub fn export(
        mut self,
        machine: &mut dyn StateMachine,
        store: &CheckpointStore,
        target: &CheckpointStore,
    ) -> Result<(), OpenError> {
        let (group, index) = (self.group, self.index());
        if let Some(flushed) = store.latest().filter(|flushed| flushed.index > index) {
            return Err(OpenError::Corrupt {
                problem: format!(
                    "the database of {group} ends at index {index}, although it had flushed index \
                     {}; start the node, which rebuilds it from its log or from a peer",
                    flushed.index
                ),
            });
        }
        let Some((meta, sessions)) = self.take_checkpoint(store)? else { return Ok(()) };
        let host_pairs = sessions.into_iter().map(|(key, value)| (key, Some(value))).collect();
        let write = CheckpointWrite { meta, machine_pairs: Vec::new(), host_pairs };
        self.call(machine, |database| store_export(target, &write, database.snapshot()?, &|| false))
    }

    /// Returns the metadata and the sessions of a checkpoint at the last commit.
    #[allow(clippy::type_complexity, reason = "the two parts of a checkpoint")]
    fn take_checkpoint(
        &mut self,
        store: &CheckpointStore,
    ) -> Result<Option<(CheckpointMeta, Vec<(Bytes, Bytes)>)>, OpenError> {
        let Some(Records { head, omissions, sessions }) = self.records.take() else {
            return Ok(None);
        };
        // Only checkpoints record the size of the log.
        let log = match store.latest().filter(|stored| stored.index <= head.index) {
            Some(stored) => {
                let mut log = LocalMetadata::decode(&stored.own)?.log;
                let tail = log.last().filter(|_| stored.index < head.index);
                log.extend(tail.map(|last| Piece::unknown(stored.index + 1, last.last_at)));
                log
            }
            None => Vec::new(),
        };
        Ok(Some((meta_of(head, &omissions, log), sessions)))
    }

    /// Calls the database, and reports its error or panic.
    fn call<T, E: Display>(
        &self,
        machine: &mut dyn StateMachine,
        call: impl FnOnce(&mut dyn OwnDisk) -> Result<T, E>,
    ) -> Result<T, OpenError> {
        let database = machine.own_disk().expect("the machine has a database");
        catch_panic(|| call(database))
            .map_err(|panic| self.unusable(format_args!("a panic: {panic}")))?
            .map_err(|error| self.unusable(error))
    }

    fn unusable(&self, problem: impl Display) -> OpenError {
        let problem = format!("the database of {}: {problem}", self.group);
        OpenError::Directory { directory: self.directory.clone(), problem }
    }
}

fn meta_of(head: Head, omissions: &BTreeMap<Index, Vec<u32>>, log: Vec<Piece>) -> CheckpointMeta {
    CheckpointMeta {
        index: head.index,
        position: head.metadata,
        own: LocalMetadata { state: msgpack::encode(omissions), log }.encode().into(),
        mark: head.mark,
        state: head.history,
        log_watermark: head.stamp.log_watermark,
    }
}

/// Returns the checkpoint at the last commit of a database with these records, if it has one.
pub(crate) fn last_commit(
    records: Vec<(Bytes, Bytes)>,
) -> Result<Option<RecoveredCheckpoint>, RecordsError> {
    Ok(Records::decode(records)?.map(|Records { head, omissions, sessions }| {
        RecoveredCheckpoint::of_database(meta_of(head, &omissions, Vec::new()), sessions)
    }))
}
