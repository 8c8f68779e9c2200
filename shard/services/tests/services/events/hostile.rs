//! Malformed operations, queries and checkpoints.

use bytes::Bytes;
use proptest::prelude::*;
use quorate_services::events::protocol::Follow;
use quorate_services::events::{ArchivedStream, Filter, Place};
use quorate_shard::envelope;

use crate::events::support::*;

/// The number of operations, which precede the queries in [`good`].
const OPERATIONS: usize = 16;

/// Returns valid payloads of every kind.
fn good() -> Vec<Bytes> {
    let nothing = None::<()>;
    let events = [Bytes::from_static(b"one"), Bytes::from_static(b"two")];
    let filter = Filter::default().prefix("c").event_type("t").label("l", "x");
    let follow = Follow { after: Place::default(), max: 9, filter, partitions: 7, since: 0 };
    let typed = [("t", &events[0]), ("", &events[1])];
    vec![
        envelope::encode_op(APPEND, &("a", Some(0), &events, "open", [("l", "x")])),
        envelope::encode_op(APPEND, &("b", nothing, &events, "open", [("l", "x"), ("m", "y")])),
        envelope::encode_op(APPEND, &("a", Some(1), &events, "done", [("l", "")])),
        envelope::encode_op(SAVE, &("a", 1, Bytes::from_static(b"1"))),
        envelope::encode_op(TRIM, &("a", Place::END)),
        envelope::encode_op(APPEND, &("a", Some(2), &events, "", [("l", "z")])),
        envelope::encode_op(APPEND_TIMED, &("c", 0, 1, 17, typed, "open", [("l", "x")])),
        envelope::encode_op(SAVE_AS_OF, &("c", 1, &events[0], 9)),
        envelope::encode_op(APPEND_TIMED, &("d", 0, 1, 17, typed, "open", [("l", "x")])),
        envelope::encode_op(DELETE, &("d", 2, nothing)),
        envelope::encode_op(APPEND_TIMED, &("d", 0, 1, 17, typed, "open", [("l", "x")])),
        envelope::encode_op(CLOSE, &("d", 2)),
        envelope::encode_op(LEASE, &(nothing, 1000)),
        envelope::encode_op(SYNC_GROUP, &join(1)),
        envelope::encode_op(REMOVE_GROUP, &"g"),
        envelope::encode_op(SYNC_GROUP, &join(2)),
        envelope::encode_op(FULL, &(LOAD, Bytes::from_static(b"\x93\xa1c\x00\xc3"))),
        envelope::encode_op(FOLLOW, &follow),
        envelope::encode_op(ARCHIVE_QUEUE, &()),
        envelope::encode_op(GROUPS, &()),
        envelope::encode_op(LOAD, &("a", 0, true)),
        envelope::encode_op(LOAD, &("a", 0, false)),
        envelope::encode_op(BY_PREFIX, &("", (nothing, 9))),
        envelope::encode_op(BY_STATUS, &("open", (nothing, 9))),
        envelope::encode_op(BY_LABEL, &("l", "x", (nothing, 9))),
        envelope::encode_op(LABEL_VALUES, &("l", (nothing, 9))),
        envelope::encode_op(FEED, &(Place::default(), 9)),
    ]
}

/// Submits a payload as a query and as an operation, and checks that both get a reply.
fn take(harness: &mut Harness, payload: Bytes) {
    let question = harness.shards.query(&harness.shard, &payload).unwrap();
    envelope::open_answer(&question).unwrap().ok();
    let before = harness.revision();
    let answer = harness.propose(payload);
    let is_refused = envelope::open_answer(&answer).unwrap().is_err();
    assert!(!is_refused || harness.revision() == before, "a refused operation changed something");
}

#[test]
fn valid_payloads_are_accepted() {
    let mut harness = harness();
    for payload in &good()[..OPERATIONS] {
        let answer = harness.propose(payload.clone());
        assert!(envelope::open_answer(&answer).unwrap().is_ok(), "{payload:?}: {answer:?}");
    }
    for payload in &good()[OPERATIONS..] {
        let answer = harness.shards.query(&harness.shard, payload).unwrap();
        assert!(envelope::open_answer(&answer).unwrap().is_ok(), "{payload:?}: {answer:?}");
    }
}

proptest! {
    #![proptest_config(cases(300))]

    #[test]
    fn every_payload_has_an_answer(
        damages in prop::collection::vec(
            (any::<prop::sample::Index>(), 3..60_usize, any::<Option<u8>>()),
            1..20,
        ),
        bytes in prop::collection::vec(any::<u8>(), 0..40),
        kind in 220..240_u16,
    ) {
        let mut harness = harness();
        take(&mut harness, [&[1][..], &kind.to_le_bytes(), &bytes].concat().into());
        for (which, place, byte) in damages {
            let mut payload = which.get(&good()).to_vec();
            let place = place.min(payload.len() - 1);
            match byte {
                Some(byte) => payload[place] = byte,
                None => payload.truncate(place),
            }
            take(&mut harness, payload.into());
        }
    }

    /// The machine either rejects a corrupt checkpoint or keeps running on it.
    #[test]
    fn corrupt_row_does_not_cause_a_panic(
        which in any::<prop::sample::Index>(),
        place in any::<prop::sample::Index>(),
        byte in any::<u8>(),
        in_key in any::<bool>(),
    ) {
        let mut harness = harness();
        good().into_iter().take(OPERATIONS).for_each(|payload| drop(harness.propose(payload)));
        harness.checkpoint();
        let (key, value) =
            which.get(&harness.store.0.clone().into_iter().collect::<Vec<_>>()).clone();
        harness.store.0.remove(&key);
        let (mut key, mut value) = (key.to_vec(), value.to_vec());
        let damaged = if in_key { &mut key } else { &mut value };
        if !damaged.is_empty() {
            let place = place.index(damaged.len());
            damaged[place] = byte;
        }
        harness.store.0.insert(key.into(), value.into());
        if let Ok(mut harness) = harness.try_restored(builder()) {
            good().into_iter().for_each(|payload| take(&mut harness, payload));
            harness.pass(1000);
        }
    }

    #[test]
    fn arbitrary_archive_does_not_cause_a_panic(bytes in prop::collection::vec(any::<u8>(), 0..60)) {
        drop(ArchivedStream::decode(&[b"quorate stream 1\n\x96", &bytes[..]].concat()));
    }
}
