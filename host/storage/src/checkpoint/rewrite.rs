//! Writes a checkpoint as a new file, by merging the old pairs with the changes.
//!
//! A large transaction in the old file writes each page that it touches twice, splits pages, and
//! leaves the file with space for two trees. A new file has full pages, and each is written once.

use std::ops::Bound;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::{Bytes, BytesMut};

use super::backend::PAGE_BYTES;
use super::order::Change;
use super::pin::Table;
use super::{
    Changes, CheckpointError, CheckpointMeta, CheckpointStore, Pin, SortedChanges, Stage, Staged,
    Summary, Tally,
};
use crate::disk::remove_if_exists;

/// A write in the old file costs about this many bytes for each byte of pairs in the pages that it
/// touches.
const TOUCH_COST: u64 = 3;

/// The cost of a write is estimated from this many changes of each table.
const SAMPLES: usize = 256;

/// The new file gets a transaction for this many bytes of pairs, which fit into redb's cache.
const CHUNK_BYTES: usize = 1 << 20;

impl CheckpointStore {
    /// Sets whether a write may build a new file, if that is cheaper than changing the present one.
    /// At first it may not.
    ///
    /// The new file needs free space, even if the present one has free pages. A pin keeps all of a
    /// replaced file on the disk.
    pub fn allow_rewrites(&self, is_allowed: bool) {
        self.may_rewrite.store(is_allowed, Relaxed);
    }

    /// Writes the checkpoint as a new file, if that is allowed, cheaper, and fits. Returns `None`
    /// otherwise, and `Some(false)` if it was abandoned.
    pub(super) fn rewrite_if_cheaper(
        &self,
        meta: &CheckpointMeta,
        changes: &SortedChanges<'_>,
        is_abandoned: &dyn Fn() -> bool,
    ) -> Result<Option<bool>, CheckpointError> {
        if !self.may_rewrite.load(Relaxed) {
            return Ok(None);
        }
        // A transaction that fits into the cache writes each page once.
        let cost_min = self.estimated_tree_bytes().max(TOUCH_COST * self.cache_bytes as u64);
        let rewritten = || match self.read_newest()? {
            Some(old) if cost_in_place(&old, changes)? >= cost_min => {
                self.rewrite(&old, meta, changes, is_abandoned).map(Some)
            }
            _ => Ok(None),
        };
        match rewritten() {
            Err(CheckpointError::NoRoom { .. }) => Ok(None),
            Err(error) => Err(self.first_error.adopt(error)),
            done => done,
        }
    }

    /// Replaces the file with a new one that has the pairs of `old` after `changes`. Returns
    /// `false` if it was abandoned. The caller holds the writer's lock.
    pub(super) fn rewrite(
        &self,
        old: &Pin,
        meta: &CheckpointMeta,
        changes: &SortedChanges<'_>,
        is_abandoned: &dyn Fn() -> bool,
    ) -> Result<bool, CheckpointError> {
        let (mut draft, mut expected) = (self.draft()?, old.summary());
        for (table, changes) in changes {
            let Summary { machine, host } = &mut expected;
            let tally = if *table == Table::Machine { machine } else { host };
            let to = Appender::new(&mut draft, *table, is_abandoned);
            merge(old, changes, tally, to)?;
        }
        if is_abandoned() {
            return Ok(false);
        }
        // A corrupt pair would otherwise get a valid digest in the new file.
        if draft.summary() != expected {
            return Err(old.damaged());
        }
        let Staged { database, meta, summary, file } = draft.finish(meta.clone(), expected)?;
        self.activate(&file.path, database, (meta, summary)).inspect_err(|_| {
            // The next start removes the file if this fails.
            let _ = remove_if_exists(&*self.disk, &file.path);
        })?;
        Ok(true)
    }

    /// Like [`pin`](Self::pin), for a writer. It does not count as a pin, and is never revoked.
    pub(super) fn read_newest(&self) -> Result<Option<Pin>, CheckpointError> {
        self.first_error.check()?;
        let current = self.current.lock();
        let Some(latest) = current.latest.clone() else { return Ok(None) };
        let database = Arc::clone(current.database.as_ref().expect("a checkpoint has a file"));
        // The lock keeps `database` and `latest` together while a concurrent write commits.
        Pin::new(database, latest, &self.paths.file, Arc::clone(&self.first_error)).map(Some)
    }
}

/// Estimates how many bytes a write in the old file costs, beyond the new pairs themselves. A
/// rewrite costs the size of the old tree instead.
///
/// Adjacent changes share pages, so each one counts the old pairs up to the next, or up to a page.
fn cost_in_place(old: &Pin, changes: &SortedChanges<'_>) -> Result<u64, CheckpointError> {
    let mut cost = 0;
    for (table, changes) in changes {
        let step = changes.len().div_ceil(SAMPLES).max(1);
        for (number, (key, value)) in changes.iter().enumerate().skip(step / 2).step_by(step) {
            let (next, mut touched) = (changes.get(number + 1), 0);
            old.visit(*table, Bound::Included(key), |key, value| {
                let is_before_next = next.is_none_or(|(next, _)| key < next);
                touched += if is_before_next { key.len() + value.len() } else { 0 };
                is_before_next && touched < PAGE_BYTES
            })?;
            let added =
                value.as_ref().map_or(0, |it| (key.len() + it.len()).saturating_sub(touched));
            cost += (TOUCH_COST * touched as u64 + added as u64) * step as u64;
        }
    }
    Ok(cost)
}

/// Appends the pairs of a table after `changes`, and applies these to `tally`.
fn merge(
    old: &Pin,
    changes: &[&Change],
    tally: &mut Tally,
    mut to: Appender<'_>,
) -> Result<(), CheckpointError> {
    let mut changes = changes.iter().copied().peekable();
    let apply = |(key, value): &Change, tally: &mut Tally, to: &mut Appender<'_>| {
        let Some(value) = value else { return };
        tally.add(key, value);
        to.push(key.clone(), value.clone());
    };
    old.visit(to.table, Bound::Unbounded, |key, value| {
        while let Some(added) = changes.next_if(|(changed, _)| to.goes_on && changed < key) {
            apply(added, tally, &mut to);
        }
        match changes.next_if(|(changed, _)| changed == key) {
            Some(change) => {
                tally.remove(key, value);
                apply(change, tally, &mut to);
            }
            None => to.push_copy(key, value),
        }
        to.goes_on
    })?;
    while let Some(added) = changes.next_if(|_| to.goes_on) {
        apply(added, tally, &mut to);
    }
    to.flush();
    to.outcome
}

/// Collects the pairs of one table into chunks, and adds these to a new file.
struct Appender<'a> {
    draft: &'a mut Stage,
    table: Table,
    is_abandoned: &'a dyn Fn() -> bool,
    chunk: Changes,
    chunk_bytes: usize,
    /// The copied pairs share its allocations.
    copies: BytesMut,
    /// Whether the write has neither failed nor been abandoned.
    goes_on: bool,
    outcome: Result<(), CheckpointError>,
}

impl<'a> Appender<'a> {
    fn new(draft: &'a mut Stage, table: Table, is_abandoned: &'a dyn Fn() -> bool) -> Self {
        let (chunk, copies) = (Changes::new(), BytesMut::with_capacity(CHUNK_BYTES / 16));
        let (goes_on, outcome) = (!is_abandoned(), Ok(()));
        Self { draft, table, is_abandoned, chunk, chunk_bytes: 0, copies, goes_on, outcome }
    }

    fn push_copy(&mut self, key: &[u8], value: &[u8]) {
        let [key, value] = [key, value].map(|bytes| {
            self.copies.extend_from_slice(bytes);
            self.copies.split().freeze()
        });
        self.push(key, value);
    }

    fn push(&mut self, key: Bytes, value: Bytes) {
        self.chunk_bytes += key.len() + value.len();
        self.chunk.push((key, Some(value)));
        if self.chunk_bytes >= CHUNK_BYTES {
            self.flush();
        }
    }

    fn flush(&mut self) {
        let chunk = std::mem::take(&mut self.chunk);
        self.chunk_bytes = 0;
        if self.goes_on && !chunk.is_empty() {
            self.outcome = match self.table {
                Table::Machine => self.draft.put(chunk, Changes::new()),
                Table::Host => self.draft.put(Changes::new(), chunk),
            };
            self.goes_on = self.outcome.is_ok() && !(self.is_abandoned)();
        }
    }
}

#[cfg(test)]
mod tests;
