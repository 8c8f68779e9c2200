//! Fuzzes the messages and stored data of the quorum driver.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quorate_driver_api::Message;
use quorate_driver_quorum::{fuzzing, simulation};
use quorate_storage::Record;

use crate::genesis::{CHAIN, key};
use crate::input::{Input, SeedBuilder, is_canonical, reaches_fixed_point};
use crate::validators::Validators;

/// Runs the decoder that the first byte selects. A message is a head followed by its bodies.
pub(crate) fn check(bytes: &[u8]) {
    let mut input = Input(bytes);
    match input.u8() % 5 {
        0 => {
            let head = Bytes::copy_from_slice(input.piece());
            let bodies = input.pieces().into_iter().map(Bytes::copy_from_slice).collect();
            let message = Message { head, bodies };
            if let Some(again) = fuzzing::said(&CHAIN, &message) {
                assert_eq!(again, message, "the encoding is not canonical");
            }
        }
        1 => drop(reaches_fixed_point(input.0, |bytes| fuzzing::mark(&CHAIN, bytes))),
        2 => drop(reaches_fixed_point(input.0, fuzzing::vouchers)),
        3 => is_canonical(input.0, fuzzing::line),
        _ => drop(fuzzing::stored(&CHAIN, input.0)),
    }
}

/// Returns one of each kind of message and record produced while deciding two batches.
pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let mut validators = Validators::new();
    validators.decide();
    validators.decide();
    let traffic = &validators.0.observer;
    // The message kind follows the version and the chain id.
    let kind_of = |message: &Message| message.head.get(9..11).map(<[u8]>::to_vec);
    let kinds: BTreeMap<_, _> = traffic.recent.iter().map(|sent| (kind_of(sent), sent)).collect();
    let messages = kinds.into_values().map(|Message { head, bodies }| {
        bodies.iter().fold(SeedBuilder::default().u8(0).piece(head), |it, body| it.piece(body)).0
    });
    let plain = |which: u8, bytes: &[u8]| [&[which], bytes].concat();
    let mut written = BTreeMap::new();
    for record in &traffic.written {
        match record {
            Record::Note { note, .. } => written.insert((3, note.first()), note),
            Record::State(state) => written.insert((4, None), state),
            _ => None,
        };
    }
    let written = written.into_iter().map(|((which, _), bytes)| plain(which, bytes));
    let mark = &validators.0.host(1).node.running().applied.mark;
    let signers: Vec<_> = (1..=2).map(|node| (node.into(), Arc::new(key(node)))).collect();
    let vouchers = simulation::vouchers(&CHAIN, mark, &[0; 32], &signers);
    messages.chain(written).chain([plain(1, mark), plain(2, &vouchers)]).collect()
}
