//! Looks up several keys together, so that their cache misses overlap.
//!
//! One lookup in a large table waits for memory several times in a row. Here each step is a short
//! loop over all keys, in which the CPU has many loads in flight.

use std::cmp::Ordering;

use super::Rows;
use super::node::{Cell, Node, prefetch_cells};

/// The most keys of one call: about as many cache misses as a core can have in flight.
pub(crate) const PREFETCH_KEYS: usize = 16;

/// Looks up at most [`PREFETCH_KEYS`] keys, each in its table, and so loads their nodes and rows
/// into the CPU's cache.
///
/// Returns the cell, the entry in a leaf, of each key in order. The result is `None` for a missing
/// key, and for the unused places of the array.
pub(crate) fn prefetch<'a, 'k>(
    mut keys: impl Iterator<Item = (&'a Rows, &'k [u8])>,
) -> [Option<&'a Cell>; PREFETCH_KEYS] {
    // Each search is a key, and the tree node that its descent has reached.
    let mut searches: [_; PREFETCH_KEYS] =
        std::array::from_fn(|_| keys.next().map(|(rows, key)| (&rows.root, key)));
    let mut candidates: [&[Cell]; PREFETCH_KEYS] = Default::default();
    // Descend all trees by one level per pass, until every search is at a leaf. The leaf names the
    // candidates: the cells that may have the key.
    let mut is_searching = true;
    while std::mem::take(&mut is_searching) {
        searches.iter().flatten().for_each(|(node, _)| node.prefetch());
        for ((node, key), cells) in searches.iter_mut().flatten().zip(&mut candidates) {
            match node {
                Node::Branch(branch) => (*node, is_searching) = (branch.child(key), true),
                Node::Leaf(leaf) => *cells = leaf.candidates(key),
            }
        }
    }
    // Run a binary search among each key's candidates. Each pass first loads the middle rows of all
    // searches, and then halves each search.
    let mut found = [None; PREFETCH_KEYS];
    while candidates.iter().any(|cells| !cells.is_empty()) {
        prefetch_cells(candidates.iter().filter_map(|cells| cells.get(cells.len() / 2)));
        let searches = searches.iter().flatten().zip(&mut candidates).zip(&mut found);
        for (((_, key), cells), found) in searches {
            let (before, [middle, after @ ..]) = cells.split_at(cells.len() / 2) else { continue };
            (*cells, *found) = match middle.row.key().cmp(key) {
                Ordering::Less => (after, None),
                Ordering::Greater => (before, None),
                Ordering::Equal => (&[][..], Some(middle)),
            };
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rows::mark::Mark;
    use crate::rows::row::{HEADER_BYTES, Row};

    #[test]
    fn prefetch_reaches_the_row_of_each_key_at_any_height() {
        let mut rows = Rows::default();
        let key = |number: u16| number.wrapping_mul(7919).to_be_bytes();
        for len in 0..1000 {
            // The last key is not in the table yet.
            let keys: Vec<_> = (len % 70..=len).step_by(70).map(key).collect();
            let keys: Vec<_> = keys.iter().map(|key| &key[..]).collect();
            let cells = prefetch(keys.iter().map(|key| (&rows, *key)));
            let found = cells.into_iter().flatten().map(|cell| cell.row.key());
            assert_eq!(found.collect::<Vec<_>>(), keys[..keys.len() - 1], "{len} rows");
            rows.insert(Cell { row: Row::new(&key(len), &[0; HEADER_BYTES]), mark: Mark::NEW });
        }
    }
}
