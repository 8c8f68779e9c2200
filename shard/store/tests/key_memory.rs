//! Memory use of small keys. This test has its own binary, because it replaces the allocator.

use peak_alloc::PeakAlloc;
use quorate_replicator::{
    Batch, BatchFrame, Frame, FrameId, GroupId, LogTime, Outcomes, SessionId, ShardKey,
    StateMachine,
};
use quorate_shard::kv::Op;
use quorate_shard::{ShardMachine, Shards};

#[global_allocator]
static ALLOCATOR: PeakAlloc = PeakAlloc;

const KEYS: usize = 20_000;

/// Applies `op` to each key, in no particular key order, and then drains the journal.
fn apply(machine: &mut ShardMachine, keys: impl Iterator<Item = usize>, op: fn(&[u8]) -> Op<'_>) {
    let shard = ShardKey::new("acme", "orders").unwrap();
    let id = FrameId { session: SessionId::new([1; 16]), serial: 1 };
    let frame = |number: usize| {
        let key = format!("{:016x}", (number as u64).wrapping_mul(0x9e37_79b9_7f4a_7c15));
        BatchFrame { slot: 0, frame: Frame::new(id, shard.clone(), op(key.as_bytes()).encode()) }
    };
    let frames: Vec<_> = keys.map(frame).collect();
    let (group, log_time) = (GroupId::new(0), LogTime::ZERO);
    let batch = Batch { group, epoch: 0, index: 1, log_time, frames: &frames };
    machine.apply(&batch, &mut Outcomes::default());
    drop(machine.begin_checkpoint());
}

#[test]
fn a_key_and_value_of_70_bytes_take_about_150_and_deletes_free_them() {
    let (mut machine, _shards) = Shards::builder().limit(|limits| limits.changes_max = 1).build();
    let empty = ALLOCATOR.current_usage();
    let used = || ALLOCATOR.current_usage().saturating_sub(empty);

    apply(&mut machine, 0..KEYS, |key| Op::put(key, &[7; 54]));
    assert!(used() <= 155 * KEYS, "{} bytes for each key", used() / KEYS);

    let left = KEYS / 10;
    apply(&mut machine, left..KEYS, |key| Op::delete(key));
    assert!(used() <= 220 * left, "{} bytes for each remaining key", used() / left);
}
