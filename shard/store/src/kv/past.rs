//! Reads a page of keys as it was at an earlier revision, by undoing the retained changes.
//!
//! A node *retains* the recent changes of each namespace in memory, each with the row that it
//! replaced. A *row* is the stored form of a key and its value.

use std::collections::BTreeMap;
use std::ops::RangeBounds;

use bytes::Bytes;

use super::TABLE;
use super::budget::Budget;
use super::page::{Entry, Page, Scan};
use crate::ShardView;
use crate::rows::row::{Row, RowView};

/// Returns the rows, as of `revision`, of the `wanted` keys that have changed since then. The row
/// is `None` for a key that did not exist.
///
/// Returns `None` if the namespace has not reached `revision`, or no longer retains the changes.
pub(crate) fn undone<'a>(
    view: ShardView<'a>,
    revision: u64,
    wanted: impl Fn(&[u8]) -> bool,
) -> Option<BTreeMap<&'a [u8], Option<RowView<'a>>>> {
    let mut rows = BTreeMap::new();
    if revision < view.revision() {
        // A restore from a backup makes the revision number jump ahead. `start` returns the
        // revision of the first change to undo, or `None` if `revision` is from before such a jump.
        let from = view.state.jumps.start(revision + 1)?;
        let later = view.state.retained.after(from - 1)?;
        // The changes come oldest first. So the first change of a key has replaced the row that the
        // key had at `revision`.
        for change in later.filter(|it| it.table == TABLE && wanted(it.after.key())) {
            rows.entry(change.after.key()).or_insert_with(|| change.before.as_ref().map(Row::view));
        }
    }
    (revision <= view.revision()).then_some(rows)
}

/// Returns the page of `scan` as of `revision`. Returns `None` if the namespace has not reached
/// that revision, or no longer retains the changes since.
pub(crate) fn page(view: ShardView<'_>, scan: &Scan, revision: u64) -> Option<Page> {
    let bounds @ (from, to) = scan.bounds(scan.token().map(|token| &token.as_bytes()[..]));
    let undone = undone(view, revision, |key| RangeBounds::<[u8]>::contains(&bounds, key))?;
    // The page merges two sorted sequences: the current rows of the keys that have not changed
    // since `revision`, and the earlier rows of the changed keys that existed then.
    let unchanged = view.range(TABLE, from, to).filter(|(key, _)| !undone.contains_key(key));
    let earlier = undone.iter().filter_map(|(key, row)| Some((*key, (*row)?)));
    let (mut unchanged, mut earlier) = (unchanged.peekable(), earlier.peekable());
    let (mut entries, mut budget) = (Vec::new(), Budget::new(scan.keys_max()));
    while !budget.is_spent() {
        let is_first = |(key, _): &(&[u8], _)| unchanged.peek().is_none_or(|(next, _)| key < next);
        let Some((key, row)) = earlier.next_if(is_first).or_else(|| unchanged.next()) else {
            break;
        };
        let entry = Entry::of(Bytes::copy_from_slice(key), row);
        budget.take(&entry);
        entries.push(entry);
    }
    Some(Page { revision, next: budget.token(&entries), entries })
}
