//! How the etcd key space behaved in old protocol versions, which are the versions of the log's
//! format. Each function returns whether the rule in its comment applies to a given version.
//!
//! Nodes no longer propose batches of these versions, but they replay them from old logs and
//! backups. Nodes compare a running hash of all replies, so a replay must give the same replies,
//! and these rules must not change.

use quorate_shard::envelope::Bounded;
use serde::Deserialize;

use crate::etcd::protocol::{Compare, KeyRange, Put, Range};

/// Whether this protocol version lacks the operation that imports keys from etcd.
pub(crate) const fn lacks_imports(protocol: u8) -> bool {
    protocol < 5
}

/// Whether, in this protocol version, a key space with too much history discards old revisions at
/// once. Later versions first give readers a grace period.
pub(crate) const fn sweeps_without_grace(protocol: u8) -> bool {
    protocol < 5
}

/// Whether, in this protocol version, the size of a reply costs nothing. Later versions charge it
/// to the work budget that the operations of a batch share.
pub(crate) const fn has_free_replies(protocol: u8) -> bool {
    protocol < 5
}

/// Whether this protocol version limits a transaction to 128 compares, and to 128 steps in each of
/// its two branches.
pub(crate) const fn has_short_transactions(protocol: u8) -> bool {
    protocol < 5
}

/// The most compares, and the most steps per branch, in a transaction of an old protocol version.
const LIST_MAX: usize = 128;

/// A transaction that decodes only if it is within the limits of [`has_short_transactions`].
///
/// It mirrors the current transaction type, with shorter lists. Replay decodes an old transaction
/// as this type first, only to refuse an oversized one with the same error as the old version.
#[derive(Deserialize)]
#[expect(dead_code, reason = "it is only decoded")]
pub(crate) struct Txn<'a> {
    #[serde(borrow)]
    compares: Bounded<Compare<'a>, LIST_MAX>,
    then: Bounded<Step<'a>, LIST_MAX>,
    otherwise: Bounded<Step<'a>, LIST_MAX>,
}

/// One operation in a branch of an old transaction. It mirrors the current type, so that the list
/// limits also apply to nested transactions.
#[derive(Deserialize)]
#[expect(dead_code, reason = "it is only decoded")]
enum Step<'a> {
    Range(#[serde(borrow)] Range<'a>),
    Put(Put<'a>),
    Delete { keys: KeyRange<'a>, with_previous: bool },
    Txn(Txn<'a>),
}
