//! The tables of holders, waiters and leases.

use std::time::Duration;

use quorate_replicator::LogTime;
use quorate_shard::{Refusal, RowView, envelope};
use serde::{Deserialize, Serialize};

use crate::lock::Lock;
use crate::lock::limits::{HOLDER_BYTES_MAX, METADATA_BYTES_MAX, MS_MAX, NAME_BYTES_MAX};
use crate::lock::statistics::Counters;

/// [`Held`] rows, keyed by lock name. A row is due when the lock expires.
pub(crate) const LOCKS: u8 = 20;

/// [`Waiting`] rows, keyed by lock, priority and arrival. A row is due when its waiter times out.
pub(crate) const QUEUE: u8 = 21;

/// One row of [counters](crate::lock::statistics::Counters), with an empty key.
pub(crate) const COUNTERS: u8 = 26;

/// [`Leased`] rows, keyed by id. A row is due when the lease expires.
pub(crate) const LEASES: u8 = 27;

/// Empty rows, keyed by a lease's id and by the table and key of a holder or waiter in that lease.
pub(crate) const CLAIMS: u8 = 28;

/// The ids of unconfirmed requests (*intents*) to [end](crate::lock::protocol::END) a claim or a
/// lease. A row is due when its client has not confirmed the intent in time.
pub(crate) const INTENTS: u8 = 29;

/// The fields of a holder or waiter that release a58d63e cannot read. Without them, a row has the
/// layout of that release, and counts in no statistics.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Details {
    /// When the lock was granted, or the waiter joined the queue.
    pub(crate) since: LogTime,
    pub(crate) lease: Option<u64>,
    /// The lease was revoked, and the row only remains until the lock is handed over.
    pub(crate) is_revoked: bool,
}

impl Details {
    pub(crate) fn new(since: LogTime, lease: Option<u64>) -> Self {
        Self { since, lease, is_revoked: false }
    }
}

/// The row of a holder.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Held<'a> {
    pub(crate) token: u64,
    pub(crate) holder: &'a str,
    pub(crate) metadata: &'a str,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) details: Option<Details>,
}

impl Held<'_> {
    pub(crate) fn lease(&self) -> Option<u64> {
        self.details?.lease
    }

    pub(crate) fn is_revoked(&self) -> bool {
        self.details.is_some_and(|details| details.is_revoked)
    }

    pub(crate) fn to_lock(self, name: &[u8], expires: LogTime) -> Lock {
        Lock {
            name: String::from_utf8_lossy(name).into_owned(),
            holder: self.holder.into(),
            token: self.token,
            expires,
            metadata: self.metadata.into(),
        }
    }
}

/// The row of a waiter. Together with the previous holder's row, it is larger than the row that
/// replaces both, so a grant succeeds even when the state is full.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Waiting<'a> {
    pub(crate) ttl_ms: u64,
    pub(crate) holder: &'a str,
    pub(crate) metadata: &'a str,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) details: Option<Details>,
}

impl Waiting<'_> {
    pub(crate) fn lease(&self) -> Option<u64> {
        self.details?.lease
    }
}

/// The row of a lease.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Leased<'a> {
    pub(crate) ttl_ms: u64,
    pub(crate) metadata: &'a str,
}

pub(crate) fn encode(row: &impl Serialize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(64);
    envelope::write_body(&mut bytes, row);
    bytes
}

/// Decodes a row, and returns it with its deadline.
pub(crate) fn decode<'a, T: Deserialize<'a>>(row: RowView<'a>) -> Result<(T, LogTime), Refusal> {
    Ok((envelope::decode_body(row.bytes())?, row.deadline().unwrap_or(LogTime::ZERO)))
}

/// Length of a [`QUEUE`] key's suffix: the priority (highest first) and the revision of arrival.
const SUFFIX_BYTES: usize = 4 + 8;

/// Returns a [`QUEUE`] key. The name is length-prefixed, so that the queues never overlap.
fn queue_key(name: &str, suffix: [u8; SUFFIX_BYTES]) -> Vec<u8> {
    let length = u16::try_from(name.len()).unwrap_or(u16::MAX);
    [&length.to_be_bytes(), name.as_bytes(), &suffix].concat()
}

pub(crate) fn waiter_key(name: &str, priority: i32, arrival: u64) -> Vec<u8> {
    let mut suffix = [0; SUFFIX_BYTES];
    suffix[..4].copy_from_slice(&(!priority.cast_unsigned() ^ SIGN).to_be_bytes());
    suffix[4..].copy_from_slice(&arrival.to_be_bytes());
    queue_key(name, suffix)
}

/// Flipping the sign bit makes signed numbers sort correctly as bytes.
const SIGN: u32 = 1 << 31;

/// Returns the inclusive key range of a lock's queue.
pub(crate) fn queue(name: &str) -> (Vec<u8>, Vec<u8>) {
    (queue_key(name, [0; SUFFIX_BYTES]), queue_key(name, [u8::MAX; SUFFIX_BYTES]))
}

/// Returns the priority in a [`QUEUE`] key.
pub(crate) fn priority(key: &[u8]) -> i32 {
    let suffix = key.last_chunk::<SUFFIX_BYTES>().and_then(|suffix| suffix.first_chunk());
    suffix.map_or(0, |suffix| (!u32::from_be_bytes(*suffix) ^ SIGN).cast_signed())
}

/// Returns the [`CLAIMS`] key of a row in [`LOCKS`] or [`QUEUE`].
pub(crate) fn claim_key(lease: u64, table: u8, key: &[u8]) -> Vec<u8> {
    [&lease.to_be_bytes()[..], &[table], key].concat()
}

/// Returns the exclusive key range of a lease's claims.
pub(crate) fn claims(lease: u64) -> (Vec<u8>, Vec<u8>) {
    (claim_key(lease, 0, &[]), claim_key(lease, u8::MAX, &[]))
}

/// Returns the table and the key of the row that a [`CLAIMS`] key refers to.
pub(crate) fn claimed(key: &[u8]) -> Option<(u8, &[u8])> {
    let (table, key) = key.get(size_of::<u64>()..)?.split_first()?;
    matches!(*table, LOCKS | QUEUE).then_some((*table, key))
}

/// Returns the [`INTENTS`] key of a holder or waiter. UTF-8 never contains the separator.
pub(crate) fn claim_intent_key(name: &str, holder: &str) -> Vec<u8> {
    [&[LOCKS], name.as_bytes(), &[0xff], holder.as_bytes()].concat()
}

/// Returns the [`INTENTS`] key of a lease.
pub(crate) fn lease_intent_key(id: u64) -> Vec<u8> {
    [&[LEASES][..], &id.to_be_bytes()].concat()
}

/// Why a row of the lock tables is invalid when it is restored from a checkpoint. In the messages,
/// "it" is the row.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RowError {
    #[error("it does not hold the counters of locks")]
    Counters,
    #[error("its key is not the id of a lease")]
    LeaseKey,
    /// The key in the table of claims is malformed. A claim is a client's request for a lock, which
    /// either holds the lock or waits for it.
    #[error("its key refers to no holder or waiter")]
    ClaimKey,
    /// The key of a waiter lacks the length of the lock's name, with which it must start.
    #[error("its key has no length prefix")]
    NoLengthPrefix,
    #[error("its key has no queue position")]
    NoQueuePosition,
    #[error("its key does not match its length prefix")]
    LengthMismatch,
    #[error("the lock's name is not valid UTF-8")]
    NameNotUtf8,
    /// The row cannot be decoded, or holds a value that no operation could have written.
    #[error(transparent)]
    Content(#[from] Refusal),
}

/// Validates a row from a checkpoint.
pub(crate) fn check(table: u8, key: &[u8], row: &[u8]) -> Result<(), RowError> {
    match table {
        COUNTERS if key.is_empty() && Counters::decode(row).is_some() => Ok(()),
        COUNTERS => Err(RowError::Counters),
        LEASES if key.len() == size_of::<u64>() => {
            envelope::decode_body(row).and_then(check_lease).map_err(RowError::Content)
        }
        LEASES => Err(RowError::LeaseKey),
        CLAIMS if claimed(key).is_some() => Ok(()),
        CLAIMS => Err(RowError::ClaimKey),
        INTENTS => envelope::decode_body::<u64>(row).map(drop).map_err(RowError::Content),
        _ => check_holder_or_waiter(table, key, row),
    }
}

fn check_holder_or_waiter(table: u8, key: &[u8], row: &[u8]) -> Result<(), RowError> {
    let (name, holder, metadata) = if table == LOCKS {
        let row = envelope::decode_body::<Held<'_>>(row)?;
        (key, row.holder, row.metadata)
    } else {
        let row = envelope::decode_body::<Waiting<'_>>(row)?;
        let (length, rest) = key.split_first_chunk().ok_or(RowError::NoLengthPrefix)?;
        let name = rest.split_last_chunk::<SUFFIX_BYTES>().ok_or(RowError::NoQueuePosition)?.0;
        if usize::from(u16::from_be_bytes(*length)) != name.len() {
            return Err(RowError::LengthMismatch);
        }
        (name, row.holder, row.metadata)
    };
    let name = std::str::from_utf8(name).map_err(|_| RowError::NameNotUtf8)?;
    check_names(name, holder, metadata).map_err(RowError::Content)
}

/// Validates a lock name, a holder name and metadata.
pub(crate) fn check_names(name: &str, holder: &str, metadata: &str) -> Result<(), Refusal> {
    // These texts are hashed into the history and must not change.
    if name.is_empty() {
        return Err(Refusal::malformed("the lock has no name"));
    }
    if holder.is_empty() {
        return Err(Refusal::malformed("the holder has no name"));
    }
    Refusal::at_most("length of the lock's name", name.len() as u64, NAME_BYTES_MAX as u64)?;
    Refusal::at_most("length of the holder's name", holder.len() as u64, HOLDER_BYTES_MAX as u64)?;
    check_metadata(metadata)
}

/// Validates a lock name alone.
pub(crate) fn check_name(name: &str) -> Result<(), Refusal> {
    check_names(name, "any", "")
}

pub(crate) fn check_metadata(metadata: &str) -> Result<(), Refusal> {
    // This text is hashed into the history and must not change.
    Refusal::at_most("length of the metadata", metadata.len() as u64, METADATA_BYTES_MAX as u64)
}

pub(crate) fn check_lease(lease: Leased<'_>) -> Result<(), Refusal> {
    check_ttl(lease.ttl_ms)?;
    check_metadata(lease.metadata)
}

/// Returns a TTL in whole milliseconds. One that overflows is beyond the limit.
pub(crate) fn ttl_ms(ttl: Duration) -> u64 {
    u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX)
}

pub(crate) fn check_ttl(ttl_ms: u64) -> Result<(), Refusal> {
    // These texts are hashed into the history and must not change.
    if ttl_ms == 0 {
        return Err(Refusal::malformed("a time to live is at least one millisecond"));
    }
    Refusal::at_most("time to live in milliseconds", ttl_ms, MS_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queues_are_apart_and_in_order_of_priority_and_arrival() {
        let order = [i32::MAX, 7, 1, 0, -1, i32::MIN];
        let keys: Vec<_> = order
            .iter()
            .flat_map(|priority| [1, 2, u64::MAX].map(|at| waiter_key("a", *priority, at)))
            .collect();
        assert!(keys.is_sorted());
        assert!(keys.iter().zip(order.iter().flat_map(|p| [p; 3])).all(|(k, p)| priority(k) == *p));
        let (first, last) = queue("a");
        assert!(keys.iter().all(|key| (&first..=&last).contains(&key)));
        for other in ["", "a\0", "aa", "b"] {
            assert!(!(&first..=&last).contains(&&waiter_key(other, 0, 1)), "{other:?}");
        }
    }
}
