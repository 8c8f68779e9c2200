//! Snapshot streams with valid checksums and arbitrary content, which `fuzz/` feeds to a sink.

use bytes::Bytes;
use quorate_replicator::NodeId;

use super::SnapshotHead;
use super::format::{PieceHead, Table, snapshot_id};

/// Returns a stream of `pieces`, with the id that `sender` would give it. Each piece consists of a
/// flag that selects the host's table, the declared pair count, and the payload.
pub fn stream(
    sender: NodeId,
    head: SnapshotHead,
    pieces: &[(bool, u32, &[u8])],
) -> Option<(u128, Bytes)> {
    let mut body = Vec::new();
    for (of_host, pairs, piece) in pieces {
        let table = if *of_host { Table::Host } else { Table::Machine };
        body.extend_from_slice(&PieceHead::of(table, *pairs, piece).encode());
        body.extend_from_slice(piece);
    }
    let bytes = (head.encoded_bytes() + body.len()) as u64;
    let head = SnapshotHead { bytes, ..head }.encode().ok()?;
    Some((snapshot_id(sender, &head), [&head[..], &body].concat().into()))
}
