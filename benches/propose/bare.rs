//! The baseline of the key-value store: the same puts without a node.

use std::collections::BTreeMap;

use crate::common::keys::{BYTES, KEYS, Numbers};

/// A map with all keys.
#[derive(Debug)]
pub(crate) struct Map {
    map: BTreeMap<Vec<u8>, Vec<u8>>,
    numbers: Numbers,
}

impl Map {
    pub(crate) fn filled() -> Self {
        let mut map = Self { map: BTreeMap::new(), numbers: Numbers::new(0) };
        map.put(KEYS);
        map
    }

    pub(crate) fn put(&mut self, count: u64) {
        for _ in 0..count {
            self.map.insert(self.numbers.key().to_vec(), vec![7; BYTES]);
        }
    }
}
