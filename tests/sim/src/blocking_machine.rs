//! A state machine that works in jobs, with or without a database.
//!
//! With a database, the namespaces in memory are only a cache for the checkers. Each commit writes
//! their changes to redb on the simulated disk, and a start reads them from there.

use std::io::Read;
use std::sync::Arc;

use bytes::Bytes;
use quorate_conformance::database::{Redb, RedbQuery};
use quorate_replicator::support::own_disk::{DatabaseError, Directory, Export, OwnDisk, Readers};
use quorate_replicator::{
    Batch, CheckpointPairs, CheckpointReader, Frame, LogTime, Outcomes, Pair, RestoreError,
    StateMachine,
};
use quorate_services::state::database::{Database as _, Result as DatabaseResult};
use quorate_storage::SimDisk;

use crate::workload::Workload;

/// The directory of the only group's database.
const DIRECTORY: &str = "database/g0";

/// The file of that database.
pub(crate) const DATABASE_FILE: &str = "database/g0/data";

/// In half of the starts, one commit in this many is durable without a flush, so that nodes resume
/// between checkpoints.
const DURABLE_INTERVAL: u32 = 5;

#[derive(Debug)]
pub(crate) struct BlockingMachine {
    machine: Box<dyn StateMachine>,
    /// Otherwise only checkpoints block, as those of a replicated type do.
    always_blocks: bool,
    /// `None` without a database.
    disk: Option<SimDisk>,
    database: Option<Redb>,
    /// `None` if only flushes are durable.
    commits: Option<u32>,
}

impl BlockingMachine {
    /// Wraps `machine` if the workload asks for that. `seed` is that of the node's start.
    pub(crate) fn wrap(
        machine: Box<dyn StateMachine>,
        workload: Workload,
        disk: &SimDisk,
        seed: u64,
    ) -> Box<dyn StateMachine> {
        if !workload.has_jobs() {
            return machine;
        }
        let disk = (workload == Workload::Database).then(|| disk.clone());
        let always_blocks = !seed.is_multiple_of(4);
        let commits = (seed / 4).is_multiple_of(2).then_some(0);
        Box::new(Self { machine, always_blocks, disk, database: None, commits })
    }

    fn call<T>(
        &mut self,
        method: &'static str,
        call: impl FnOnce(&mut Redb) -> DatabaseResult<T>,
    ) -> Result<T, DatabaseError> {
        call(self.database.as_mut().expect("the database is open"))
            .map_err(DatabaseError::failed(method))
    }

    /// Fills the namespaces from the database.
    fn load(&mut self) -> Result<(), DatabaseError> {
        let pairs =
            self.call("query", |redb| Redb::query(&redb.reader()?, RedbQuery::default()))?;
        if pairs.is_empty() {
            return Ok(());
        }
        self.machine.restore(&mut Listed(pairs.into_iter())).map_err(DatabaseError::MachineRecords)
    }
}

impl Drop for BlockingMachine {
    fn drop(&mut self) {
        if let Some(database) = self.database.take() {
            database.kill();
        }
    }
}

impl StateMachine for BlockingMachine {
    fn apply(&mut self, batch: &Batch<'_>, outcomes: &mut Outcomes) {
        self.machine.apply(batch, outcomes);
    }

    fn knows(&self, frame: &Frame) -> Result<(), String> {
        self.machine.knows(frame)
    }

    fn validate(&self, frame: &Frame) -> Result<(), String> {
        self.machine.validate(frame)
    }

    fn next_deadline(&self) -> Option<LogTime> {
        self.machine.next_deadline()
    }

    fn begin_checkpoint(&mut self) -> CheckpointPairs {
        self.machine.begin_checkpoint()
    }

    fn restore(&mut self, reader: &mut dyn CheckpointReader) -> Result<(), RestoreError> {
        if self.disk.is_some() { Ok(()) } else { self.machine.restore(reader) }
    }

    fn name(&self) -> String {
        self.machine.name()
    }

    fn may_block(&self) -> bool {
        self.always_blocks
    }

    fn checkpoint_may_block(&self) -> bool {
        true
    }

    fn own_disk(&mut self) -> Option<&mut dyn OwnDisk> {
        self.disk.is_some().then_some(self)
    }
}

impl OwnDisk for BlockingMachine {
    fn open(&mut self, _: Directory) -> Result<Vec<(Bytes, Bytes)>, DatabaseError> {
        let disk = self.disk.as_ref().expect("the machine has a database");
        self.database =
            Some(Redb::open_on(disk, DIRECTORY).map_err(DatabaseError::failed("open"))?);
        self.load()?;
        let records = self.call("records", Redb::records)?.into_iter();
        Ok(records.map(|(key, value)| (key.into(), value.into())).collect())
    }

    fn commit(&mut self, records: &[Pair]) -> Result<(), DatabaseError> {
        let changes = self.machine.begin_checkpoint();
        self.call("commit", |redb| redb.change(changes).and_then(|()| redb.commit(records)))?;
        self.commits = self.commits.map(|commits| (commits + 1) % DURABLE_INTERVAL);
        if self.commits == Some(0) { self.flush() } else { Ok(()) }
    }

    fn flush(&mut self) -> Result<(), DatabaseError> {
        self.call("flush", Redb::flush)
    }

    fn snapshot(&mut self) -> Result<Export, DatabaseError> {
        let snapshot = self.call("snapshot", Redb::snapshot)?;
        Ok(Box::new(|writer| snapshot(writer).map_err(DatabaseError::failed("snapshot"))))
    }

    fn install(&mut self, snapshot: &mut dyn Read, records: &[Pair]) -> Result<(), DatabaseError> {
        self.call("install", |redb| redb.install(snapshot, records))?;
        self.load()
    }

    fn has_canonical_snapshots(&self) -> bool {
        true
    }

    fn readers(&self) -> Option<Arc<dyn Readers>> {
        None
    }
}

struct Listed(std::vec::IntoIter<(Bytes, Bytes)>);

impl CheckpointReader for Listed {
    fn next(&mut self) -> Result<Option<(Bytes, Bytes)>, RestoreError> {
        Ok(self.0.next())
    }
}
