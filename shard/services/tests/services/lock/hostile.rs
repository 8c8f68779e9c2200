//! Malformed payloads and checkpoint rows.

use proptest::prelude::*;
use quorate_services::lock::{LockExtension, protocol};
use quorate_shard::{Extension, Refusal, envelope};

use crate::lock::support::harness;

#[test]
fn bodies_of_another_kind_are_refused() {
    let mut harness = harness();
    harness.acquire("one", 100, 0);
    for kind in 200..=219 {
        let op: Result<bool, _> = harness.call(kind, &("a", [1, 2, 3]));
        let question: Result<bool, _> = harness.ask(kind, &("a", [1, 2, 3]));
        let is_op = (protocol::ACQUIRE..=protocol::CLOCK).contains(&kind) || kind == 218;
        let is_question = (protocol::HOLDER..=protocol::LEASES).contains(&kind);
        for (answer, is_known) in [(op, is_op), (question, is_question)] {
            match answer.unwrap_err() {
                Refusal::Malformed { .. } => assert!(is_known, "{kind}"),
                Refusal::UnknownKind { .. } => assert!(!is_known, "{kind}"),
                refusal => panic!("{refusal}"),
            }
        }
    }
    assert_eq!(harness.holder(), Some(("one".into(), 1)));
}

#[test]
fn invalid_rows_are_not_restored() {
    let row = |body: &dyn Fn(&mut Vec<u8>)| {
        let mut bytes = Vec::new();
        body(&mut bytes);
        bytes
    };
    let good = row(&|bytes| envelope::write_body(bytes, &(1, "h", "")));
    let check = |table, key: &[u8], row: &[u8]| LockExtension.check_row(table, key, row);
    let place = [0; 12];
    assert_eq!(check(20, b"a", &good), Ok(()));
    assert_eq!(check(21, &[&[0, 1, b'a'][..], &place].concat(), &good), Ok(()));
    let lease = row(&|bytes| envelope::write_body(bytes, &(1, "")));
    assert_eq!(check(27, &[0; 8], &lease), Ok(()));
    let nobody = row(&|bytes| envelope::write_body(bytes, &(1, "", "")));
    let bad: [(u8, &[u8], &[u8]); 14] = [
        (29, b"a", &good),
        (26, b"", &[0; 79]),
        (26, b"a", &[0; 80]),
        (27, &[0; 7], &lease),
        (27, &[0; 8], &good),
        (28, &[0; 8], &[]),
        (28, &[1; 10], &[]),
        (20, b"", &good),
        (20, &[0xff], &good),
        (20, b"a", &good[1..]),
        (20, b"a", &nobody),
        (21, &[0], &good),
        (21, &place, &good),
        (21, &[&[0, 2, b'a'][..], &place].concat(), &good),
    ];
    for (table, key, row) in bad {
        assert!(check(table, key, row).is_err(), "{table} {key:?} {row:?}");
    }
}

proptest! {
    #[test]
    fn every_payload_has_an_answer(
        kind in 200_u16..220,
        body in prop::collection::vec(any::<u8>(), 0..40),
        texts in prop::collection::vec(".{0,3}", 2),
        numbers in prop::collection::vec(any::<u64>(), 2),
        priority in any::<i32>(),
    ) {
        let mut harness = harness();
        harness.acquire("one", 100, 0);
        let payload = [&[envelope::VERSION][..], &kind.to_le_bytes(), &body].concat();
        prop_assert!(harness.shards.query(&crate::lock::support::shard(), &payload).is_ok());
        let request = (&texts[0], &texts[1], numbers[0], numbers[1], priority, "");
        let ops = vec![payload.into(), envelope::encode_op(protocol::ACQUIRE, &request)];
        for answer in harness.batch(5, ops) {
            prop_assert!(envelope::open_answer(&answer).is_ok());
        }
        prop_assert!(harness.holder().is_some());
    }
}
