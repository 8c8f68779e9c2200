//! Loads the rows that the next puts replace into the CPU's cache.

use std::hint::black_box;

use quorate_replicator::BatchFrame;

use crate::access::operation_of;
use crate::envelope;
use crate::group::world::World;
use crate::kv::{TABLE, kind, plain_put};
use crate::rows::{self, PREFETCH_KEYS, Rows};
use crate::store::journal::Journal;
use crate::store::shard::ShardState;

/// A smaller table is likely to be in the cache, so a second lookup would only cost time.
const ROWS_MIN: usize = 4096;

/// Speeds up the plain puts among the first [`PREFETCH_KEYS`] frames, and changes nothing.
pub(crate) fn prefetch(frames: &[BatchFrame], state: &ShardState, journal: &Journal) {
    if frames.len() < 2 {
        return;
    }
    let Some(rows) = state.rows(TABLE).filter(|rows| rows.len() >= ROWS_MIN) else { return };
    let keys = frames.iter().take(PREFETCH_KEYS).filter_map(|it| key_of_put(&it.frame.payload));
    prefetch_rows(keys.map(|key| (rows, key)), journal);
}

/// Prefetches the data for the first frame of each of the first [`PREFETCH_KEYS`] runs, and changes
/// nothing. A run is a series of frames for one shard.
pub(crate) fn prefetch_runs<'a>(
    mut runs: impl Iterator<Item = &'a [BatchFrame]>,
    world: &World,
    journal: &Journal,
) {
    let shards: [_; PREFETCH_KEYS] = std::array::from_fn(|_| {
        let frame = &runs.next()?[0].frame;
        Some((key_of_put(&frame.payload)?, world.shard(&frame.shard)?))
    });
    shards.iter().flatten().for_each(|(_, shard)| shard.prefetch());
    // A shard may occur twice, so waiting for its lock could deadlock with a waiting writer.
    let states = shards.each_ref().map(|found| {
        let (key, shard) = found.as_ref()?;
        Some((*key, shard.state.try_read().ok()?))
    });
    let warm = || states.iter().flatten().filter(|(_, state)| state.cold.is_none());
    for (_, state) in warm() {
        black_box((state.changes.newest_revision(), state.rows(TABLE).map(Rows::len)));
        state.retained.prefetch();
        journal.prefetch_head(state.mark);
    }
    prefetch_rows(warm().filter_map(|(key, state)| Some((state.rows(TABLE)?, *key))), journal);
}

fn prefetch_rows<'a>(keys: impl Iterator<Item = (&'a Rows, &'a [u8])>, journal: &Journal) {
    rows::prefetch(keys).into_iter().flatten().for_each(|cell| journal.prefetch_row(cell.mark));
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
