//! Reading a checkpoint while newer ones are written.
//!
//! A *pin* is a view of a checkpoint that stays unchanged meanwhile. A checkpoint holds key-value
//! *pairs* in two tables.

use std::ops::Bound;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use redb::{
    AccessGuard, ReadOnlyTable, ReadableDatabase, ReadableTable as _, ReadableTableMetadata as _,
};

use super::database::Database;
use super::error::{CheckpointError, WRONG_PAIRS};
use super::first_error::FirstError;
use super::meta::{CheckpointMeta, decode_meta};
use super::seal::{PairsHash, seal};
use super::summary::Summary;
use super::tables::{HOST, MACHINE, META, META_KEY};
use crate::{Index, Seal};

/// One of the two tables of pairs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Table {
    /// The pairs of the state machine.
    Machine,
    /// The pairs of the framework itself, such as client sessions.
    Host,
}

/// An immutable view of a checkpoint. Cheap to clone, and usable from any thread.
///
/// The file cannot reclaim the space of a pinned checkpoint, unless the store
/// [revokes](super::CheckpointStore::revoke_older_pins) the pin.
#[derive(Clone)]
pub struct Pin {
    inner: Arc<Inner>,
}

struct Inner {
    meta: CheckpointMeta,
    summary: Summary,
    first_error: Arc<FirstError>,
    /// `None` once the pin is revoked. A running read keeps its own reference.
    tables: Mutex<Option<Arc<Tables>>>,
}

struct Tables {
    machine: ReadOnlyTable<&'static [u8], &'static [u8]>,
    host: ReadOnlyTable<&'static [u8], &'static [u8]>,
    // Declared last, so that the tables are dropped before the file is closed.
    _database: Arc<Database>,
}

/// The pins of a store that are neither dropped nor revoked.
#[derive(Debug, Default)]
pub(super) struct Pins(Mutex<Vec<Weak<Inner>>>);

impl Pins {
    pub(super) fn add(&self, pin: &Pin) {
        self.live().push(Arc::downgrade(&pin.inner));
    }

    pub(super) fn any(&self) -> bool {
        !self.live().is_empty()
    }

    pub(super) fn revoke_below(&self, index: Index) {
        let is_older =
            |pin: &mut Weak<Inner>| pin.upgrade().is_some_and(|it| it.meta.index < index);
        let older: Vec<_> = self.live().extract_if(.., is_older).collect();
        older.iter().filter_map(Weak::upgrade).for_each(|pin| *pin.tables.lock() = None);
    }

    fn live(&self) -> MutexGuard<'_, Vec<Weak<Inner>>> {
        let mut pins = self.0.lock();
        pins.retain(|pin| pin.strong_count() > 0);
        pins
    }
}

impl std::fmt::Debug for Pin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Pin").field("meta", &self.inner.meta).finish_non_exhaustive()
    }
}

impl Pin {
    /// Pins the current content of a file. `latest` is its last known checkpoint.
    pub(super) fn new(
        database: Arc<Database>,
        latest: (CheckpointMeta, Summary),
        path: &str,
        first_error: Arc<FirstError>,
    ) -> Result<Self, CheckpointError> {
        let (found, machine, host) = first_error.run("read a checkpoint", || {
            let transaction = database.begin_read()?;
            let found = transaction.open_table(META)?.get(META_KEY)?.map(|it| it.value().to_vec());
            Ok((found, transaction.open_table(MACHINE)?, transaction.open_table(HOST)?))
        })?;
        // A concurrent commit may be newer than `latest`.
        let (meta, summary) = match found {
            Some(bytes) => decode_meta(&bytes, path)?,
            None => latest,
        };
        let tables = Mutex::new(Some(Arc::new(Tables { machine, host, _database: database })));
        Ok(Self { inner: Arc::new(Inner { meta, summary, first_error, tables }) })
    }

    fn tables(&self) -> Result<Arc<Tables>, CheckpointError> {
        self.inner.tables.lock().clone().ok_or(CheckpointError::Revoked)
    }

    pub(super) fn check_not_revoked(&self) -> Result<(), CheckpointError> {
        self.tables().map(drop)
    }

    /// Returns the size of the pages of both tables. It reads all of them.
    pub(super) fn tree_bytes(&self) -> Result<u64, CheckpointError> {
        let tables = self.tables()?;
        self.inner.first_error.run("measure a checkpoint", || {
            let both = [tables.machine.stats()?, tables.host.stats()?];
            Ok(both
                .iter()
                .map(|it| it.stored_bytes() + it.metadata_bytes() + it.fragmented_bytes())
                .sum())
        })
    }

    /// Returns the metadata of the checkpoint.
    pub fn meta(&self) -> &CheckpointMeta {
        &self.inner.meta
    }

    /// Returns the pair counts and digests.
    pub fn summary(&self) -> Summary {
        self.inner.summary
    }

    /// Records that the caller found pairs that do not match the digests, and returns the error.
    ///
    /// The store stops writing, because later checkpoints would build on the corrupt pairs.
    pub fn damaged(&self) -> CheckpointError {
        let what = WRONG_PAIRS.to_owned();
        self.inner.first_error.fault("read a checkpoint", redb::Error::Corrupted(what))
    }

    /// Like [`damaged`](Self::damaged), but only the scrubber learns of it, and the store goes on.
    pub(super) fn note_mismatch(&self) {
        self.inner.first_error.damage.get_or_init(|| WRONG_PAIRS.into());
    }

    /// Reads the state machine's pairs in key order, starting at `from`.
    ///
    /// Stops on reaching `pairs_max` or `bytes_max`, but returns at least one pair if any is left.
    ///
    /// # Errors
    ///
    /// [`CheckpointError::Faulted`] if the file cannot be read, or [`CheckpointError::Revoked`].
    pub fn read_machine(
        &self,
        from: Bound<&[u8]>,
        pairs_max: usize,
        bytes_max: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, CheckpointError> {
        self.read(Table::Machine, from, pairs_max, bytes_max)
    }

    /// Like [`read_machine`](Self::read_machine), for the host's pairs.
    ///
    /// # Errors
    ///
    /// As [`read_machine`](Self::read_machine).
    pub fn read_host(
        &self,
        from: Bound<&[u8]>,
        pairs_max: usize,
        bytes_max: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, CheckpointError> {
        self.read(Table::Host, from, pairs_max, bytes_max)
    }

    /// Visits every pair of the state machine in key order, without copying.
    ///
    /// # Errors
    ///
    /// As [`read_machine`](Self::read_machine).
    pub fn scan_machine(&self, visit: impl FnMut(&[u8], &[u8])) -> Result<(), CheckpointError> {
        self.scan(Table::Machine, visit)
    }

    /// Like [`scan_machine`](Self::scan_machine), for the host's pairs.
    ///
    /// # Errors
    ///
    /// As [`read_machine`](Self::read_machine).
    pub fn scan_host(&self, visit: impl FnMut(&[u8], &[u8])) -> Result<(), CheckpointError> {
        self.scan(Table::Host, visit)
    }

    /// Computes the seal. Scans all pairs, so do not call this on a latency-sensitive thread.
    ///
    /// # Errors
    ///
    /// As [`read_machine`](Self::read_machine).
    pub fn seal(&self) -> Result<Seal, CheckpointError> {
        let (mut machine, mut host) = (PairsHash::default(), PairsHash::default());
        self.scan_machine(|key, value| machine.add(key, value))?;
        self.scan_host(|key, value| host.add(key, value))?;
        Ok(seal(&self.inner.meta, machine, host))
    }

    fn scan(
        &self,
        table: Table,
        mut visit: impl FnMut(&[u8], &[u8]),
    ) -> Result<(), CheckpointError> {
        self.visit(table, Bound::Unbounded, |key, value| {
            visit(key, value);
            true
        })
    }

    fn read(
        &self,
        table: Table,
        from: Bound<&[u8]>,
        pairs_max: usize,
        bytes_max: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, CheckpointError> {
        let (mut pairs, mut bytes) = (Vec::new(), 0);
        self.visit(table, from, |key, value| {
            bytes += key.len() + value.len();
            pairs.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
            pairs.len() < pairs_max && bytes < bytes_max
        })?;
        Ok(pairs)
    }

    /// Visits the pairs of a table in key order, starting at `from`, until `visit` returns `false`.
    pub(super) fn visit(
        &self,
        table: Table,
        from: Bound<&[u8]>,
        mut visit: impl FnMut(&[u8], &[u8]) -> bool,
    ) -> Result<(), CheckpointError> {
        let tables = self.tables()?;
        let table = match table {
            Table::Machine => &tables.machine,
            Table::Host => &tables.host,
        };
        let first_error = &self.inner.first_error;
        first_error.check()?;
        first_error.run("read a checkpoint", || {
            let mut last: Option<AccessGuard<'_, &[u8]>> = None;
            for pair in table.range((from, Bound::Unbounded))? {
                let (key, value) = pair?;
                // Corrupt pages can return keys in any order. A reader that resumes from the last
                // key would then never finish.
                let rises = match (&last, from) {
                    (Some(last), _) => key.value() > last.value(),
                    (None, Bound::Excluded(last)) => key.value() > last,
                    (None, Bound::Included(first)) => key.value() >= first,
                    (None, Bound::Unbounded) => true,
                };
                if !rises {
                    return Err(redb::Error::Corrupted("its keys are not in order".to_owned()));
                }
                if !visit(key.value(), value.value()) {
                    break;
                }
                last = Some(key);
            }
            Ok(())
        })
    }
}
