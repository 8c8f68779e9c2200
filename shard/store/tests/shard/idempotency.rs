//! Operations with an idempotency key, as frames.

use proptest::prelude::*;
use quorate_replicator::{Bytes, StateMachine as _};
use quorate_shard::Shards;
use quorate_shard::envelope::open_answer;
use quorate_shard::kv::{Condition, Op};

use crate::support::{Harness, cases, shard};

const HEADER: [u8; 3] = [1, 115, 0];
const TTL_MS: u32 = 1000;

/// Encodes the first write of a request by hand, because logs store this format.
pub(crate) fn keyed(principal: &str, operation: &[u8]) -> Bytes {
    let scope = [&[principal.len() as u8], principal.as_bytes(), b"\x03key"].concat();
    [&HEADER[..], &scope, &[7; 32], &[0; 4], &TTL_MS.to_le_bytes(), operation].concat().into()
}

fn put(harness: &mut Harness) -> Bytes {
    harness.op(&shard("a/b"), keyed("ann", &Op::put(b"k", b"v").encode()))
}

#[test]
fn stored_reply_survives_a_checkpoint_and_expires() {
    let mut original = Harness::new(Shards::builder());
    let first = put(&mut original);
    let repeat = put(&mut original);
    assert!(repeat.starts_with(&[1, 2]) && repeat.ends_with(&first));
    original.checkpoint();
    let mut restored = original.restored(Shards::builder());
    restored.pass(u64::from(TTL_MS) - 1);
    assert_eq!(put(&mut restored), repeat);
    assert_eq!(restored.shards.kv().revision(&shard("a/b")), Ok(1));
    restored.pass(1);
    assert_eq!(restored.machine.next_deadline(), None);
    assert!(open_answer(&put(&mut restored)).unwrap().is_ok());
}

#[test]
fn refusal_is_not_stored() {
    let mut harness = Harness::new(Shards::builder().limit(|it| it.state_bytes_max = 1300));
    assert!(open_answer(&put(&mut harness)).unwrap().is_err(), "the key does not fit");
    assert_eq!(harness.shards.state_bytes(), 0);
}

#[test]
fn write_with_fewer_rights_cannot_fetch_a_stored_reply() {
    let mut harness = Harness::new(Shards::builder());
    let condition = Some(Condition::Value(b"guess"));
    let guess = Op::Put { key: b"k", value: b"v", ttl_ms: None, condition };
    harness.op(&shard("a/b"), keyed("ann", &guess.encode()));
    let refusal = open_answer(&put(&mut harness)).unwrap().unwrap_err();
    assert!(refusal.to_string().contains("another request"), "{refusal}");
}

proptest! {
    #![proptest_config(cases(256))]

    #[test]
    fn altered_key_never_stops_the_machine(
        edits in prop::collection::vec(any::<(prop::sample::Index, u8)>(), 1..4),
        end: prop::sample::Index,
    ) {
        let mut payload = keyed("ann", &Op::put(b"k", b"v").encode()).to_vec();
        for (index, byte) in edits {
            *index.get_mut(&mut payload) = byte;
        }
        let mut harness = Harness::new(Shards::builder());
        for payload in [&payload[..], &payload, &payload[..end.index(payload.len())]] {
            harness.op(&shard("a/b"), Bytes::copy_from_slice(payload));
        }
        harness.checkpoint();
        let restored = harness.restored(Shards::builder());
        prop_assert_eq!(restored.shards.state_bytes(), harness.shards.state_bytes());
    }
}
