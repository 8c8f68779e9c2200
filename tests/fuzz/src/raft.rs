//! Fuzzes the messages and stored data of the Raft driver.

use bytes::Bytes;
use quorate_driver_raft::forming::{AddressBook, Introduction};
use quorate_driver_raft::fuzzing;

use crate::input::{Input, SeedBuilder, is_canonical};

/// The first byte of an introduction. All other bytes keep the meaning that the corpus relies on.
const INTRODUCTION: u8 = 4;

/// Runs the decoder that the first byte selects. A message is a head followed by its bodies.
pub(crate) fn check(bytes: &[u8]) {
    let mut input = Input(bytes);
    let kind = input.u8();
    match kind % 4 {
        _ if kind == INTRODUCTION => fuzzing::introduction(input.0),
        0 => {
            let head = input.piece();
            let bodies: Vec<_> = input.pieces().into_iter().map(Bytes::copy_from_slice).collect();
            is_canonical(head, |bytes| fuzzing::head(bytes, &bodies));
        }
        1 => is_canonical(input.0, fuzzing::mark),
        2 => is_canonical(input.0, fuzzing::change),
        _ => is_canonical(input.0, fuzzing::stored),
    }
}

/// Returns inputs whose numbers are all small, so that their fields are often consistent.
pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let small = |bytes: usize| (0..bytes).map(|at| u8::from(at % 8 == 0)).collect::<Vec<_>>();
    let head = |kind: u8, rest: &[u8]| {
        let between = [&small(8)[..], &[1; 16], &[2, 0, 0, 0, 0, 0, 0, 0], &[2; 16]].concat();
        let head = [&[0x71, kind][..], &between, rest].concat();
        SeedBuilder::default().u8(0).piece(&head).piece(b"body").0
    };
    let mut seeds: Vec<_> =
        (1..=11).map(|kind| head(2, &[&[1, 0, 0, 0, kind][..], &small(48)].concat())).collect();
    seeds.extend([head(3, &small(16)), head(4, &small(16))]);
    let plain = |kind: u8, payload: &[u8]| {
        SeedBuilder::default().u8(kind).0.into_iter().chain(payload.iter().copied()).collect()
    };
    seeds.push(plain(1, &[&[1][..], &small(64)].concat()));
    seeds
        .extend((1..=6).map(|kind| plain(2, &[&[1][..], &small(8), &[kind], &small(40)].concat())));
    seeds.push(plain(3, &[&[1][..], &small(64)].concat()));
    let addresses = AddressBook::parse("n1 0 a:1\nn2 3 b:1");
    let members = addresses.iter().map(|(node, _)| node).collect();
    let introduction = Introduction { members, addresses, ..Introduction::default() };
    seeds.push(plain(INTRODUCTION, &introduction.encode()));
    seeds
}
