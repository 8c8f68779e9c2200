//! Tracks changes since the last checkpoint, so that starting the next one takes constant time.
//!
//! Every row, change and shard head carries a [`Mark`] that locates its journal entry. A row that
//! is rewritten before the next checkpoint overwrites its own entry. The journal is therefore
//! bounded by the current rows plus those in the last checkpoint, however old that is. Rows are
//! shared, not copied.

use std::hint::black_box;
use std::sync::Arc;

use bytes::Bytes;
use quorate_replicator::planted;
use quorate_replicator::{CheckpointPairs, Pair};

use crate::rows::key::Key;
use crate::rows::mark::Mark;
use crate::rows::row::Row;
use crate::store::changes::Change;
use crate::store::layout;
use crate::store::shard::{Head, Shard};

/// The first generation after those of [`Mark::NEW`] and [`Mark::RESTORED`].
pub(crate) const FIRST_GENERATION: u32 = 2;

#[derive(Debug)]
pub(crate) struct Journal {
    generation: u32,
    rows: Slots<RowEntry>,
    changes: Slots<ChangeEntry>,
    heads: Slots<HeadEntry>,
    /// Keys of the last checkpoint that have been removed, each listed once. The next checkpoint
    /// emits these first, because a removed key may have been recreated.
    removed: Slots<Removed>,
}

#[derive(Debug)]
struct RowEntry {
    shard: Arc<Shard>,
    row: Row,
    table: u8,
    /// The last checkpoint holds the key, and it was not removed since.
    in_checkpoint: bool,
}

#[derive(Debug)]
struct ChangeEntry {
    shard: Arc<Shard>,
    number: u64,
    change: Change,
}

#[derive(Debug)]
struct HeadEntry {
    shard: Arc<Shard>,
    head: Head,
    /// The last checkpoint holds the head, and it was not removed since.
    in_checkpoint: bool,
}

#[derive(Debug)]
enum Removed {
    Row { shard: Arc<Shard>, table: u8, key: Key },
    Change { shard: Arc<Shard>, number: u64 },
    Head { shard: Arc<Shard> },
}

impl Journal {
    pub(crate) fn new() -> Self {
        Self::of(FIRST_GENERATION)
    }

    fn of(generation: u32) -> Self {
        Self {
            generation,
            rows: Slots::default(),
            changes: Slots::default(),
            heads: Slots::default(),
            removed: Slots::default(),
        }
    }

    pub(crate) fn generation(&self) -> u32 {
        self.generation
    }

    /// Takes all entries and starts a new generation. The entries now count as checkpointed.
    pub(crate) fn take(&mut self) -> Self {
        let next = self.generation.checked_add(1).expect("fewer than 2^32 checkpoints are made");
        std::mem::replace(self, Self::of(next))
    }

    /// Records that `row` was written.
    pub(crate) fn put_row(&mut self, mark: &mut Mark, shard: &Arc<Shard>, table: u8, row: &Row) {
        if mark.generation == self.generation {
            self.rows.get_mut(mark.slot).row = row.clone();
            return;
        }
        let slot = self.rows.insert(RowEntry {
            shard: Arc::clone(shard),
            row: row.clone(),
            table,
            in_checkpoint: mark.in_checkpoint(),
        });
        *mark = Mark { slot, generation: self.generation };
    }

    /// Reads the entry that [`put_row`](Self::put_row) would overwrite.
    pub(crate) fn prefetch_row(&self, mark: Mark) {
        if mark.generation == self.generation {
            black_box(self.rows.contains(mark.slot));
        }
    }

    /// Records the removal of the row with this mark.
    pub(crate) fn remove_row(&mut self, mark: Mark, shard: &Arc<Shard>, table: u8, key: &[u8]) {
        let in_checkpoint = if mark.generation == self.generation {
            self.rows.remove(mark.slot).in_checkpoint
        } else {
            mark.in_checkpoint()
        };
        planted!(ChangeNotStored, in_checkpoint = false);
        if in_checkpoint {
            self.removed.insert(Removed::Row { shard: Arc::clone(shard), table, key: key.into() });
        }
    }

    /// Records that change `number` was added to the change list.
    pub(crate) fn put_change(&mut self, shard: &Arc<Shard>, number: u64, change: &mut Change) {
        assert!(!change.mark.in_checkpoint(), "a new change must not already be in a checkpoint");
        let mut mark = Mark { slot: 0, generation: self.generation };
        mark.slot = self.changes.insert(ChangeEntry {
            shard: Arc::clone(shard),
            number,
            change: change.clone(),
        });
        change.mark = mark;
    }

    /// Records that a change was dropped from the change list.
    pub(crate) fn remove_change(&mut self, shard: &Arc<Shard>, number: u64, mark: Mark) {
        if mark.generation == self.generation {
            self.changes.remove(mark.slot);
        } else {
            self.removed.insert(Removed::Change { shard: Arc::clone(shard), number });
        }
    }

    /// Records a shard's new head.
    pub(crate) fn put_head(&mut self, mark: &mut Mark, shard: &Arc<Shard>, head: Head) {
        if mark.generation == self.generation {
            self.heads.get_mut(mark.slot).head = head;
        } else {
            let (shard, in_checkpoint) = (Arc::clone(shard), mark.in_checkpoint());
            let slot = self.heads.insert(HeadEntry { shard, head, in_checkpoint });
            *mark = Mark { slot, generation: self.generation };
        }
    }

    /// Loads the entry that [`put_head`](Self::put_head) would overwrite into the CPU's cache.
    pub(crate) fn prefetch_head(&self, mark: Mark) {
        if mark.generation == self.generation {
            black_box(self.heads.contains(mark.slot));
        }
    }

    /// Records the removal of the head with this mark.
    pub(crate) fn remove_head(&mut self, mark: Mark, shard: &Arc<Shard>) {
        let in_checkpoint = if mark.generation == self.generation {
            self.heads.remove(mark.slot).in_checkpoint
        } else {
            mark.in_checkpoint()
        };
        if in_checkpoint {
            self.removed.insert(Removed::Head { shard: Arc::clone(shard) });
        }
    }

    /// Returns the checkpoint's pairs, encoded lazily, including the group's state limit.
    pub(crate) fn into_pairs(self, state_bytes_max: u64) -> CheckpointPairs {
        let group = [layout::format_pair(), layout::state_limit_pair(state_bytes_max)];
        let removed = self.removed.into_iter().map(|removed| match removed {
            Removed::Row { shard, table, key } => {
                Pair::remove(layout::row_key(shard.key(), table, key.as_slice()))
            }
            Removed::Change { shard, number } => {
                Pair::remove(layout::change_key(shard.key(), number))
            }
            Removed::Head { shard } => Pair::remove(layout::head_key(shard.key())),
        });
        let rows = self.rows.into_iter().map(|entry| {
            let key = layout::row_key(entry.shard.key(), entry.table, entry.row.key());
            Pair::put(key, entry.row.into_stored())
        });
        let changes = self.changes.into_iter().map(|entry| {
            let key = layout::change_key(entry.shard.key(), entry.number);
            Pair::put(key, Bytes::from(layout::encode_change(&entry.change)))
        });
        let heads = self.heads.into_iter().map(|entry| {
            let key = layout::head_key(entry.shard.key());
            Pair::put(key, Bytes::from(layout::encode_head(&entry.head)))
        });
        Box::new(group.into_iter().chain(removed).chain(rows).chain(changes).chain(heads))
    }

    /// Returns the number of entries, for testing the journal's bound.
    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        [self.rows.len, self.changes.len, self.heads.len, self.removed.len].iter().sum()
    }
}

/// A slab with stable indexes. It grows in fixed-size chunks, because reallocating one large vector
/// would stall the apply thread.
#[derive(Debug)]
struct Slots<T> {
    pieces: Vec<Vec<Option<T>>>,
    free: Vec<u32>,
    len: usize,
}

const PIECE: usize = 1024;

impl<T> Default for Slots<T> {
    fn default() -> Self {
        Self { pieces: Vec::new(), free: Vec::new(), len: 0 }
    }
}

impl<T> Slots<T> {
    fn insert(&mut self, entry: T) -> u32 {
        self.len += 1;
        if let Some(slot) = self.free.pop() {
            let before = self.slot(slot).replace(entry);
            assert!(before.is_none(), "a free slot of the journal holds nothing");
            return slot;
        }
        if self.pieces.last().is_none_or(|piece| piece.len() == PIECE) {
            self.pieces.push(Vec::with_capacity(PIECE));
        }
        let first = (self.pieces.len() - 1) * PIECE;
        let piece = self.pieces.last_mut().expect("one was added if there was none");
        piece.push(Some(entry));
        u32::try_from(first + piece.len() - 1).expect("fewer than 2^32 rows fit into memory")
    }

    fn contains(&self, slot: u32) -> bool {
        let slot = slot as usize;
        self.pieces.get(slot / PIECE).and_then(|piece| piece.get(slot % PIECE)?.as_ref()).is_some()
    }

    fn get_mut(&mut self, slot: u32) -> &mut T {
        self.slot(slot).as_mut().expect("a mark points to an entry")
    }

    fn remove(&mut self, slot: u32) -> T {
        self.len -= 1;
        self.free.push(slot);
        self.slot(slot).take().expect("a mark points to an entry")
    }

    fn slot(&mut self, slot: u32) -> &mut Option<T> {
        let slot = slot as usize;
        &mut self.pieces[slot / PIECE][slot % PIECE]
    }

    fn into_iter(self) -> impl Iterator<Item = T> {
        self.pieces.into_iter().flatten().flatten()
    }
}
