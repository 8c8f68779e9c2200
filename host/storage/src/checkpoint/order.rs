//! Sorting the changes of a checkpoint by key.

use bytes::Bytes;

/// A key with its new value, or `None` for a deletion.
pub(super) type Change = (Bytes, Option<Bytes>);

/// How many bytes of each key one pass compares.
const PIECE_BYTES: usize = 15;

/// Returns the last change of each key, in key order.
///
/// The keys are scattered in memory, so comparing two of them misses the cache. Each pass therefore
/// copies the next piece of each key into the list, and sorts by that. Only keys with equal pieces
/// need another pass.
pub(super) fn last_by_key(changes: &[Change]) -> Vec<&Change> {
    let mut list: Vec<(Piece, &Change)> = changes.iter().map(|change| (Piece(0), change)).collect();
    // Ranges of the list, each with the length of the prefix that its keys share.
    let mut unsorted = vec![(0..list.len(), 0)];
    while let Some((range, shared)) = unsorted.pop() {
        let mut start = range.start;
        let part = &mut list[range];
        for (piece, (key, _)) in part.iter_mut() {
            *piece = Piece::of(&key[shared..]);
        }
        // The sort is stable, so the changes of one key keep their order.
        part.sort_by_key(|(piece, _)| *piece);
        for equal in part.chunk_by(|a, b| a.0 == b.0) {
            if equal.len() > 1 && equal[0].0.is_full() {
                unsorted.push((start..start + equal.len(), shared + PIECE_BYTES));
            }
            start += equal.len();
        }
    }
    let of_one_key = list.chunk_by(|(a, (a_key, _)), (b, (b_key, _))| a == b && a_key == b_key);
    of_one_key.filter_map(|changes| Some(changes.last()?.1)).collect()
}

/// Up to [`PIECE_BYTES`] bytes, padded with zeros and followed by their count. Pieces are ordered
/// like their bytes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Piece(u128);

impl Piece {
    fn of(rest: &[u8]) -> Self {
        let length = rest.len().min(PIECE_BYTES);
        let mut bytes = [0; PIECE_BYTES + 1];
        bytes[..length].copy_from_slice(&rest[..length]);
        bytes[PIECE_BYTES] = length as u8;
        Self(u128::from_be_bytes(bytes))
    }

    /// Returns whether the key may continue after this piece.
    fn is_full(self) -> bool {
        usize::from(self.0.to_be_bytes()[PIECE_BYTES]) == PIECE_BYTES
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;

    /// Keys that repeat, end in zeros, and differ around the ends of pieces.
    fn key() -> impl Strategy<Value = Vec<u8>> {
        (0..2_u8, select(&[0, 13, 28][..]), vec(0..2_u8, 0..4))
            .prop_map(|(byte, shared, rest)| [vec![byte; shared], rest].concat())
    }

    proptest! {
        #[test]
        fn last_change_of_each_key_is_returned_in_order(keys in vec(key(), 0..100)) {
            let numbered = keys.into_iter().zip(0_u8..);
            let changes: Vec<Change> =
                numbered.map(|(key, number)| (key.into(), Some(vec![number].into()))).collect();
            let expected = Vec::from_iter(BTreeMap::from_iter(changes.clone()));
            assert_eq!(last_by_key(&changes), Vec::from_iter(&expected));
        }
    }
}
