//! Looks up several keys together, so that their cache misses overlap.
//!
//! One lookup in a large table waits for memory several times in a row. Here each step is a short
//! loop over all keys, in which the CPU has many loads in flight.

use std::hint::black_box;

use super::Rows;
use super::node::{Cell, Node};

/// The most keys of one call: about as many cache misses as a core can have in flight.
pub(crate) const PREFETCH_KEYS: usize = 16;

/// Loads the nodes and rows for up to [`PREFETCH_KEYS`] keys, each in its table, into the CPU's
/// cache. Returns the cell that each key probably has.
pub(crate) fn prefetch<'a>(
    mut keys: impl Iterator<Item = (&'a Rows, &'a [u8])>,
) -> [Option<&'a Cell>; PREFETCH_KEYS] {
    let mut searches: [_; PREFETCH_KEYS] =
        std::array::from_fn(|_| keys.next().map(|(rows, key)| (&rows.root, key)));
    let mut cells = [None; PREFETCH_KEYS];
    let mut has_children = true;
    while std::mem::take(&mut has_children) {
        searches.iter().flatten().for_each(|(node, _)| node.prefetch());
        for ((node, key), cell) in searches.iter_mut().flatten().zip(&mut cells) {
            match node {
                Node::Branch(branch) => (*node, has_children) = (branch.child(key), true),
                Node::Leaf(leaf) => *cell = leaf.candidates(key).last(),
            }
        }
    }
    for cell in cells.iter().flatten() {
        black_box(cell.row.key());
    }
    cells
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
