//! Estimates the work of a request, so that the node can keep slow work off its shared threads.

use quorate_shard::ShardView;
use quorate_shard::effort::{Effort, SLOW_ROWS};
use quorate_shard::envelope::{decode_body, decode_nested};

use crate::etcd::leases::keys_of;
use crate::etcd::protocol::{self, KeyRange, Step, Txn};
use crate::etcd::read::newest_of;
use crate::etcd::rows::LEASES;
use crate::etcd::txn::ENCODED_DEPTH_MAX;

/// Returning this many bytes counts as a row.
const BYTES_PER_ROW: usize = 256;

/// A range counts as at least this many rows, because earlier frames of its batch may fill it.
const RANGE_ROWS_MIN: usize = 32;

/// Reading a key at an old revision counts as this many rows, because it walks back through the
/// key's versions.
const OLD_KEY_ROWS: usize = 32;

pub(crate) struct Estimates;

impl Effort for Estimates {
    fn of_request(&self, kind: u16, body: &[u8], view: ShardView<'_>) -> usize {
        match kind {
            protocol::TXN | protocol::READ => {
                decode_nested(body, ENCODED_DEPTH_MAX).map_or(0, |txn| add_txn(0, &txn, view))
            }
            protocol::STAGED_TXN | protocol::import::IMPORT => SLOW_ROWS,
            protocol::REVOKE => decode_body(body).map_or(0, |id| of_lease(id, view)),
            protocol::LEASE => match decode_body(body) {
                Ok((id, true)) => of_lease(id, view),
                _ => 0,
            },
            protocol::LEASES => view.len(LEASES),
            _ => 0,
        }
    }

    fn of_deadline(&self, table: u8, key: &[u8], view: ShardView<'_>) -> usize {
        let id = key.try_into().ok().filter(|_| table == LEASES);
        id.map_or(0, |id| of_lease(i64::from_be_bytes(id), view))
    }
}

fn of_lease(id: i64, view: ShardView<'_>) -> usize {
    keys_of(view, id).take(SLOW_ROWS).count()
}

/// Adds the work of both branches to `rows`.
fn add_txn(rows: usize, txn: &Txn<'_>, view: ShardView<'_>) -> usize {
    let add = |rows: usize, keys: KeyRange<'_>, each: usize| {
        let found = newest_of(view, keys).take(SLOW_ROWS.saturating_sub(rows));
        let least = if keys.end.is_empty() { 1 } else { RANGE_ROWS_MIN };
        found.fold(rows + least, |rows, (_, it)| {
            rows + each + it.value_bytes as usize / BYTES_PER_ROW
        })
    };
    let rows = txn.compares.0.iter().fold(rows, |rows, compare| add(rows, compare.keys, 1));
    txn.then.0.iter().chain(&txn.otherwise.0).fold(rows, |rows, step| match step {
        Step::Put(put) if put.value.is_some() && !put.with_previous => rows + 1,
        Step::Put(put) => add(rows, KeyRange { key: put.key, end: &[] }, 1),
        Step::Range(range) => add(rows, range.keys, range.revision.map_or(1, |_| OLD_KEY_ROWS)),
        Step::Delete { keys, .. } => add(rows, *keys, 1),
        Step::Txn(inner) => add_txn(rows, inner, view),
    })
}
