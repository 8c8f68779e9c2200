//! The operations of clients that share a few keys and leases.

use bytes::Bytes;
use fastrand::Rng;
use quorate_replicator::FrameId;
use quorate_services::etcd::protocol::{
    self, Compare, KeyRange, Put, Range, SortBy, Step, Target, Txn,
};
use quorate_shard::envelope::encode_op;

use super::model::EtcdModel;

const KEYS: [&[u8]; 6] = [b"a", b"a\0", b"ab", b"b", b"c", b"\xff"];
const VALUES: [&[u8]; 4] = [b"", b"1", b"2", b"22"];

/// Leases have ids up to this.
const LEASES: i64 = 4;

pub(super) fn draw(model: &EtcdModel, rng: &mut Rng, _: FrameId) -> Bytes {
    let lease = rng.i64(1..=LEASES);
    match rng.u8(..100) {
        0..8 => encode_op(protocol::COMPACT, &revision(model, rng)),
        8..16 => encode_op(protocol::GRANT, &(lease, rng.i64(-1..=2))),
        16..17 => encode_op(protocol::REVOKE, &lease),
        17..19 => encode_op(protocol::KEEP_ALIVE, &[lease, rng.i64(1..=LEASES)]),
        _ => encode_op(protocol::TXN, &txn(model, rng, 2)),
    }
}

fn pick<T: Copy, const N: usize>(rng: &mut Rng, from: [T; N]) -> T {
    from[rng.usize(..N)]
}

/// Returns a revision in the readable ones, or just outside of them.
pub(super) fn revision(model: &EtcdModel, rng: &mut Rng) -> i64 {
    rng.i64((model.compacted - 1).max(1)..=model.revision() + 1)
}

fn keys(rng: &mut Rng) -> KeyRange<'static> {
    let end = pick(rng, KEYS);
    KeyRange { key: pick(rng, KEYS), end: pick(rng, [b"", b"", b"\0", end]) }
}

/// Unlike a gateway, it may write one key several times, which a key space must handle, too.
fn txn(model: &EtcdModel, rng: &mut Rng, depth: u8) -> Txn<'static> {
    let compares = (0..rng.u8(..3)).map(|_| compare(model, rng)).collect();
    let mut steps = || (0..rng.u8(..4)).map(|_| step(model, rng, depth)).collect();
    Txn::new(compares, steps(), steps())
}

pub(super) fn compare(model: &EtcdModel, rng: &mut Rng) -> Compare<'static> {
    let targets = [
        Target::Version(rng.i64(0..3)),
        Target::Created(revision(model, rng)),
        Target::Modified(revision(model, rng)),
        Target::Lease(rng.i64(0..=LEASES)),
        Target::Value(pick(rng, VALUES)),
    ];
    Compare { keys: keys(rng), target: pick(rng, targets), holds_if: [(); 3].map(|()| rng.bool()) }
}

fn step(model: &EtcdModel, rng: &mut Rng, depth: u8) -> Step<'static> {
    match rng.u8(..10) {
        0 if depth > 0 => Step::Txn(txn(model, rng, depth - 1)),
        0..3 => Step::Range(range(model, rng)),
        3 => Step::Delete { keys: keys(rng), with_previous: rng.bool() },
        _ => {
            let lease = if rng.u8(..4) == 0 { rng.i64(1..=LEASES) } else { 0 };
            Step::Put(Put {
                key: pick(rng, KEYS),
                value: {
                    let value = pick(rng, VALUES);
                    (rng.u8(..10) > 0).then_some(value)
                },
                lease: (rng.u8(..10) > 0).then_some(lease),
                with_previous: rng.bool(),
            })
        }
    }
}

pub(super) fn range(model: &EtcdModel, rng: &mut Rng) -> Range<'static> {
    use SortBy::{Created, Key, Modified, Value, Version};
    let mut filter = || match rng.u8(..6) {
        0 => (revision(model, rng), i64::MAX),
        1 => (0, revision(model, rng)),
        _ => (0, i64::MAX),
    };
    Range {
        created: filter(),
        modified: filter(),
        keys: if rng.bool() { KeyRange::ALL } else { keys(rng) },
        revision: rng.bool().then(|| revision(model, rng)),
        sort_by: pick(rng, [Key, Key, Version, Created, Modified, Value]),
        is_descending: rng.u8(..3) == 0,
        limit: pick(rng, [0, 1, 2, u64::MAX]),
        with_values: rng.bool(),
    }
}
