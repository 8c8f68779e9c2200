//! The behaviour of protocol versions before 6. Each function returns whether the rule in its
//! comment applies to a given version.
//!
//! Nodes no longer propose batches of these versions, but they replay them from old logs and
//! backups. The replies are part of the history hash, so these rules must not change.

use quorate_shard::envelope::Bounded;
use serde::Deserialize;

use crate::etcd::protocol::{Compare, KeyRange, Put, Range};

/// The import operation does not exist.
pub(crate) const fn lacks_imports(protocol: u8) -> bool {
    protocol < 5
}

/// A key space compacts itself without a delay.
pub(crate) const fn sweeps_without_grace(protocol: u8) -> bool {
    protocol < 5
}

/// A large reply is not charged to the work budget that the operations of a batch share.
pub(crate) const fn has_free_replies(protocol: u8) -> bool {
    protocol < 5
}

/// A transaction has at most 128 compares, and at most 128 steps in each branch.
pub(crate) const fn has_short_transactions(protocol: u8) -> bool {
    protocol < 5
}

const LIST_MAX: usize = 128;

/// A transaction that decodes only if it is within the limits of [`has_short_transactions`].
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
