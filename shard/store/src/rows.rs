//! The rows of one table, in a B+ tree.
//!
//! A `BTreeMap` would hold a second copy of each key, leave a third of each node unused, and miss
//! the cache several times on each of its many levels. See decision 0050.

mod child_counts;
pub(crate) mod count;
pub(crate) mod key;
pub(crate) mod mark;
mod node;
mod path;
mod prefetch;
pub(crate) mod row;
mod sorted;
pub(crate) mod table;

use std::ops::Bound;

pub(crate) use node::Cell;
pub(crate) use prefetch::{PREFETCH_KEYS, prefetch};

use crate::rows::row::Row;
use node::{NODE_MAX, Node};
use path::Path;
use sorted::Sorted;

/// The rows in each leaf of a restored table. Leaves have spare capacity, so that the first writes
/// after a restore do not split all of them.
const LOADED_LEAF_ROWS: usize = NODE_MAX * 3 / 4;

/// Rows in key order. An empty table allocates nothing.
#[derive(Debug, Default)]
pub(crate) struct Rows {
    root: Node,
    len: usize,
}

impl Rows {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn get(&self, key: &[u8]) -> Option<&Row> {
        self.root.get(key).map(|cell| &cell.row)
    }

    /// Returns where `key` is or belongs, and its cell. The row may only be replaced by one with
    /// the same key.
    pub(crate) fn find(&mut self, key: &[u8]) -> (Path, Option<&mut Cell>) {
        self.root.find(key)
    }

    /// Inserts a row whose key is not in the table.
    pub(crate) fn insert(&mut self, cell: Cell) {
        let (path, found) = self.find(cell.row.key());
        assert!(found.is_none(), "the key is new");
        self.insert_at(path, cell);
    }

    /// Inserts a row where [`find`](Self::find) has just found no cell for its key.
    pub(crate) fn insert_at(&mut self, path: Path, cell: Cell) {
        self.root.insert(path, cell);
        self.root.rebalance_root();
        self.len += 1;
    }

    pub(crate) fn remove(&mut self, key: &[u8]) -> Option<Cell> {
        let (path, found) = self.find(key);
        found.is_some().then(|| self.remove_at(path))
    }

    /// Removes the cell that [`find`](Self::find) has just found.
    pub(crate) fn remove_at(&mut self, path: Path) -> Cell {
        let cell = self.root.remove(path);
        self.root.rebalance_root();
        self.len -= 1;
        cell
    }

    /// Visits each row. Its key must not change.
    pub(crate) fn for_each(&mut self, visit: &mut dyn FnMut(&mut Row)) {
        self.root.for_each(visit);
    }

    /// Returns the rows in a range, or `None` if there are none.
    pub(crate) fn range(&self, from: Bound<&[u8]>, to: Bound<&[u8]>) -> Option<Range<'_>> {
        let (front, back) = (self.root.first_cells(from)?, self.root.last_cells(to)?);
        let range = Range { root: &self.root, front, back };
        (front.first()?.row.key() <= back.last()?.row.key()).then_some(range)
    }
}

/// An iterator over a range of rows.
#[derive(Debug)]
pub(crate) struct Range<'a> {
    root: &'a Node,
    /// The first remaining row and the rest of its leaf. Empty once the range is exhausted.
    front: &'a [Cell],
    /// The last remaining row, after the start of its leaf. Empty once the range is exhausted.
    back: &'a [Cell],
}

impl<'a> Iterator for Range<'a> {
    type Item = &'a Row;

    fn next(&mut self) -> Option<&'a Row> {
        let (first, rest) = self.front.split_first()?;
        if std::ptr::eq(first, self.back.last()?) {
            (self.front, self.back) = (&[], &[]);
        } else if rest.is_empty() {
            let next = self.root.first_cells(Bound::Excluded(first.row.key()));
            self.front = next.expect("the last row of the range follows");
            node::prefetch_cells(self.front);
        } else {
            self.front = rest;
        }
        Some(&first.row)
    }
}

impl DoubleEndedIterator for Range<'_> {
    fn next_back(&mut self) -> Option<Self::Item> {
        let (last, rest) = self.back.split_last()?;
        if std::ptr::eq(last, self.front.first()?) {
            (self.front, self.back) = (&[], &[]);
        } else if rest.is_empty() {
            let previous = self.root.last_cells(Bound::Excluded(last.row.key()));
            self.back = previous.expect("the first row of the range precedes");
        } else {
            self.back = rest;
        }
        Some(&last.row)
    }
}

/// Builds a table from rows in key order, one leaf at a time and without searching.
#[derive(Debug, Default)]
pub(crate) struct RowsLoader {
    rows: Rows,
    /// The next leaf, which always holds the latest row.
    leaf: Vec<Cell>,
}

impl RowsLoader {
    /// Adds a row. Returns `false` instead if its key does not follow all earlier ones.
    #[must_use]
    pub(crate) fn push(&mut self, cell: Cell) -> bool {
        if self.leaf.last().is_some_and(|last| last.row.key() >= cell.row.key()) {
            return false;
        }
        if self.leaf.len() == LOADED_LEAF_ROWS {
            self.append_leaf();
            self.leaf.reserve_exact(LOADED_LEAF_ROWS);
        }
        self.leaf.push(cell);
        true
    }

    pub(crate) fn finish(mut self) -> Rows {
        self.append_leaf();
        self.rows
    }

    fn append_leaf(&mut self) {
        self.rows.len += self.leaf.len();
        self.rows.root.append(Sorted::new(std::mem::take(&mut self.leaf)));
        self.rows.root.rebalance_root();
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeSet, VecDeque};
    use std::ops::RangeBounds as _;

    use proptest::collection::{btree_set, vec};
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;
    use crate::rows::mark::Mark;
    use crate::rows::row::HEADER_BYTES;

    fn cell(key: &[u8]) -> Cell {
        Cell { row: Row::new(key, &[0; HEADER_BYTES]), mark: Mark::NEW }
    }

    /// Keys that repeat, extend each other, end in zeros, and share prefixes of several lengths.
    fn key() -> impl Strategy<Value = Vec<u8>> {
        (select(&[0, 3, 30][..]), vec(select(&[0, 1, 255][..]), 0..7))
            .prop_map(|(shared, rest)| [vec![1; shared], rest].concat())
    }

    fn bound() -> impl Strategy<Value = Bound<Vec<u8>>> {
        prop_oneof![
            key().prop_map(Bound::Included),
            key().prop_map(Bound::Excluded),
            Just(Bound::Unbounded)
        ]
    }

    /// Compares a range with the model. The bits of `ends` choose the end for each step.
    fn check_range(
        rows: &Rows,
        model: &BTreeSet<Vec<u8>>,
        bounds: &(Bound<Vec<u8>>, Bound<Vec<u8>>),
        mut ends: u64,
    ) {
        let mut expected: VecDeque<_> =
            model.iter().filter(|key| bounds.contains(*key)).map(Vec::as_slice).collect();
        let (from, to) =
            (bounds.0.as_ref().map(Vec::as_slice), bounds.1.as_ref().map(Vec::as_slice));
        let mut range = rows.range(from, to).into_iter().flatten().map(Row::key);
        while !expected.is_empty() {
            match ends & 1 {
                0 => assert_eq!(range.next(), expected.pop_front()),
                _ => assert_eq!(range.next_back(), expected.pop_back()),
            }
            ends = ends.rotate_right(1);
        }
        assert_eq!((range.next(), range.next_back()), (None, None));
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(64))]

        #[test]
        fn table_behaves_like_a_sorted_set(
            mut model in btree_set(key(), 0..300),
            toggled in vec(key(), 0..600),
            ranges in vec(((bound(), bound()), any::<u64>()), 8),
        ) {
            let mut loader = RowsLoader::default();
            for key in &model {
                assert!(loader.push(cell(key)));
                assert!(!loader.push(cell(key)), "a repeated key is refused");
            }
            let mut rows = loader.finish();
            // The second pass removes all keys, in no particular order.
            let loaded = model.clone();
            let steps = toggled.iter().map(|key| (key, true));
            let emptying = toggled.iter().chain(&loaded).map(|key| (key, false));
            for (step, (key, may_insert)) in steps.chain(emptying).enumerate() {
                let expected = model.take(key);
                assert_eq!(rows.get(key).map(Row::key), expected.as_deref());
                assert_eq!(rows.find(key).1.map(|cell| cell.row.key()), expected.as_deref());
                assert_eq!(rows.remove(key).map(|cell| cell.row.key().to_vec()), expected);
                if expected.is_none() && may_insert {
                    model.insert(key.clone());
                    rows.insert(cell(key));
                }
                assert_eq!(rows.len(), model.len());
                if step % 16 == 0 {
                    rows.root.checked_height();
                    let (bounds, ends) = &ranges[step / 16 % ranges.len()];
                    check_range(&rows, &model, bounds, *ends);
                }
            }
            assert_eq!((rows.len(), rows.root.checked_height()), (0, 1));
        }
    }
}
