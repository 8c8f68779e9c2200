//! The tables of a key space, and the rows of its versions. All numbers are big endian.
//!
//! | table | key | row |
//! |---|---|---|
//! | `META` | `head` | the [`Head`](crate::etcd::head::Head) |
//! | `META` | `sweep` | empty; its deadline continues the sweep |
//! | `META` | `grace` | a [grace](crate::etcd::grace) |
//! | `META` | `import` | the id of the run that imports the key space |
//! | `VERSIONS` | place | [`Version`], key, value |
//! | `KEYS` | key | its newest [`Version`] |
//! | `LEASES` | id | TTL, and the revision floor at the grant; the deadline is the expiry |
//! | `ATTACHED` | lease id, key | empty |
//! | `PARTS` | id | the first part of a large transaction |

use bytes::{Buf as _, BufMut as _, Bytes};
use quorate_shard::limits::ROW_BYTES;
use quorate_shard::{RowView, ShardView, Table};

use crate::etcd::protocol::{KeyValue, Place};

pub(crate) const META: u8 = 5;
pub(crate) const VERSIONS: u8 = 6;
pub(crate) const KEYS: u8 = 7;
pub(crate) const LEASES: u8 = 8;
pub(crate) const ATTACHED: u8 = 9;
pub(crate) const PARTS: u8 = 10;

/// Without rows in `KEYS`, `VERSIONS` has only the tombstones of the compacted revision.
pub(crate) const TABLES: &[Table] = &[
    Table::new(META).disposable(),
    Table::new(VERSIONS).disposable(),
    Table::new(KEYS),
    Table::new(LEASES),
    Table::new(ATTACHED),
    Table::new(PARTS).disposable(),
];

/// The greatest revision or version in a valid row, so that counting on cannot overflow.
pub(crate) const NUMBER_MAX: i64 = i64::MAX / 2;

/// The bytes charged for a row in addition to its key and contents, including its header.
pub(crate) const OVERHEAD_BYTES: u64 = ROW_BYTES + 8;

/// The revisions form blocks of this many; see [`Version::far`].
const BLOCK_REVISIONS: i64 = 1024;

pub(crate) const PLACE_BYTES: usize = 12;
pub(crate) const VERSION_BYTES: usize = 3 * PLACE_BYTES + 3 * 8 + 2 + 4;

pub(crate) fn encode_place(place: Place) -> [u8; PLACE_BYTES] {
    let mut bytes = [0; PLACE_BYTES];
    bytes[..8].copy_from_slice(&place.revision.to_be_bytes());
    bytes[8..].copy_from_slice(&place.number.to_be_bytes());
    bytes
}

/// Takes a place from the start of a row whose length is checked.
pub(crate) fn take_place(bytes: &mut &[u8]) -> Place {
    Place { revision: bytes.get_i64(), number: bytes.get_u32() }
}

/// A put or a delete of a key, without the key and the value. That of a delete is a *tombstone*.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Version {
    pub(crate) place: Place,
    /// The key's version before this one. No row has the default place.
    pub(crate) previous: Place,
    /// The key's last version in an earlier block of revisions. It shortens the walk to an old
    /// version of a key that is written often.
    pub(crate) far: Place,
    pub(crate) created: i64,
    /// As [`KeyValue::version`].
    pub(crate) count: i64,
    pub(crate) lease: i64,
    pub(crate) key_bytes: u16,
    pub(crate) value_bytes: u32,
}

impl Version {
    /// Returns the tombstone at `place` that follows this version.
    pub(crate) fn successor(&self, place: Place) -> Self {
        let block = |place: Place| place.revision / BLOCK_REVISIONS;
        let far = if block(place) == block(self.place) { self.far } else { self.place };
        Self { place, previous: self.place, far, key_bytes: self.key_bytes, ..Self::default() }
    }

    pub(crate) const fn is_live(&self) -> bool {
        self.count > 0
    }

    /// Returns the bytes charged for its row in `VERSIONS`.
    pub(crate) fn cost(&self) -> u64 {
        let contents = u64::from(self.key_bytes) + u64::from(self.value_bytes);
        OVERHEAD_BYTES + (PLACE_BYTES + VERSION_BYTES) as u64 + contents
    }

    pub(crate) fn pair(&self, key: Bytes, value: Bytes) -> KeyValue {
        let Self { created, count: version, lease, .. } = *self;
        KeyValue { key, value, created, modified: self.place.revision, version, lease }
    }

    pub(crate) fn encode(&self) -> [u8; VERSION_BYTES] {
        let mut bytes = [0; VERSION_BYTES];
        let mut to = &mut bytes[..];
        for place in [self.place, self.previous, self.far] {
            to.put_slice(&encode_place(place));
        }
        [self.created, self.count, self.lease].into_iter().for_each(|number| to.put_i64(number));
        to.put_u16(self.key_bytes);
        to.put_u32(self.value_bytes);
        bytes
    }

    /// Decodes the start of a row whose length is checked.
    pub(crate) fn decode(mut row: &[u8]) -> Self {
        Self {
            place: take_place(&mut row),
            previous: take_place(&mut row),
            far: take_place(&mut row),
            created: row.get_i64(),
            count: row.get_i64(),
            lease: row.get_i64(),
            key_bytes: row.get_u16(),
            value_bytes: row.get_u32(),
        }
    }

    /// Checks a row of `KEYS` or `VERSIONS`. Its links must lead back, so that every walk ends.
    pub(crate) fn is_valid_row(table: u8, key: &[u8], row: &[u8]) -> bool {
        let Some(contents) = row.len().checked_sub(VERSION_BYTES) else { return false };
        let version = Self::decode(row);
        let key_bytes = usize::from(version.key_bytes);
        let fits = match table {
            KEYS => contents == 0 && key.len() == key_bytes,
            _ => {
                key == encode_place(version.place)
                    && contents as u64 == key_bytes as u64 + u64::from(version.value_bytes)
            }
        };
        fits && key_bytes <= crate::etcd::limits::KEY_BYTES_MAX
            && version.previous.max(version.far) < version.place
            && (1..=NUMBER_MAX).contains(&version.place.revision)
            && (0..=NUMBER_MAX).contains(&version.count)
    }
}

/// A row of `VERSIONS`.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Stored<'a> {
    pub(crate) version: Version,
    row: RowView<'a>,
}

impl<'a> Stored<'a> {
    pub(crate) fn new(row: RowView<'a>) -> Self {
        Self { version: Version::decode(row.bytes()), row }
    }

    pub(crate) fn at(view: ShardView<'a>, place: Place) -> Option<Self> {
        view.get(VERSIONS, &encode_place(place)).map(Self::new)
    }

    /// Returns the versions from `place` on, in order.
    pub(crate) fn from(view: ShardView<'a>, place: Place) -> impl Iterator<Item = Self> + use<'a> {
        use std::ops::Bound::{Included, Unbounded};
        view.range(VERSIONS, Included(&encode_place(place)), Unbounded)
            .map(|(_, row)| Self::new(row))
    }

    pub(crate) fn key(&self) -> &'a [u8] {
        &self.row.bytes()[VERSION_BYTES..][..usize::from(self.version.key_bytes)]
    }

    pub(crate) fn value(&self) -> &'a [u8] {
        &self.row.bytes()[VERSION_BYTES + usize::from(self.version.key_bytes)..]
    }

    /// Returns the pair, which shares its bytes with the row.
    pub(crate) fn pair(&self) -> KeyValue {
        let mut value = self.row.to_bytes();
        value.advance(VERSION_BYTES);
        let key = value.split_to(self.version.key_bytes.into());
        self.version.pair(key, value)
    }
}
