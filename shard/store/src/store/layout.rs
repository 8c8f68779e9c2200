//! The checkpoint layout of the state.
//!
//! ```text
//! key                       value
//! 0x00                      format version, u32 LE
//! SHARD | 0x00              head: revision, first change, dropped revision, bytes; after a jump,
//!                           0xc1, the length of its jumps u16 LE, and those; after a move, also
//!                           its placement
//! SHARD | table | key       row: deadline u64 LE, the extension's bytes
//! SHARD | 0xff | number BE  change: revision, table, key, row
//! 0x02                      the group's state limit in bytes, u64 LE
//! 0x03                      the revision above which new namespaces begin, u64 LE, unless it is 0
//! 0x04                      the active types, and those that members have announced, if any
//! VALUE | key               a part of a value of a replicated type; see `state/image.rs`
//! 0x1e                      the access policy and the use of its rates, if there is a policy
//!
//! SHARD = 0x01 | org | 0x00 | namespace | 0x00
//! VALUE = 0x05 | org | 0x00 | namespace | 0x00 | type | 0x00
//! ```
//!
//! Names contain no control characters, so a zero byte terminates them without escaping. Pairs
//! therefore sort by organisation, namespace, table and key, which scans of a pinned checkpoint
//! rely on.

use std::sync::Arc;

use quorate_replicator::{Pair, RestoreError, ShardKey};

use crate::envelope;
use crate::rows::row::HEADER_BYTES;
use crate::store::changes::Change;
use crate::store::jumps::Jumps;
use crate::store::shard::Head;

/// The format version that this crate writes, and the newest that it reads.
const FORMAT: u32 = 1;

pub(crate) const FORMAT_KEY: [u8; 1] = [0];
const SHARDS: u8 = 1;
const STATE_LIMIT_KEY: [u8; 1] = [2];
const FLOOR_KEY: [u8; 1] = [3];
pub(crate) const CATALOG_KEY: &[u8] = &[4];
const VALUES: u8 = 5;
pub(crate) const ACCESS_KEY: &[u8] = &[0x1e];
const END: u8 = 0;
/// Precedes the jumps in a head. No MessagePack value, and so no placement, begins with this byte.
const JUMPS_MARKER: u8 = 0xc1;

/// Table numbers reserved for the shard itself.
pub(crate) const HEAD: u8 = 0;
pub(crate) const CHANGES: u8 = 255;

/// The highest table number that an extension may use.
pub(crate) const TABLE_MAX: u8 = 250;

pub(crate) fn format_pair() -> Pair {
    Pair::put(FORMAT_KEY.to_vec(), FORMAT.to_le_bytes().to_vec())
}

pub(crate) fn state_limit_pair(bytes_max: u64) -> Pair {
    Pair::put(STATE_LIMIT_KEY.to_vec(), bytes_max.to_le_bytes().to_vec())
}

pub(crate) fn floor_pair(floor: u64) -> Option<Pair> {
    (floor > 0).then(|| Pair::put(FLOOR_KEY.to_vec(), floor.to_le_bytes().to_vec()))
}

/// Returns the prefix of all keys of an organisation.
pub(crate) fn org_start(org: &str) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(org.len() + 2);
    bytes.push(SHARDS);
    bytes.extend_from_slice(org.as_bytes());
    bytes.push(END);
    bytes
}

/// Returns whether `key` belongs to a shard of `org`.
pub(crate) fn is_in_org(key: &[u8], org: &str) -> bool {
    // A prefix test would let an invalid name with a zero byte match part of another organisation.
    key.strip_prefix(&[SHARDS]).and_then(split_name).is_some_and(|(name, _)| name == org)
}

/// Returns the prefix of all keys of a shard, with capacity for `more` bytes.
pub(crate) fn shard_start(shard: &ShardKey, more: usize) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(shard.as_str().len() + 3 + more);
    bytes.push(SHARDS);
    bytes.extend_from_slice(shard.org().as_bytes());
    bytes.push(END);
    bytes.extend_from_slice(shard.namespace().as_bytes());
    bytes.push(END);
    bytes
}

pub(crate) fn head_key(shard: &ShardKey) -> Vec<u8> {
    let mut bytes = shard_start(shard, 1);
    bytes.push(HEAD);
    bytes
}

/// Returns an exclusive upper bound for the rows of a table.
pub(crate) fn table_end(shard: &ShardKey, table: u8) -> Vec<u8> {
    row_key(shard, table + 1, &[])
}

/// Returns an exclusive upper bound for the keys of a shard.
pub(crate) fn shard_end(shard: &ShardKey) -> Vec<u8> {
    let mut bytes = shard_start(shard, 0);
    *bytes.last_mut().expect("it ends with a zero") = END + 1;
    bytes
}

pub(crate) fn row_key(shard: &ShardKey, table: u8, key: &[u8]) -> Vec<u8> {
    let mut bytes = shard_start(shard, 1 + key.len());
    bytes.push(table);
    bytes.extend_from_slice(key);
    bytes
}

pub(crate) fn change_key(shard: &ShardKey, number: u64) -> Vec<u8> {
    row_key(shard, CHANGES, &number.to_be_bytes())
}

pub(crate) fn value_key(shard: &ShardKey, name: &str, key: &[u8]) -> Vec<u8> {
    let mut bytes = shard_start(shard, name.len() + 1 + key.len());
    bytes[0] = VALUES;
    bytes.extend_from_slice(name.as_bytes());
    bytes.push(END);
    bytes.extend_from_slice(key);
    bytes
}

/// A parsed checkpoint key.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum CheckpointKey<'a> {
    Format,
    Shard { shard: ShardKey, part: Part<'a> },
    StateLimit,
    Floor,
    Catalog,
    Value { shard: ShardKey, name: &'a str, key: &'a [u8] },
    Access,
}

/// What a key names within its shard.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Part<'a> {
    Head,
    Row { table: u8, key: &'a [u8] },
    Change { number: u64 },
}

pub(crate) fn read_key(key: &[u8]) -> Result<CheckpointKey<'_>, RestoreError> {
    parse_key(key).ok_or_else(|| {
        RestoreError::new(format!(
            "it holds the key \"{}\", which is not a shard key; was it made by another state \
             machine, or is it corrupt?",
            key.escape_ascii()
        ))
    })
}

fn parse_key(key: &[u8]) -> Option<CheckpointKey<'_>> {
    if *key == FORMAT_KEY {
        return Some(CheckpointKey::Format);
    }
    if *key == STATE_LIMIT_KEY {
        return Some(CheckpointKey::StateLimit);
    }
    if *key == FLOOR_KEY {
        return Some(CheckpointKey::Floor);
    }
    if key == ACCESS_KEY {
        return Some(CheckpointKey::Access);
    }
    if key == CATALOG_KEY {
        return Some(CheckpointKey::Catalog);
    }
    let (first, rest) = key.split_first()?;
    let (org, rest) = split_name(rest)?;
    let (namespace, rest) = split_name(rest)?;
    let shard = ShardKey::new(org, namespace).ok()?;
    match *first {
        SHARDS => Some(CheckpointKey::Shard { shard, part: parse_part(rest)? }),
        VALUES => split_name(rest).map(|(name, key)| CheckpointKey::Value { shard, name, key }),
        _ => None,
    }
}

/// Parses the bytes that follow the [prefix of a shard](shard_start).
pub(crate) fn parse_part(rest: &[u8]) -> Option<Part<'_>> {
    match rest {
        [HEAD] => Some(Part::Head),
        [CHANGES, number @ ..] => {
            Some(Part::Change { number: u64::from_be_bytes(number.try_into().ok()?) })
        }
        [table @ 1..=TABLE_MAX, key @ ..] => Some(Part::Row { table: *table, key }),
        _ => None,
    }
}

fn split_name(bytes: &[u8]) -> Option<(&str, &[u8])> {
    let end = bytes.iter().position(|byte| *byte == END)?;
    Some((str::from_utf8(&bytes[..end]).ok()?, &bytes[end + 1..]))
}

pub(crate) fn check_format(value: &[u8]) -> Result<(), RestoreError> {
    let format = value.try_into().map(u32::from_le_bytes);
    match format {
        Ok(FORMAT) => Ok(()),
        Ok(format) => Err(RestoreError::new(format!(
            "it has format {format}, but this program supports format {FORMAT}; use a newer version"
        ))),
        Err(_) => Err(RestoreError::new("its format version is not four bytes")),
    }
}

pub(crate) fn encode_head(head: &Head) -> Vec<u8> {
    let numbers = [head.revision, head.first_change, head.compacted, head.bytes];
    let mut bytes: Vec<_> = numbers.iter().flat_map(|number| number.to_le_bytes()).collect();
    let jumps = head.jumps.encode();
    if !jumps.is_empty() {
        let length = u16::try_from(jumps.len()).expect("a namespace remembers few jumps");
        bytes.extend([&[JUMPS_MARKER][..], &length.to_le_bytes(), &jumps].concat());
    }
    if let Some(placement) = &head.placement {
        envelope::write_body(&mut bytes, &**placement);
    }
    bytes
}

pub(crate) fn decode_head(value: &[u8]) -> Option<Head> {
    let (numbers, rest) = value.split_first_chunk::<32>()?;
    let [revision, first_change, compacted, bytes] = *numbers.as_chunks::<8>().0.first_chunk()?;
    let (jumps, placement) = match *rest {
        [JUMPS_MARKER, low, high, ref rest @ ..] => {
            let (jumps, rest) = rest.split_at_checked(u16::from_le_bytes([low, high]).into())?;
            (Jumps::decode(jumps)?, rest)
        }
        _ => (Jumps::default(), rest),
    };
    let placement = match placement {
        [] => None,
        placement => Some(Arc::new(envelope::decode_body(placement).ok()?)),
    };
    Some(Head {
        revision: u64::from_le_bytes(revision),
        first_change: u64::from_le_bytes(first_change),
        compacted: u64::from_le_bytes(compacted),
        bytes: u64::from_le_bytes(bytes),
        jumps,
        placement,
    })
}

/// revision u64 | table u8 | key length u16 | key | row, empty if it was removed.
pub(crate) fn encode_change(change: &Change) -> Vec<u8> {
    let (key, row) = (change.written.key(), change.written.stored());
    let length = u16::try_from(key.len()).expect("checked when the row was written");
    let mut bytes = Vec::with_capacity(11 + key.len() + row.len());
    bytes.extend_from_slice(&change.revision.to_le_bytes());
    bytes.push(change.table);
    bytes.extend_from_slice(&length.to_le_bytes());
    bytes.extend_from_slice(key);
    bytes.extend_from_slice(row);
    bytes
}

/// A change that borrows from its checkpoint value.
#[derive(Debug)]
pub(crate) struct StoredChange<'a> {
    pub(crate) revision: u64,
    pub(crate) table: u8,
    pub(crate) key: &'a [u8],
    /// The stored bytes of the row, or `None` if it was removed.
    pub(crate) row: Option<&'a [u8]>,
}

pub(crate) fn decode_change(value: &[u8]) -> Option<StoredChange<'_>> {
    let (revision, rest) = value.split_first_chunk::<8>()?;
    let (table, rest) = rest.split_first()?;
    let (length, rest) = rest.split_first_chunk::<2>()?;
    let (key, row) = rest.split_at_checked(usize::from(u16::from_le_bytes(*length)))?;
    let row = match row {
        [] => None,
        row if row.len() >= HEADER_BYTES => Some(row),
        _ => return None,
    };
    let revision = u64::from_le_bytes(*revision);
    Some(StoredChange { revision, table: *table, key, row })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rows::mark::Mark;
    use crate::rows::row::Row;
    use crate::store::changes::Written;

    #[test]
    fn keys_round_trip_and_sort_by_shard_table_and_key() {
        let mut keys = Vec::new();
        for (org, namespace) in [("a", "b"), ("a", "b!"), ("a!", "a"), ("b", "a")] {
            let shard = ShardKey::new(org, namespace).unwrap();
            let of_shard = |part| CheckpointKey::Shard { shard: shard.clone(), part };
            keys.push((head_key(&shard), of_shard(Part::Head)));
            for key in [&b""[..], b"\0", b"\0\xff", b"a", b"\xff"] {
                let parsed = of_shard(Part::Row { table: 1, key });
                keys.push((row_key(&shard, 1, key), parsed));
            }
            keys.push((change_key(&shard, 255), of_shard(Part::Change { number: 255 })));
            keys.push((change_key(&shard, 256), of_shard(Part::Change { number: 256 })));
            keys.iter().for_each(|(key, _)| assert!(*key < shard_end(&shard)));
        }
        keys.push((STATE_LIMIT_KEY.to_vec(), CheckpointKey::StateLimit));
        assert!(keys.is_sorted_by_key(|(key, _)| key.clone()));
        for (key, parsed) in &keys {
            assert_eq!(parse_key(key).as_ref(), Some(parsed));
        }
        for bad in [
            &b""[..],
            b"\x02\0",
            b"\x03\0",
            b"\x01a\0b",
            b"\x01a\0b\0",
            b"\x01a\0b\0\0x",
            b"\x01a\0b\0\xfe",
            b"\x01\0b\0\x01",
        ] {
            assert_eq!(parse_key(bad), None, "{bad:?}");
        }
    }

    #[test]
    fn changes_and_heads_round_trip_and_reject_truncation() {
        let row = Row::new(b"key", b"\x07\0\0\0\0\0\0\0value");
        for written in [Written::Removed(row.key().into()), Written::Put(row)] {
            let change = Change { revision: 9, table: 3, written, mark: Mark::NEW };
            let row = change.written.row().map(Row::stored);
            let bytes = encode_change(&change);
            let read = decode_change(&bytes).unwrap();
            assert_eq!(
                (read.revision, read.table, read.key, read.row),
                (change.revision, change.table, change.written.key(), row)
            );
            assert!((0..14).all(|end| decode_change(&bytes[..end]).is_none()));
        }
        let (jumps, placement) = (Jumps::default(), None);
        let head = Head { revision: 1, first_change: 2, compacted: 3, bytes: 4, jumps, placement };
        let bytes = encode_head(&head);
        assert_eq!(decode_head(&bytes), Some(head));
        assert!((0..bytes.len()).all(|end| decode_head(&bytes[..end]).is_none()));
    }
}
