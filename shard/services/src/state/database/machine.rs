//! The state machine around a database.
//!
//! The *database* belongs to the application, and keeps its own files. Beside its content, it
//! stores *records*: key-value pairs of the node, such as the log position. The *guards* check each
//! command first, for access rights, idempotency key and version.

use std::fmt;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;

use quorate_replicator::application::{Application, Culprit, Step};
use quorate_replicator::support::own_disk::{DatabaseError, Directory, Export, OwnDisk, Readers};
use quorate_replicator::{
    Batch, BatchFrame, Bytes, CheckpointPairs, CheckpointReader, Frame, GroupId, Outcomes, Pair,
    Position, RestoreError, ShardKey, StateMachine,
};
use quorate_shard::Guards;
use quorate_shard::state::Context;
use quorate_shard::state::wire::Encoding;

use super::checksum::Checksum;
use super::contract::{self, Database};
use super::outline::Outline;
use super::readers::{GroupReaders, Slot};
use super::stored_guards::StoredGuards;
use super::wire::decode_body;
use crate::state::verifier::VERIFIER;

const UNOPENED: &str = "this driver does not open databases; use one that has an engine";

/// The state machine of a [`Database`], for `Node::open_with` and `App::with_machine`.
///
/// It needs one of the built-in drivers, or another driver with an engine.
pub struct Machine<D: Database> {
    open: Arc<Open<D>>,
    readers: Arc<GroupReaders<D>>,
    /// The entry of this group in `readers`.
    slot: Arc<Slot<D>>,
    guards: StoredGuards,
    /// The end of the last batch.
    applied: Option<Position>,
    /// The directory comes last, because it must outlive the database.
    opened: Option<(D, Directory)>,
    /// The batch index and the error of a failed command. After a failure, no further command or
    /// commit reaches the database.
    failure: Option<(u64, Arc<DatabaseError>)>,
    checksum: Checksum,
    /// The slot and the namespace of the running command. They stay after a panic.
    running: Option<(u32, ShardKey)>,
}

type Open<D> = dyn Fn(&Path) -> contract::Result<D> + Send + Sync;

impl<D: Database> Machine<D> {
    /// Creates a machine whose `open` opens the database in a directory, or creates an empty one.
    ///
    /// The directory exists, and belongs to one group. It is `database/g0` and so on in the data
    /// directory, or a temporary one. The database must keep all its files in it.
    pub fn new(open: impl Fn(&Path) -> contract::Result<D> + Send + Sync + 'static) -> Self {
        let (guards, shards) = Guards::new::<Outline<D>>(D::NAME, VERIFIER);
        Self::for_next_group(Arc::new(open), Arc::new(GroupReaders::new(shards)), guards)
    }

    fn for_next_group(open: Arc<Open<D>>, readers: Arc<GroupReaders<D>>, guards: Guards) -> Self {
        let (slot, guards) = (readers.add(), StoredGuards::new(guards));
        Self {
            open,
            readers,
            slot,
            guards,
            applied: None,
            opened: None,
            failure: None,
            checksum: Checksum::default(),
            running: None,
        }
    }

    fn set_committed(&self, position: Option<Position>) {
        *self.slot.committed.write() = position;
    }

    fn database(&mut self) -> &mut D {
        &mut self.opened.as_mut().expect(UNOPENED).0
    }

    /// Runs `change` while no query does, and then replaces the reader.
    fn without_reader(
        &mut self,
        change: impl FnOnce(&mut D) -> Result<(), DatabaseError>,
    ) -> Result<(), DatabaseError> {
        let slot = Arc::clone(&self.slot);
        let mut reader = slot.reader.write();
        *reader = None;
        self.set_committed(None);
        change(self.database())?;
        *reader = Some(self.database().reader().map_err(DatabaseError::failed("reader"))?);
        Ok(())
    }
}

/// Returns the encoded reply, which is empty if it is too large or cannot be encoded.
fn run<D: Database>(
    database: &mut D,
    command: &[u8],
    context: &Context,
    protocol: u8,
) -> contract::Result<Vec<u8>> {
    let reply = database.apply(decode_body::<D, _>("command", command)?, context)?;
    Ok(Encoding::of(command).under(protocol).encode_limited(&reply).unwrap_or_default())
}

impl<D: Database> StateMachine for Machine<D> {
    fn apply(&mut self, batch: &Batch<'_>, outcomes: &mut Outcomes) {
        self.checksum.follow(outcomes.protocol());
        let Self { guards, opened, failure, running, .. } = self;
        let protocol = outcomes.protocol();
        let mut run = |item: &BatchFrame, command: &[u8], context: &Context| {
            if failure.is_some() {
                return Vec::new();
            }
            *running = Some((item.slot, item.frame.shard.clone()));
            let reply = run(&mut opened.as_mut().expect(UNOPENED).0, command, context, protocol);
            *running = None;
            let fail = |cause| *failure = Some((batch.index, Arc::new(cause)));
            reply.map_err(DatabaseError::failed("apply")).map_err(fail).unwrap_or_default()
        };
        guards.guards.apply(batch, outcomes, &mut run);
        let Batch { group, epoch, index, .. } = *batch;
        self.applied = Some(Position { group, epoch, index, slot: u32::MAX });
    }

    fn knows(&self, frame: &Frame) -> Result<(), String> {
        let command = self.guards.guards.command_in(frame).map_err(|error| error.to_string())?;
        if let Some(command) = command {
            decode_body::<D, D::Command>("command", command).map_err(|error| error.to_string())?;
        }
        self.guards.guards.knows(frame)
    }

    fn validate(&self, frame: &Frame) -> Result<(), String> {
        self.guards.guards.validate(frame)
    }

    fn admits(&self, frame: &Frame, _protocol: u8) -> Result<(), String> {
        self.guards.guards.admits(frame)
    }

    fn application(&mut self) -> Option<&mut dyn Application> {
        Some(self)
    }

    fn begin_checkpoint(&mut self) -> CheckpointPairs {
        Box::new(std::iter::empty())
    }

    fn restore(&mut self, _: &mut dyn CheckpointReader) -> Result<(), RestoreError> {
        Ok(())
    }

    fn name(&self) -> String {
        format!("database:{}", D::NAME)
    }

    fn sibling(&mut self, group: GroupId) -> Option<Box<dyn StateMachine>> {
        let (open, readers) = (Arc::clone(&self.open), Arc::clone(&self.readers));
        Some(Box::new(Self::for_next_group(open, readers, self.guards.guards.sibling(group))))
    }

    fn own_disk(&mut self) -> Option<&mut dyn OwnDisk> {
        Some(self)
    }
}

impl<D: Database> Application for Machine<D> {
    fn take_culprit(&mut self) -> Option<Culprit> {
        let (slot, namespace) = self.running.take()?;
        let description = format!("a command of database `{}` in {namespace}", D::NAME);
        Some(Culprit { step: Step::Frame(slot), description })
    }

    fn restored_under(&mut self, protocol: u8) {
        self.guards.guards.restored_under(protocol);
    }

    fn steps_in(&self, _: std::ops::RangeInclusive<u64>) -> Option<String> {
        Some(format!("a command of database `{}`", D::NAME))
    }

    fn restored_at(&mut self, position: Position) {
        self.set_committed(Some(position));
    }
}

impl<D: Database> OwnDisk for Machine<D> {
    /// Opens the application's database in `directory`, and returns its *records*: the bookkeeping
    /// that the node stores in it, such as the log position and client sessions.
    fn open(&mut self, directory: Directory) -> Result<Vec<(Bytes, Bytes)>, DatabaseError> {
        // Close the database first if it is open: a node reopens its files after it has repaired
        // them.
        *self.slot.reader.write() = None;
        self.opened = None;
        let database = (self.open)((*directory).as_ref()).map_err(DatabaseError::failed("open"))?;
        self.opened = Some((database, directory));
        let records = self.database().records().map_err(DatabaseError::failed("records"))?;
        let mut records =
            Vec::from_iter(records.into_iter().map(|(key, it)| (key.into(), it.into())));
        // This also removes the record that holds the checksum.
        self.checksum = Checksum::verify(&mut records)?;
        let pairs = records.iter().map(|(key, value)| (key, value));
        self.guards.restore(pairs).map_err(DatabaseError::MachineRecords)?;
        // `without_reader` runs a closure, and then opens the reader that serves queries. Only the
        // second step is needed here.
        self.without_reader(|_| Ok(()))?;
        // A database without records is new, so queries see it at the start of the log.
        if records.is_empty() {
            self.set_committed(Some(Position::origin(GroupId::new(0))));
        }
        Ok(records)
    }

    fn reopen(&mut self) -> Result<Vec<(Bytes, Bytes)>, DatabaseError> {
        *self.slot.reader.write() = None;
        let (database, directory) = self.opened.take().ok_or(DatabaseError::NotOpen)?;
        drop(database);
        self.open(directory)
    }

    /// Commits the commands applied since the last commit, in one transaction with `records`. Fails
    /// if one of those commands has failed.
    ///
    /// Records are the node's bookkeeping, such as the log position and client sessions. This adds
    /// those of `self.guards`, which has the access rules and idempotency keys.
    fn commit(&mut self, records: &[Pair]) -> Result<(), DatabaseError> {
        if let Some((index, source)) = self.failure.clone() {
            return Err(DatabaseError::NotApplied { index, source });
        }
        let (guard_records, slot) = (self.guards.take_changes(), Arc::clone(&self.slot));
        // Append a record with the new checksum of all records.
        let records = self.checksum.seal([records, &guard_records].concat());
        // Queries report `committed` as the position of what they read. Hold its lock during the
        // commit, so that the content and the position change together.
        let mut committed = slot.committed.write();
        self.database().commit(&records).map_err(DatabaseError::failed("commit"))?;
        *committed = self.applied.take().or(*committed);
        Ok(())
    }

    fn flush(&mut self) -> Result<(), DatabaseError> {
        self.database().flush().map_err(DatabaseError::failed("flush"))
    }

    fn snapshot(&mut self) -> Result<Export, DatabaseError> {
        let snapshot = self.database().snapshot().map_err(DatabaseError::failed("snapshot"))?;
        Ok(Box::new(|writer| snapshot(writer).map_err(DatabaseError::failed("snapshot"))))
    }

    fn machine_records(&self) -> Vec<Pair> {
        self.guards.records()
    }

    fn install(&mut self, snapshot: &mut dyn Read, records: &[Pair]) -> Result<(), DatabaseError> {
        // Queries must never see new content under the old rules.
        let pairs = records.iter().filter_map(|pair| Some((&pair.key, pair.value.as_ref()?)));
        self.guards.restore(pairs).map_err(DatabaseError::MachineRecords)?;
        self.checksum.clear();
        let records = self.checksum.seal(records.to_vec());
        self.without_reader(|database| {
            database.install(snapshot, &records).map_err(DatabaseError::failed("install"))
        })
    }

    fn has_canonical_snapshots(&self) -> bool {
        D::HAS_CANONICAL_SNAPSHOTS
    }

    fn readers(&self) -> Option<Arc<dyn Readers>> {
        Some(Arc::clone(&self.readers) as _)
    }
}

impl<D: Database> Drop for Machine<D> {
    fn drop(&mut self) {
        // Handles outlive the node, and must not keep its files open.
        *self.slot.reader.write() = None;
    }
}

impl<D: Database> fmt::Debug for Machine<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Machine").field(&D::NAME).finish()
    }
}
