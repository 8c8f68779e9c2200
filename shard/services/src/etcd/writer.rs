//! Writes the versions of one revision.

use quorate_shard::{Refusal, ShardContext, ShardView};

use crate::etcd::grace;
use crate::etcd::head::Head;
use crate::etcd::protocol::Place;
use crate::etcd::rows::{
    ATTACHED, KEYS, OVERHEAD_BYTES, VERSION_BYTES, VERSIONS, Version, encode_place,
};

/// Returns the key of the row that attaches `key` to a lease.
pub(crate) fn attachment(lease: i64, key: &[u8]) -> Vec<u8> {
    [&lease.to_be_bytes(), key].concat()
}

/// Returns the most bytes by which a put can grow the namespace.
pub(crate) fn put_cost(key: &[u8], value_bytes: usize, lease: i64) -> u64 {
    let contents = (key.len() + value_bytes) as u64;
    let of_key = OVERHEAD_BYTES + (key.len() + VERSION_BYTES) as u64;
    let of_lease = if lease == 0 { 0 } else { OVERHEAD_BYTES + 8 + key.len() as u64 };
    Version::default().cost() + contents + of_key + of_lease
}

#[derive(Debug)]
pub(crate) struct Writer<'c, 'a> {
    context: &'c mut ShardContext<'a>,
    head: Head,
    /// The place of the next version.
    next: Place,
    has_put: bool,
}

impl<'c, 'a> Writer<'c, 'a> {
    pub(crate) const fn new(context: &'c mut ShardContext<'a>, head: Head) -> Self {
        Self { context, head, next: Place::first(head.revision + 1), has_put: false }
    }

    pub(crate) fn view(&self) -> ShardView<'_> {
        self.context.view()
    }

    /// Returns the old revision until the first write, and then the new one.
    pub(crate) const fn revision(&self) -> i64 {
        self.head.revision
    }

    /// Sets a valid key, whose newest version is `before`.
    pub(crate) fn put(
        &mut self,
        key: &[u8],
        before: Option<Version>,
        value: &[u8],
        lease: i64,
    ) -> Result<(), Refusal> {
        self.has_put = true;
        let before = before.unwrap_or_default();
        let version = Version {
            created: if before.is_live() { before.created } else { self.next.revision },
            count: before.count + 1,
            lease,
            key_bytes: key.len() as u16,
            value_bytes: value.len() as u32,
            ..before.successor(self.next)
        };
        let row = version.encode();
        self.context.put(VERSIONS, &encode_place(version.place), None, &[&row, key, value])?;
        self.context.put(KEYS, key, None, &[&row])?;
        if lease != 0 && lease != before.lease {
            self.context.put(ATTACHED, &attachment(lease, key), None, &[])?;
        }
        self.replace(key, &before, &version);
        Ok(())
    }

    /// Deletes a key, whose newest version is the live `before`. This needs no free space: each put
    /// leads to at most one tombstone, which is smaller than the rows of that put.
    pub(crate) fn delete(&mut self, key: &[u8], before: &Version) -> Result<(), Refusal> {
        let tombstone = before.successor(self.next);
        let (place, row) = (encode_place(tombstone.place), tombstone.encode());
        self.context.put_beyond_limits(VERSIONS, &place, None, &[&row, key])?;
        self.context.put(KEYS, key, None, &[&row])?;
        self.head.history_bytes += tombstone.cost();
        self.replace(key, before, &tombstone);
        Ok(())
    }

    fn replace(&mut self, key: &[u8], before: &Version, after: &Version) {
        if before.lease != 0 && before.lease != after.lease {
            self.context.remove(ATTACHED, &attachment(before.lease, key));
        }
        if before.is_live() {
            self.head.history_bytes += before.cost();
        }
        self.head.revision = self.next.revision;
        self.next.number += 1;
    }

    /// Ends the revision, and returns that of the key space.
    pub(crate) fn finish(mut self) -> Result<i64, Refusal> {
        if self.next.number > 0 {
            let (room, history) = (self.context.room(), self.head.history_bytes);
            let is_urgent = self.has_put && room < history;
            grace::limit_history(
                self.context,
                &mut self.head,
                room.saturating_add(history),
                is_urgent,
            )?;
            self.head.store(self.context)?;
        }
        Ok(self.head.revision)
    }
}
