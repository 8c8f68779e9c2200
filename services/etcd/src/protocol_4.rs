//! Decodes a transaction with the limits of protocol version 4, so that replaying an old log
//! refuses the same transactions.

#![expect(dead_code, reason = "the types are only decoded")]

use quorate_shard::envelope::Bounded;
use serde::Deserialize;

use crate::protocol::{Compare, KeyRange, Put, Range};

const LIST_MAX: usize = 128;

#[derive(Deserialize)]
pub(crate) struct Txn<'a> {
    #[serde(borrow)]
    compares: Bounded<Compare<'a>, LIST_MAX>,
    then: Bounded<Step<'a>, LIST_MAX>,
    otherwise: Bounded<Step<'a>, LIST_MAX>,
}

#[derive(Deserialize)]
enum Step<'a> {
    Range(#[serde(borrow)] Range<'a>),
    Put(Put<'a>),
    Delete { keys: KeyRange<'a>, with_previous: bool },
    Txn(Txn<'a>),
}
