//! Answers the queries of a node from the readers of its databases.

use std::any::Any;
use std::fmt;
use std::sync::Arc;

use parking_lot::{Mutex, RwLock};
use quorate_replicator::support::own_disk::{Answer, DatabaseError, Readers};
use quorate_replicator::{GroupId, Position};
use quorate_shard::state::wire::Encoding;
use quorate_shard::{Shards, envelope};
use serde_bytes::Bytes as ByteString;

use super::contract::Database;
use super::wire::{WITH_POSITION, body, decode};

/// What the queries of one group share with its machine.
pub(super) struct Slot<D: Database> {
    /// The reader, while the database is open. Each query holds the lock.
    pub(super) reader: RwLock<Option<D::Reader>>,
    /// The position of the last commit, unless it is unknown yet. A query that reports it holds the
    /// lock, and so does each commit.
    pub(super) committed: RwLock<Option<Position>>,
}

/// The readers of a node, by group.
pub(super) struct GroupReaders<D: Database> {
    slots: Mutex<Vec<Arc<Slot<D>>>>,
    guards: Shards,
}

impl<D: Database> GroupReaders<D> {
    pub(super) fn new(guards: Shards) -> Self {
        Self { slots: Mutex::default(), guards }
    }

    /// Adds the slot of the next group.
    pub(super) fn add(&self) -> Arc<Slot<D>> {
        let slot = Arc::new(Slot { reader: RwLock::new(None), committed: RwLock::new(None) });
        self.slots.lock().push(Arc::clone(&slot));
        slot
    }
}

impl<D: Database> Readers for GroupReaders<D> {
    fn answer(&self, group: GroupId, query: &[u8]) -> Option<Answer> {
        let positioned = query.strip_prefix(&[WITH_POSITION]);
        let query = positioned.unwrap_or(query);
        let encoding = Encoding::of(body::<D>(query).unwrap_or_default());
        let query = match decode::<D, _>("query", query) {
            Ok(query) => query,
            Err(problem) => return Some(Answer::Invalid(problem.to_string())),
        };
        let slots = self.slots.lock();
        let slot = Arc::clone(slots.get(group.number() as usize)?);
        drop(slots);
        let reader = slot.reader.read();
        let committed = positioned.map(|_| slot.committed.read());
        let encoded = match D::query(reader.as_ref()?, query).map(|it| encoding.encode_answer(&it))
        {
            Ok(Ok(encoded)) => encoded,
            Ok(Err(problem)) => return Some(Answer::Invalid(format!("the answer {problem}"))),
            Err(error) => {
                return Some(Answer::Failed(DatabaseError::failed("query")(error).to_string()));
            }
        };
        let Some(committed) = committed else { return Some(Answer::Encoded(encoded.into())) };
        let mut both = Vec::new();
        envelope::write_body(&mut both, &(*committed, ByteString::new(&encoded)));
        Some(Answer::Encoded(both.into()))
    }

    fn guards(&self) -> Option<&dyn Any> {
        Some(&self.guards)
    }
}

impl<D: Database> fmt::Debug for GroupReaders<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Readers").field(&D::NAME).finish()
    }
}
