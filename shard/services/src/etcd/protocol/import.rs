//! Fills a key space with the keys of an etcd cluster, which keep their revisions.

use quorate_shard::envelope::Bounded;
use serde::{Deserialize, Serialize};

use super::range::KeyValue;

/// Executes one step of an import. The body is `(run: u64, Import)`, and the result is whether the
/// step is complete. Only `Abort` may need repeating.
pub const IMPORT: u16 = 247;

/// Query: returns the first [`Page`](super::Page) of the imported keys, from the given bytes on.
pub const IMPORTED: u16 = 256;

/// The most keys or leases in one operation.
pub const ITEMS_MAX: usize = 2048;

/// A step of an import. A *run* is one process, with a random id.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(clippy::exhaustive_enums, reason = "a new step needs a new kind of operation")]
pub enum Import {
    /// Closes the key space to clients and to earlier runs.
    Begin,
    /// Replaces keys, and records their events in the given order. A pair with version 0 is a
    /// delete. If it has no revision either, the key is removed without an event.
    Keys(Bounded<KeyValue, ITEMS_MAX>),
    /// Replaces a key whose value begins with the [staged](super::STAGE) part that has the run's
    /// id.
    StagedKey(KeyValue),
    /// Adds leases, each as its id and its TTL.
    Leases(Bounded<(i64, i64), ITEMS_MAX>),
    /// Starts the leases, and opens the key space at this revision.
    Finish(i64),
    /// Removes some of what was imported. Repeat it until it is complete.
    Abort,
}
