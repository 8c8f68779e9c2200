//! The state machine around a database.

use std::fmt;
use std::io::Read;
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError, RwLock};

use quorate_replicator::application::{Application, Culprit, Step};
use quorate_replicator::own_disk::{Answer, Directory, Export, OwnDisk, Readers};
use quorate_replicator::{
    Batch, BatchFrame, Bytes, CheckpointPairs, CheckpointReader, Frame, GroupId, Outcomes, Pair,
    RestoreError, ShardKey, StateMachine,
};
use quorate_shard::state::wire::{Encoding, check_received};
use quorate_shard::state::{Codec, Context};

use super::contract::{self, Database};
use super::wire::{body, decode};

/// The state machine of a [`Database`], for `Node::open_with` and `App::with_machine`.
///
/// It needs one of the built-in drivers, or another driver with an engine.
pub struct Machine<D: Database> {
    open: Arc<Open<D>>,
    readers: Arc<GroupReaders<D>>,
    /// The entry of this group in `readers`.
    reader: Slot<D>,
    /// The directory comes last, because it must outlive the database.
    opened: Option<(D, Directory)>,
    /// Why a command has failed. No further command or commit reaches the database.
    failure: Option<String>,
    /// The slot and the namespace of the running command. They stay after a panic.
    running: Option<(u32, ShardKey)>,
}

type Open<D> = dyn Fn(&Path) -> contract::Result<D> + Send + Sync;

/// The reader of a database, while that is open. Each query holds the lock.
type Slot<D> = Arc<RwLock<Option<<D as Database>::Reader>>>;

/// The readers of a node, by group.
struct GroupReaders<D: Database>(Mutex<Vec<Slot<D>>>);

impl<D: Database> Machine<D> {
    /// Creates a machine whose `open` opens the database in a directory, or creates an empty one.
    ///
    /// The directory exists, and belongs to one group. It is `database/g0` and so on in the data
    /// directory, or a temporary one. The database must keep all its files in it.
    pub fn new(open: impl Fn(&Path) -> contract::Result<D> + Send + Sync + 'static) -> Self {
        Self::for_next_group(Arc::new(open), Arc::new(GroupReaders(Mutex::default())))
    }

    fn for_next_group(open: Arc<Open<D>>, readers: Arc<GroupReaders<D>>) -> Self {
        let reader = Slot::<D>::default();
        readers.0.lock().unwrap_or_else(PoisonError::into_inner).push(Arc::clone(&reader));
        Self { open, readers, reader, opened: None, failure: None, running: None }
    }

    fn database(&mut self) -> &mut D {
        let unopened = "this driver does not open databases; use one that has an engine";
        &mut self.opened.as_mut().expect(unopened).0
    }

    /// Returns the encoded reply, which is empty if it is too large or cannot be encoded.
    fn apply_frame(&mut self, batch: &Batch<'_>, next: &BatchFrame) -> contract::Result<Vec<u8>> {
        let command = decode::<D, _>("command", &next.frame.payload)?;
        let context = Context::new(next.frame.shard.clone(), batch.position(next), batch.log_time);
        let reply = self.database().apply(command, &context)?;
        Ok(Encoding::of(body::<D>(&next.frame.payload)).encode_limited(&reply).unwrap_or_default())
    }

    /// Runs `change` while no query does, and then replaces the reader.
    fn without_reader(
        &mut self,
        change: impl FnOnce(&mut D) -> Result<(), String>,
    ) -> Result<(), String> {
        let slot = Arc::clone(&self.reader);
        let mut reader = slot.write().unwrap_or_else(PoisonError::into_inner);
        *reader = None;
        change(self.database())?;
        *reader = Some(self.database().reader().map_err(failed("reader"))?);
        Ok(())
    }
}

/// Returns a function that names the failed method, and all causes of its error.
fn failed(method: &str) -> impl FnOnce(Box<dyn std::error::Error + Send + Sync>) -> String {
    move |error| {
        let mut message = format!("`{method}` returned: {error}");
        for cause in std::iter::successors(error.source(), |cause| cause.source()) {
            let cause = cause.to_string();
            if !message.contains(&cause) {
                message = format!("{message}: {cause}");
            }
        }
        message
    }
}

impl<D: Database> StateMachine for Machine<D> {
    fn apply(&mut self, batch: &Batch<'_>, outcomes: &mut Outcomes) {
        for frame in batch.frames {
            let mut reply = Vec::new();
            if self.failure.is_none() {
                self.running = Some((frame.slot, frame.frame.shard.clone()));
                match self.apply_frame(batch, frame).map_err(failed("apply")) {
                    Ok(encoded) => reply = encoded,
                    Err(cause) => self.failure = Some(format!("at index {}, {cause}", batch.index)),
                }
            }
            self.running = None;
            outcomes.answer(reply);
        }
    }

    fn knows(&self, frame: &Frame) -> Result<(), String> {
        decode::<D, D::Command>("command", &frame.payload).map(drop)
    }

    fn admits(&self, frame: &Frame, protocol: u8) -> Result<(), String> {
        check_received(Codec::of::<D::Command>(), body::<D>(&frame.payload), protocol)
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

    fn sibling(&mut self, _: GroupId) -> Option<Box<dyn StateMachine>> {
        Some(Box::new(Self::for_next_group(Arc::clone(&self.open), Arc::clone(&self.readers))))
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
}

impl<D: Database> OwnDisk for Machine<D> {
    fn open(&mut self, directory: Directory) -> Result<Vec<(Bytes, Bytes)>, String> {
        let database = (self.open)((*directory).as_ref()).map_err(failed("open"))?;
        self.opened = Some((database, directory));
        let records = self.database().records().map_err(failed("records"))?;
        self.without_reader(|_| Ok(()))?;
        Ok(records.into_iter().map(|(key, value)| (key.into(), value.into())).collect())
    }

    fn reopen(&mut self) -> Result<Vec<(Bytes, Bytes)>, String> {
        *self.reader.write().unwrap_or_else(PoisonError::into_inner) = None;
        let (database, directory) = self.opened.take().ok_or("the database is not open")?;
        drop(database);
        self.open(directory)
    }

    fn commit(&mut self, records: &[Pair]) -> Result<(), String> {
        self.failure.clone().map_or(Ok(()), Err)?;
        self.database().commit(records).map_err(failed("commit"))
    }

    fn flush(&mut self) -> Result<(), String> {
        self.database().flush().map_err(failed("flush"))
    }

    fn snapshot(&mut self) -> Result<Export, String> {
        let snapshot = self.database().snapshot().map_err(failed("snapshot"))?;
        Ok(Box::new(|writer| snapshot(writer).map_err(failed("snapshot"))))
    }

    fn install(&mut self, snapshot: &mut dyn Read, records: &[Pair]) -> Result<(), String> {
        self.without_reader(|database| {
            database.install(snapshot, records).map_err(failed("install"))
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
        *self.reader.write().unwrap_or_else(PoisonError::into_inner) = None;
    }
}

impl<D: Database> fmt::Debug for Machine<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Machine").field(&D::NAME).finish()
    }
}

impl<D: Database> Readers for GroupReaders<D> {
    fn answer(&self, group: GroupId, query: &[u8]) -> Option<Answer> {
        let encoding = Encoding::of(body::<D>(query));
        let query = match decode::<D, _>("query", query) {
            Ok(query) => query,
            Err(problem) => return Some(Answer::Invalid(problem)),
        };
        let slots = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let slot = Arc::clone(slots.get(group.number() as usize)?);
        drop(slots);
        let reader = slot.read().unwrap_or_else(PoisonError::into_inner);
        Some(
            match D::query(reader.as_ref()?, query).map(|answer| encoding.encode_limited(&answer)) {
                Ok(Ok(encoded)) => Answer::Encoded(encoded.into()),
                Ok(Err(problem)) => Answer::Invalid(format!("the answer {problem}")),
                Err(error) => Answer::Failed(failed("query")(error)),
            },
        )
    }
}

impl<D: Database> fmt::Debug for GroupReaders<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Readers").field(&D::NAME).finish()
    }
}
