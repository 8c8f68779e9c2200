//! The *records*: key-value pairs that the node commits in an application's database, together with
//! its content. Their keys and formats are on disk, so they must not change.
//!
//! ```text
//!   c           the checksum of all others, which the state machine computes and checks
//!   g <key>     a pair of the state machine: its access policy, versions and idempotency keys
//!   h           the head: where the database stands, and which log it follows
//!   k <index>   the slots of that batch whose frames were not accepted
//!   s <id>      a session, as in a checkpoint
//! ```

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_driver_api::{StateHash, msgpack};
use quorate_replicator::Pair;
use quorate_storage::{DataDir, Index};
use serde::{Deserialize, Serialize};

pub(super) const CHECKSUM_KEY: u8 = b'c';
const HEAD_KEY: u8 = b'h';
const OMISSION_KEY: u8 = b'k';

/// The first byte of the head.
const FORMAT: u8 = 1;

/// Ties a commit to the log of one node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Stamp {
    pub(super) cluster: [u8; 16],
    pub(super) store: [u8; 16],
    /// A block of the log that is durable. It follows every batch that the commit contains.
    pub log_watermark: u64,
}

impl Stamp {
    /// Returns the stamp of the log in `directory`.
    pub fn new(directory: &DataDir, log_watermark: u64) -> Self {
        Self { cluster: directory.identity().cluster, store: directory.store(), log_watermark }
    }
}

/// Where a database stands.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Head {
    pub(crate) stamp: Stamp,
    pub(crate) group: u32,
    pub(crate) index: Index,
    pub(crate) history: StateHash,
    /// The engine's mark.
    pub(crate) mark: Bytes,
    /// The group's replicated metadata, as in a checkpoint.
    pub(crate) metadata: Bytes,
}

impl Head {
    pub(crate) fn record(&self) -> Pair {
        Pair::put(vec![HEAD_KEY], [&[FORMAT][..], &msgpack::encode(self)].concat())
    }
}

/// Returns the record that stores the omitted slots of a batch, or removes them.
pub(crate) fn omission_record(index: Index, slots: Option<&[u32]>) -> Pair {
    let key = [&[OMISSION_KEY][..], &index.to_be_bytes()].concat();
    Pair { key: key.into(), value: slots.map(|slots| msgpack::encode(&slots).into()) }
}

/// Why the records of a database cannot be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RecordsError {
    #[error(transparent)]
    Malformed(#[from] msgpack::DecodeError),
    /// The records have a format that this build does not know.
    #[error("a newer version may have written them")]
    UnknownFormat,
    #[error("a key has the wrong length")]
    KeyLength,
    /// The head is missing: the record with the database's position in the log.
    #[error("the position is missing")]
    NoHead,
}

/// All records of a database.
#[derive(Debug)]
pub(super) struct Records {
    pub(super) head: Head,
    pub(super) omissions: BTreeMap<Index, Vec<u32>>,
    /// In key order, after the pairs of the state machine.
    pub(super) sessions: Vec<(Bytes, Bytes)>,
}

impl Records {
    /// Returns `None` for a database that has never committed.
    pub(super) fn decode(pairs: Vec<(Bytes, Bytes)>) -> Result<Option<Self>, RecordsError> {
        if pairs.is_empty() {
            return Ok(None);
        }
        let (mut head, mut omissions, mut sessions) = (None, BTreeMap::new(), Vec::new());
        for (key, value) in pairs {
            match (&key[..], &value[..]) {
                ([HEAD_KEY], [FORMAT, encoded @ ..]) => head = Some(msgpack::decode_all(encoded)?),
                ([HEAD_KEY], _) => return Err(RecordsError::UnknownFormat),
                ([OMISSION_KEY, index @ ..], slots) => {
                    let index = index.try_into().map_err(|_| RecordsError::KeyLength)?;
                    omissions.insert(Index::from_be_bytes(index), msgpack::decode_all(slots)?);
                }
                ([CHECKSUM_KEY], _) => {}
                // The session table checks these keys.
                _ => sessions.push((key, value)),
            }
        }
        sessions.sort_unstable();
        Ok(Some(Self { head: head.ok_or(RecordsError::NoHead)?, omissions, sessions }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn records_round_trip_and_corrupt_ones_are_refused() {
        let (mark, metadata) = ("mark".into(), "metadata".into());
        let head =
            Head { stamp: Stamp::default(), group: 2, index: 7, history: [3; 32], mark, metadata };
        let pairs = [head.record(), omission_record(5, Some(&[0, 4])), Pair::put("s1", "session")];
        let pairs = pairs.map(|pair| (pair.key, pair.value.unwrap())).to_vec();
        let records = Records::decode(pairs.clone()).unwrap().unwrap();
        assert_eq!((records.head.index, records.sessions.len()), (7, 1));
        assert_eq!(records.omissions, [(5, vec![0, 4])].into());

        assert!(Records::decode(pairs[1..].to_vec()).is_err(), "without a head");
        for damaged in 0..2 {
            for length in 0..pairs[damaged].1.len() {
                let mut pairs = pairs.clone();
                pairs[damaged].1.truncate(length);
                assert!(Records::decode(pairs).is_err(), "record {damaged} with {length} bytes");
            }
        }
    }
}
