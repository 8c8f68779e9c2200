//! Transactions.

use std::cmp::Ordering;

use quorate_shard::envelope::Bounded;
use serde::{Deserialize, Serialize};

use super::range::{KeyRange, KeyValue, Page, Range};
use crate::etcd::limits::LIST_MAX;

/// Steps that happen together, in one revision.
///
/// All compares see the state before the outermost transaction, and ranges see its earlier writes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Txn<'a> {
    /// The conditions.
    #[serde(borrow)]
    pub compares: Bounded<Compare<'a>, LIST_MAX>,
    /// The steps if all of them hold.
    pub then: Bounded<Step<'a>, LIST_MAX>,
    /// The steps otherwise.
    pub otherwise: Bounded<Step<'a>, LIST_MAX>,
}

impl<'a> Txn<'a> {
    /// Creates a transaction.
    pub const fn new(
        compares: Vec<Compare<'a>>,
        then: Vec<Step<'a>>,
        otherwise: Vec<Step<'a>>,
    ) -> Self {
        Self { compares: Bounded(compares), then: Bounded(then), otherwise: Bounded(otherwise) }
    }
}

/// A condition that must hold for every key of a range.
///
/// A range without keys has zero in each number, and fails every compare of values.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Compare<'a> {
    /// The keys.
    #[serde(borrow)]
    pub keys: KeyRange<'a>,
    /// The field, and what to compare it with.
    pub target: Target<'a>,
    /// Whether the condition holds if the field is less, if it is equal, and if it is greater.
    pub holds_if: [bool; 3],
}

impl Compare<'_> {
    pub(crate) const fn accepts(&self, order: Ordering) -> bool {
        self.holds_if[(order as i8 + 1) as usize]
    }
}

/// A field of [`KeyValue`], with a value for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "each is a field of `KeyValue`")]
#[non_exhaustive]
pub enum Target<'a> {
    Version(i64),
    Created(i64),
    Modified(i64),
    Lease(i64),
    Value(#[serde(with = "serde_bytes")] &'a [u8]),
}

/// A step of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Step<'a> {
    /// Reads keys.
    Range(#[serde(borrow)] Range<'a>),
    /// Sets a key.
    Put(Put<'a>),
    /// Deletes keys.
    Delete {
        /// The keys.
        keys: KeyRange<'a>,
        /// Whether to return their last versions.
        with_previous: bool,
    },
    /// Executes a nested transaction.
    Txn(Txn<'a>),
}

/// Sets a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Put<'a> {
    /// The key.
    #[serde(with = "serde_bytes")]
    pub key: &'a [u8],
    /// The value, or `None` to keep that of an existing key.
    #[serde(borrow, with = "serde_bytes")]
    pub value: Option<&'a [u8]>,
    /// The lease or 0, or `None` to keep that of an existing key.
    pub lease: Option<i64>,
    /// Whether to return the version that this one replaces.
    pub with_previous: bool,
}

/// The result of a step. Each `revision` is the old one until the first write, and then the new.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs, reason = "the steps describe the fields")]
#[allow(clippy::exhaustive_enums, reason = "a new step needs a new kind of operation")]
pub enum Done {
    /// The start of a transaction, also of the outermost. The results of its steps follow.
    Txn {
        holds: bool,
    },
    Range {
        revision: i64,
        page: Page,
    },
    Put {
        revision: i64,
        previous: Option<KeyValue>,
    },
    Delete {
        revision: i64,
        count: u64,
        previous: Vec<KeyValue>,
    },
}
