//! The operations and queries of a key space, for [`Kv::call`](quorate_shard::Kv::call) and
//! [`Kv::ask`](quorate_shard::Kv::ask).
//!
//! Every reply is a pair: the revision of the key space, and the result that is named below. A
//! refusal may be a [`Failure`]. Kinds, variant names and the order of fields are stored in the
//! log, and must not change.

mod failure;
pub mod import;
mod range;
mod txn;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use failure::Failure;
pub(crate) use range::PAIR_BYTES;
pub use range::{KeyRange, KeyValue, Page, Range, SortBy};
pub use txn::{Compare, Done, Put, Step, Target, Txn};

/// Executes a [`Txn`], and returns `Option<Vec<Done>>`. `None` means that there was no free space
/// for its puts, and no key has changed.
pub const TXN: u16 = 240;

/// Stores `(id: u64, bytes)` for a minute: the first part of a [`Txn`] that exceeds a frame.
pub const STAGE: u16 = 241;

/// Like [`TXN`], for the staged part of `(id: u64, bytes)` followed by these bytes.
pub const STAGED_TXN: u16 = 242;

/// Makes the revisions before an `i64` unreadable, and begins to remove their versions.
pub const COMPACT: u16 = 243;

/// Creates the lease `(id: i64, ttl: i64)`, and returns its TTL in seconds.
pub const GRANT: u16 = 244;

/// Ends the lease with an `i64` id, and deletes its keys.
pub const REVOKE: u16 = 245;

/// Renews a list of leases, and returns the TTL of each, or 0 if it cannot be renewed.
pub const KEEP_ALIVE: u16 = 246;

/// Query: returns the [`Summary`] of the key space.
pub const SUMMARY: u16 = 250;

/// Query: returns the first [`Page`] of a [`Range`].
pub const PAGE: u16 = 251;

/// Query: returns the `Vec<Done>` of a [`Txn`] that only reads.
pub const READ: u16 = 252;

/// Query: returns the [`Events`] of a [`Follow`]. It can [wait](quorate_shard::Kv::ask_waiting).
pub const EVENTS: u16 = 253;

/// Query: returns the `Option<Lease>` of `(id: i64, with_keys: bool)`.
pub const LEASE: u16 = 254;

/// Query: returns the ids of all leases.
pub const LEASES: u16 = 255;

/// Query: hashes a range, one page at a time.
///
/// The body is `(Range, crc: u32)`, with the CRC-32 of the earlier pages. The result is the CRC
/// updated with the range's first page, and the key at which the next page begins, if there is one.
pub const HASH: u16 = 257;

/// The organisation and name of the namespace in which the members announce their URLs.
pub const URLS_NAMESPACE: (&str, &str) = ("quorate", "etcd-urls");

/// The history and the size of a key space.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Summary {
    /// The oldest readable revision, or 0 before the first compaction.
    pub compacted: i64,
    /// The revision up to which compaction has removed the earlier versions.
    pub swept: i64,
    /// The bytes charged for the namespace.
    pub bytes: u64,
    /// The share of `bytes` that earlier versions and tombstones take.
    pub history_bytes: u64,
}

/// A lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Lease {
    /// The granted TTL, in seconds.
    pub ttl: i64,
    /// When it ends, in the log time of the namespace.
    pub expires: quorate_replicator::LogTime,
    /// Its keys, if the query has asked for them.
    pub keys: Vec<Bytes>,
}

/// The position of a version in the history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Place {
    /// The revision that wrote it.
    pub revision: i64,
    /// How many versions that revision wrote before it.
    pub number: u32,
}

impl Place {
    /// Returns the first place of `revision`.
    pub const fn first(revision: i64) -> Self {
        Self { revision, number: 0 }
    }
}

/// A request for history.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Follow<'a> {
    /// The keys to follow.
    #[serde(borrow)]
    pub keys: KeyRange<'a>,
    /// The first place. A page that begins inside a revision ends with that revision, or earlier.
    /// For a live reader, revision 0 stands for the beginning of a key space that began empty.
    pub from: Place,
    /// Whether events have their [`previous`](Event::previous) version.
    pub with_previous: bool,
    /// Whether the reader follows the newest revision. It then also gets compacted events, for the
    /// moment that they are still stored.
    pub is_live: bool,
}

/// A page of history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(clippy::exhaustive_enums, reason = "the history is there or not")]
pub enum Events {
    /// The events before `next`, in order. `next` may be inside a revision.
    #[allow(missing_docs, reason = "the variant describes both")]
    Page { events: Vec<Event>, next: Place },
    /// The history begins with this later revision.
    Compacted(i64),
}

/// A put or a delete.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// The new version. That of a delete has only the key and `modified`.
    pub pair: KeyValue,
    /// The key before this revision, unless it was missing or that state is compacted.
    pub previous: Option<KeyValue>,
}
