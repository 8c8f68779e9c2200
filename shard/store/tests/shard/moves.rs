//! The steps of a move as frames: their stored formats, and pages that a client has altered.

use proptest::prelude::*;
use quorate_replicator::{Bytes, StateMachine as _};
use quorate_shard::Shards;
use quorate_shard::envelope::{decode_body, encode_op, open_answer};
use quorate_shard::kv::Op;
use serde::Serialize;

use crate::support::{Harness, cases, shard};

const KIND: u16 = 130;

#[derive(Serialize)]
enum Step {
    Prepare { source: u32 },
    Fence { epoch: u64, target: u32 },
    Read { epoch: u64, at: (Bytes, u64), bytes_max: u32 },
}

fn step(harness: &mut Harness, step: &Step) -> Bytes {
    harness.op(&shard("a/b"), encode_op(KIND, step))
}

/// Returns a fenced source, and the frame that copies all of it.
fn source() -> (Harness, Vec<u8>) {
    let mut source = Harness::new(Shards::builder());
    source.pass(5);
    let expiring = Op::Put { key: b"k", value: b"v", ttl_ms: Some(9), condition: None };
    for op in [Op::put(b"j", b"u"), Op::delete(b"j"), expiring] {
        source.op(&shard("a/b"), op.encode());
    }
    step(&mut source, &Step::Fence { epoch: 1, target: 1 });
    let reply = step(&mut source, &Step::Read { epoch: 1, at: Default::default(), bytes_max: 999 });
    let page = open_answer(&reply).unwrap().unwrap();
    (source, [b"\x01\x82\x00\x81\xa4Copy", page].concat())
}

fn target() -> Harness {
    let mut target = Harness::new(Shards::builder());
    step(&mut target, &Step::Prepare { source: 1 });
    target
}

/// Logs and checkpoints store these bytes. Never change them.
#[test]
fn page_and_placement_keep_their_formats() {
    let (_, copy) = source();
    let page = "\
        01820081a4436f70799b0100ccff05030000cd066f92c400009493c402016bc4190e0000000000000003\
        00000000000000030000000000000076c393c409ff0000000000000000c4250100000000000000010100\
        6a00000000000000000100000000000000010000000000000075c393c409ff0000000000000001c40c02\
        000000000000000101006ac393c409ff0000000000000002c42503000000000000000101006b0e000000\
        000000000300000000000000030000000000000076c3c3";
    assert_eq!(format!("{:x}", Bytes::copy_from_slice(&copy)), page);
    let mut target = target();
    target.op(&shard("a/b"), copy.into());
    target.checkpoint();
    let head = &target.store.0[&b"\x01a\0b\0\0"[..]];
    assert_eq!(
        format!("{:x}", Bytes::copy_from_slice(&head[32..])),
        "969301a753657276696e67000505c0c400c400"
    );
}

#[test]
fn nothing_expires_while_a_namespace_is_fenced() {
    let (mut source, copy) = source();
    source.checkpoint();
    assert_eq!(source.machine.next_deadline(), None);
    assert_eq!(source.restored(Shards::builder()).machine.next_deadline(), None);
    let mut target = target();
    target.pass(1000);
    target.op(&shard("a/b"), copy.into());
    assert_eq!(target.machine.next_deadline(), Some(target.log_time.plus_ms(9)));
}

/// The clocks are unusable, so the groups choose different floors.
#[test]
fn move_carries_a_jump_that_happens_between_any_two_pages() {
    type Cursor = (Bytes, u64);
    type Report = (u8, u64, ((u64, String, u32), u64, Cursor));
    let name = shard("a/b");
    for fork_at in 0.. {
        let ((mut source, _), mut target, mut at) = (source(), target(), Cursor::default());
        for page in 0.. {
            if page == fork_at {
                source.fork(1);
                target.fork(2);
                target = target.restored(Shards::builder());
            }
            let reply = step(&mut source, &Step::Read { epoch: 1, at, bytes_max: 12 });
            let copy = [b"\x01\x82\x00\x81\xa4Copy", open_answer(&reply).unwrap().unwrap()];
            let reply = target.op(&name, copy.concat().into());
            let report: Report = decode_body(open_answer(&reply).unwrap().unwrap()).unwrap();
            let (_, _, ((_, phase, _), _, next)) = report;
            match phase.as_str() {
                "Serving" if page < fork_at => return,
                "Serving" => break,
                _ => at = next,
            }
        }
        let head = |harness: &mut Harness| {
            harness.checkpoint();
            // The counters, and one jump with its marker and length.
            harness.store.0[&b"\x01a\0b\0\0"[..]].slice(..32 + 3 + 16)
        };
        assert_eq!(head(&mut target), head(&mut source), "fork before page {fork_at}");
    }
}

#[test]
fn namespace_that_took_part_in_a_move_is_not_removed() {
    let reply = target().op(&shard("a/b"), crate::removal::removal());
    assert!(open_answer(&reply).unwrap().unwrap_err().to_string().contains("move"));
}

proptest! {
    #![proptest_config(cases(256))]

    #[test]
    fn altered_page_leaves_a_state_that_can_be_used_and_restored(
        edits in prop::collection::vec(any::<(prop::sample::Index, u8)>(), 1..4),
    ) {
        let (_, mut copy) = source();
        for (index, byte) in edits {
            *index.get_mut(&mut copy) = byte;
        }
        let mut target = target();
        target.op(&shard("a/b"), copy.into());
        target.op(&shard("a/b"), Op::put(b"k", b"w").encode());
        target.pass(100);
        target.checkpoint();
        let restored = target.restored(Shards::builder());
        prop_assert_eq!(restored.shards.state_bytes(), target.shards.state_bytes());
    }
}
