//! The part of a cold shard that stays in memory, besides its counters.

use crate::store::changes::ChangeList;
use crate::store::scratch::store::Record;

/// Stands in for the rows and changes of a cold shard.
#[derive(Debug)]
pub(crate) struct Stub {
    pub(crate) record: Record,
    /// The number of keys in the KV, for listings.
    pub(crate) keys: u64,
    /// For each listed change, its cost and the distance to the previous revision, as LEB128.
    /// Eviction needs no more than this, so it never waits for the disk.
    changes: Box<[u8]>,
    /// The bytes of `changes` that belong to evicted changes.
    evicted: usize,
}

impl Stub {
    pub(crate) fn new(record: Record, keys: u64, list: &ChangeList) -> Box<Self> {
        let (mut changes, mut revision) = (Vec::new(), list.compacted());
        for change in list.iter() {
            push_number(&mut changes, change.cost());
            push_number(&mut changes, change.revision - revision);
            revision = change.revision;
        }
        // Copy, because shrinking in place would leave a gap behind a long-lived allocation.
        Box::new(Self { record, keys, changes: changes.as_slice().into(), evicted: 0 })
    }

    /// Evicts the oldest change. Returns its cost, and the distance to the previous revision.
    pub(crate) fn evict(&mut self) -> (u64, u64) {
        (self.next_number(), self.next_number())
    }

    fn next_number(&mut self) -> u64 {
        let (mut number, mut shift) = (0, 0);
        loop {
            let byte = self.changes[self.evicted];
            self.evicted += 1;
            number |= u64::from(byte & !MORE) << shift;
            if byte & MORE == 0 {
                return number;
            }
            shift += 7;
        }
    }
}

/// The bit of a byte that announces another byte of the same number.
const MORE: u8 = 0x80;

fn push_number(bytes: &mut Vec<u8>, mut number: u64) {
    while number >= u64::from(MORE) {
        bytes.push(number as u8 | MORE);
        number >>= 7;
    }
    bytes.push(number as u8);
}
