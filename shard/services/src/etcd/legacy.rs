//! The rules of the protocol versions before 6, as functions of the version.
//!
//! No node proposes such a batch, but old logs and backups hold them. Their replies are hashed, so
//! these rules must not change.

use quorate_shard::envelope::Bounded;
use serde::Deserialize;

use crate::etcd::protocol::{Compare, KeyRange, Put, Range};

/// The operation of an import is unknown.
pub(crate) const fn lacks_imports(protocol: u8) -> bool {
    protocol < 5
}

/// A key space compacts itself without a delay.
pub(crate) const fn sweeps_without_grace(protocol: u8) -> bool {
    protocol < 5
}

/// A large reply does not use up the budget of its batch.
pub(crate) const fn has_free_replies(protocol: u8) -> bool {
    protocol < 5
}

/// Each list of a transaction has at most 128 items.
pub(crate) const fn has_short_transactions(protocol: u8) -> bool {
    protocol < 5
}

const LIST_MAX: usize = 128;

/// A transaction within the limits of [`has_short_transactions`].
#[derive(Deserialize)]
#[expect(dead_code, reason = "it is only decoded")]
pub(crate) struct Txn<'a> {
    #[serde(borrow)]
    compares: Bounded<Compare<'a>, LIST_MAX>,
    then: Bounded<Step<'a>, LIST_MAX>,
    otherwise: Bounded<Step<'a>, LIST_MAX>,
}

#[derive(Deserialize)]
#[expect(dead_code, reason = "it is only decoded")]
enum Step<'a> {
    Range(#[serde(borrow)] Range<'a>),
    Put(Put<'a>),
    Delete { keys: KeyRange<'a>, with_previous: bool },
    Txn(Txn<'a>),
}
