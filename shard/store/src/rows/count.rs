//! Counts the rows of a range without visiting most of them.
//!
//! Each branch of the tree caches the row counts of its children. A write invalidates the counts on
//! its path. A table that is never counted allocates no cache.

use std::ops::{Bound, ControlFlow};

use super::Rows;
use super::node::{Node, end_of, prefetch_cells, start_of};
use super::row::RowView;

/// The result of [`ShardView::count`](crate::ShardView::count), which counts the rows of a range
/// that pass a test, and may stop early to limit its work.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Count<'a> {
    /// The number of rows before `next` that pass the test.
    pub rows: usize,
    /// The first key that was not counted, or `None` if the count is complete.
    pub next: Option<&'a [u8]>,
}

/// The state of one count, during its descent through the tree.
struct Counter {
    /// Decides whether a row counts.
    test: fn(RowView<'_>) -> bool,
    /// The number of rows so far that pass `test`.
    rows: usize,
    /// How many more rows may be tested. Rows that a cached count covers are free.
    visits_left: usize,
}

impl Rows {
    /// Counts the rows in a range that pass `test`, and stops early after testing about
    /// `visits_max` rows. The tree caches the counts, so every call on a table must pass the same
    /// `test`.
    pub(crate) fn count(
        &self,
        (from, to): (Bound<&[u8]>, Bound<&[u8]>),
        test: fn(RowView<'_>) -> bool,
        visits_max: usize,
    ) -> Count<'_> {
        // Allow at least one visit, so that every call makes progress.
        let mut counter = Counter { test, rows: 0, visits_left: visits_max.max(1) };
        let next = counter.add(&self.root, from, to).break_value();
        Count { rows: counter.rows, next }
    }
}

impl Counter {
    /// Counts the rows of `node` within the bounds. If the budget of visits runs out, breaks with
    /// the first key that was not counted.
    fn add<'a>(
        &mut self,
        node: &'a Node,
        from: Bound<&[u8]>,
        to: Bound<&[u8]>,
    ) -> ControlFlow<&'a [u8]> {
        let branch = match node {
            Node::Branch(branch) => branch,
            Node::Leaf(leaf) => {
                let cells = leaf.items().get(start_of(leaf, from)..end_of(leaf, to));
                // The slice is `None` if `to` is before `from`.
                let cells = cells.unwrap_or_default();
                // Stop only between leaves, so the last leaf may exceed the budget.
                if let (Some(first), 0) = (cells.first(), self.visits_left) {
                    return ControlFlow::Break(first.row.key());
                }
                prefetch_cells(cells);
                self.visits_left = self.visits_left.saturating_sub(cells.len());
                self.rows += cells.iter().filter(|cell| (self.test)(cell.row.view())).count();
                return ControlFlow::Continue(());
            }
        };
        let (first, last) = (branch.first_child(from), branch.last_child(to));
        for index in first..=last {
            let from = if index == first { from } else { Bound::Unbounded };
            let to = if index == last { to } else { Bound::Unbounded };
            // The cache holds the counts of whole children, so it applies only if no bound cuts
            // this child.
            let is_whole = (from, to) == (Bound::Unbounded, Bound::Unbounded);
            let before = self.rows;
            if is_whole && let Some(known) = branch.counts.get(index) {
                self.rows += known;
                continue;
            }
            self.add(&branch.children[index], from, to)?;
            if is_whole {
                branch.counts.set(index, self.rows - before, branch.children.len());
            }
        }
        ControlFlow::Continue(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::ops::RangeBounds;

    use super::*;
    use crate::rows::Cell;
    use crate::rows::mark::Mark;
    use crate::rows::row::{HEADER_BYTES, Row};

    fn is_odd(row: RowView<'_>) -> bool {
        row.bytes()[0] % 2 == 1
    }

    fn put(rows: &mut Rows, key: &[u8], value: u8) {
        let row = Row::new(key, &[&[0; HEADER_BYTES][..], &[value]].concat());
        match rows.find(key) {
            (_, Some(cell)) => cell.row = row,
            (path, None) => rows.insert_at(path, Cell { row, mark: Mark::NEW }),
        }
    }

    /// Returns the count, and the number of calls that it took.
    fn count(rows: &Rows, bounds: (Bound<&[u8]>, Bound<&[u8]>), visits_max: usize) -> [usize; 2] {
        let Count { rows: count, next } = rows.count(bounds, is_odd, visits_max);
        let rest = next.map(|key| self::count(rows, (Bound::Included(key), bounds.1), visits_max));
        let [rest, calls] = rest.unwrap_or_default();
        [count + rest, calls + 1]
    }

    #[test]
    fn counts_follow_inserts_changes_and_removals() {
        for seed in 0..20 {
            let (mut rows, mut model) = (Rows::default(), BTreeMap::new());
            let mut random = fastrand::Rng::with_seed(seed);
            for step in 0..3000 {
                let (key, value) = (random.u16(..1500).to_be_bytes(), random.u8(..));
                // The table grows, and then shrinks.
                if random.usize(..2000) < step {
                    assert_eq!(rows.remove(&key).is_some(), model.remove(&key).is_some());
                } else {
                    put(&mut rows, &key, value);
                    model.insert(key, value);
                }
                let keys = [(); 2].map(|()| random.u16(..1500).to_be_bytes());
                let [from, to] = keys.each_ref().map(|key| match random.u8(..3) {
                    0 => Bound::Included(&key[..]),
                    1 => Bound::Excluded(&key[..]),
                    _ => Bound::Unbounded,
                });
                if step % 4 == 0 {
                    let within = model
                        .iter()
                        .filter(|(key, _)| RangeBounds::<[u8]>::contains(&(from, to), &key[..]));
                    let expected = within.filter(|(_, value)| *value % 2 == 1).count();
                    assert_eq!(
                        count(&rows, (from, to), random.usize(..200))[0],
                        expected,
                        "{seed}"
                    );
                }
            }
        }
    }

    #[test]
    fn second_count_visits_only_the_rows_near_a_write() {
        let (mut rows, all) = (Rows::default(), (Bound::Unbounded, Bound::Unbounded));
        (0..10_000_u16).for_each(|key| put(&mut rows, &key.to_be_bytes(), 1));
        assert_eq!(count(&rows, all, 1000), [10_000, 10]);
        assert_eq!(count(&rows, all, 1000), [10_000, 1]);
        put(&mut rows, &[7, 7], 0);
        assert_eq!(count(&rows, all, 10), [9999, 1]);
    }
}
