//! Keeps the guards of a database among its records.

use std::collections::BTreeMap;

use quorate_replicator::support::own_disk::MACHINE_KEY;
use quorate_replicator::{Bytes, CheckpointReader, Pair, RestoreError};
use quorate_shard::Guards;

/// The guards, and their committed records.
#[derive(Debug)]
pub(super) struct StoredGuards {
    pub(super) guards: Guards,
    records: BTreeMap<Bytes, Bytes>,
}

impl StoredGuards {
    pub(super) const fn new(guards: Guards) -> Self {
        Self { guards, records: BTreeMap::new() }
    }

    /// Replaces the guards with those among all `records` of a database.
    pub(super) fn restore<'a>(
        &mut self,
        records: impl Iterator<Item = (&'a Bytes, &'a Bytes)>,
    ) -> Result<(), RestoreError> {
        let own = records.filter(|(key, _)| key.first() == Some(&MACHINE_KEY));
        self.records = own.map(|(key, value)| (key.clone(), value.clone())).collect();
        self.guards.restore(&mut Listed(self.records.iter()))
    }

    /// Returns the records that the next commit must add to those of the host.
    pub(super) fn take_changes(&mut self) -> Vec<Pair> {
        let pairs = self.guards.take_changes().into_iter().flatten();
        let changes = pairs.filter_map(|Pair { key, value }| {
            let key = Bytes::from([&[MACHINE_KEY], &key[..]].concat());
            let before = match &value {
                Some(value) => self.records.insert(key.clone(), value.clone()),
                None => self.records.remove(&key),
            };
            (before != value).then_some(Pair { key, value })
        });
        changes.collect()
    }

    pub(super) fn records(&self) -> Vec<Pair> {
        self.records.iter().map(|(key, value)| Pair::put(key.clone(), value.clone())).collect()
    }
}

struct Listed<'a>(std::collections::btree_map::Iter<'a, Bytes, Bytes>);

impl CheckpointReader for Listed<'_> {
    fn next(&mut self) -> Result<Option<(Bytes, Bytes)>, RestoreError> {
        Ok(self.0.next().map(|(key, value)| (key.slice(1..), value.clone())))
    }
}
