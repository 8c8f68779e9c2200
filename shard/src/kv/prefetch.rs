//! Loads the rows that the next puts replace into the CPU's cache.

use quorate_replicator::BatchFrame;

use crate::access::operation_of;
use crate::checkpoint::journal::Journal;
use crate::envelope;
use crate::kv::{TABLE, kind, plain_put};
use crate::rows::PREFETCH_KEYS;
use crate::shard::State;

/// A smaller table is likely to be in the cache, so a second lookup would only cost time.
const ROWS_MIN: usize = 4096;

/// Speeds up the plain puts among the first [`PREFETCH_KEYS`] frames, and changes nothing.
pub(crate) fn prefetch(frames: &[BatchFrame], state: &State, journal: &Journal) {
    if frames.len() < 2 {
        return;
    }
    let Some(rows) = state.rows(TABLE).filter(|rows| rows.len() >= ROWS_MIN) else { return };
    let (mut keys, mut count) = ([&[][..]; PREFETCH_KEYS], 0);
    for key in frames.iter().take(PREFETCH_KEYS).filter_map(|it| key_of_put(&it.frame.payload)) {
        keys[count] = key;
        count += 1;
    }
    for cell in rows.prefetch(&keys[..count]).into_iter().flatten() {
        journal.prefetch_row(cell.mark);
    }
}

fn key_of_put(payload: &[u8]) -> Option<&[u8]> {
    let (kind::PUT, body) = envelope::open_op(operation_of(payload)).ok()? else { return None };
    plain_put::decode(body).map(|(key, _)| key)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::Op;

    #[test]
    fn only_whole_puts_have_a_key() {
        let put = Op::put(b"key", b"value").encode();
        assert_eq!(key_of_put(&put), Some(&b"key"[..]));
        assert!((0..put.len()).all(|length| key_of_put(&put[..length]).is_none()));
        assert_eq!(key_of_put(&Op::delete(b"key").encode()), None);
    }
}
