//! The specification of a key space: a complete copy of all keys for each readable revision.

use std::cmp::Ordering;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use quorate_services::etcd::protocol::{
    Compare, Done, Event, Events, Failure, Follow, KeyRange, KeyValue, Page, Place, Range, SortBy,
    Step, Target, Txn,
};

/// The TTL of every lease, in seconds. Clients ask for less.
const TTL: i64 = 2;

/// The keys after a revision, and the versions that it wrote.
#[derive(Clone, Debug, Default, PartialEq)]
struct Revision {
    keys: BTreeMap<Bytes, KeyValue>,
    written: Vec<KeyValue>,
}

#[derive(Clone, Debug, PartialEq)]
pub(crate) struct EtcdModel {
    revisions: BTreeMap<i64, Arc<Revision>>,
    pub(super) compacted: i64,
    /// When each lease expires.
    pub(super) leases: BTreeMap<i64, u64>,
}

impl Default for EtcdModel {
    fn default() -> Self {
        Self { revisions: [(1, Arc::default())].into(), compacted: 0, leases: BTreeMap::new() }
    }
}

fn is_in(keys: KeyRange<'_>, key: &[u8]) -> bool {
    match keys.end {
        [] => key == keys.key,
        [0] => key >= keys.key,
        end => key >= keys.key && key < end,
    }
}

impl Revision {
    fn select(&self, keys: KeyRange<'_>) -> Vec<KeyValue> {
        self.keys.values().filter(|pair| is_in(keys, &pair.key)).cloned().collect()
    }

    fn holds(&self, compare: &Compare<'_>) -> bool {
        let mut pairs = self.select(compare.keys);
        if pairs.is_empty() && matches!(compare.target, Target::Value(_)) {
            return false;
        }
        pairs.resize(pairs.len().max(1), KeyValue::default());
        pairs.iter().all(|pair| {
            let order = match compare.target {
                Target::Version(version) => pair.version.cmp(&version),
                Target::Created(revision) => pair.created.cmp(&revision),
                Target::Modified(revision) => pair.modified.cmp(&revision),
                Target::Lease(lease) => pair.lease.cmp(&lease),
                Target::Value(value) => pair.value[..].cmp(value),
                _ => unreachable!("clients generate no other target"),
            };
            let orders = [Ordering::Less, Ordering::Equal, Ordering::Greater];
            orders.into_iter().zip(compare.holds_if).any(|it| it == (order, true))
        })
    }

    fn read(&self, range: &Range<'_>) -> Page {
        let mut pairs = self.select(range.keys);
        let count = pairs.len() as u64;
        pairs.retain(|it| (range.created.0..=range.created.1).contains(&it.created));
        pairs.retain(|it| (range.modified.0..=range.modified.1).contains(&it.modified));
        let matched = pairs.len() as u64;
        let rank = |pair: &KeyValue| match range.sort_by {
            SortBy::Version => (pair.version, Bytes::new()),
            SortBy::Created => (pair.created, Bytes::new()),
            SortBy::Modified => (pair.modified, Bytes::new()),
            SortBy::Value => (0, pair.value.clone()),
            _ => (0, pair.key.clone()),
        };
        match range.is_descending {
            true => pairs.sort_by_key(|pair| std::cmp::Reverse(rank(pair))),
            false => pairs.sort_by_key(rank),
        }
        pairs.truncate(range.limit as usize);
        pairs.iter_mut().filter(|_| !range.with_values).for_each(|pair| pair.value.clear());
        Page { pairs, count, matched, next: None }
    }

    fn delete(&mut self, key: Bytes, modified: i64) {
        self.keys.remove(&key);
        self.written.push(KeyValue { key, modified, ..KeyValue::default() });
    }
}

impl EtcdModel {
    pub(super) fn revision(&self) -> i64 {
        *self.revisions.keys().next_back().expect("the newest is never compacted")
    }

    fn at(&self, revision: i64) -> Result<&Revision, Failure> {
        let missing =
            if revision < self.compacted { Failure::Compacted } else { Failure::FutureRevision };
        self.revisions.get(&revision).map(Arc::as_ref).ok_or(missing)
    }

    fn newest(&self) -> &Revision {
        &self.revisions[&self.revision()]
    }

    /// Runs `write` on a copy of the keys, which becomes the next revision if anything is written.
    fn write<T>(
        &mut self,
        write: impl FnOnce(&Self, &mut Revision) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let mut next = Revision { keys: self.newest().keys.clone(), written: Vec::new() };
        let result = write(self, &mut next)?;
        if !next.written.is_empty() {
            self.revisions.insert(self.revision() + 1, Arc::new(next));
        }
        Ok(result)
    }

    pub(super) fn read(&self, range: &Range<'_>) -> Result<Page, Failure> {
        Ok(self.at(range.revision.unwrap_or_else(|| self.revision()))?.read(range))
    }

    pub(super) fn txn(&mut self, txn: &Txn<'_>) -> Result<Vec<Done>, Failure> {
        self.check_steps(txn)?;
        self.write(|model, next| model.run(txn, next))
    }

    fn branch<'t, 'a>(&self, txn: &'t Txn<'a>) -> (bool, &'t [Step<'a>]) {
        let holds = txn.compares.0.iter().all(|compare| self.newest().holds(compare));
        (holds, if holds { &txn.then.0 } else { &txn.otherwise.0 })
    }

    /// Checks the chosen steps against the state before the transaction.
    fn check_steps(&self, txn: &Txn<'_>) -> Result<(), Failure> {
        self.branch(txn).1.iter().try_for_each(|step| match step {
            Step::Txn(inner) => self.check_steps(inner),
            Step::Range(range) => self.read(range).map(drop),
            Step::Put(put)
                if put.lease.is_some_and(|id| id != 0 && !self.leases.contains_key(&id)) =>
            {
                Err(Failure::LeaseNotFound)
            }
            Step::Put(put) if put.value.and(put.lease).is_none() => {
                self.newest().keys.get(put.key).map(drop).ok_or(Failure::KeyNotFound)
            }
            _ => Ok(()),
        })
    }

    fn run(&self, txn: &Txn<'_>, next: &mut Revision) -> Result<Vec<Done>, Failure> {
        let ((holds, steps), new) = (self.branch(txn), self.revision() + 1);
        let reached = |next: &Revision| new - i64::from(next.written.is_empty());
        let mut done = vec![Done::Txn { holds }];
        for step in steps {
            match step {
                Step::Txn(inner) => done.extend(self.run(inner, next)?),
                Step::Range(range) => {
                    let keys = range.revision.map_or(Ok(&*next), |revision| self.at(revision))?;
                    done.push(Done::Range { revision: reached(next), page: keys.read(range) });
                }
                Step::Put(put) => {
                    let before = next.keys.get(put.key).cloned();
                    let kept = || before.clone().ok_or(Failure::KeyNotFound);
                    let value = put.value.map(Bytes::copy_from_slice);
                    let pair = KeyValue {
                        key: Bytes::copy_from_slice(put.key),
                        value: value.map_or_else(|| kept().map(|it| it.value), Ok)?,
                        created: kept().map_or(new, |it| it.created),
                        modified: new,
                        version: kept().map_or(1, |it| it.version + 1),
                        lease: put.lease.map_or_else(|| kept().map(|it| it.lease), Ok)?,
                    };
                    next.keys.insert(pair.key.clone(), pair.clone());
                    next.written.push(pair);
                    done.push(Done::Put {
                        revision: new,
                        previous: before.filter(|_| put.with_previous),
                    });
                }
                Step::Delete { keys, with_previous } => {
                    let mut previous = next.select(*keys);
                    previous.iter().for_each(|pair| next.delete(pair.key.clone(), new));
                    let count = previous.len() as u64;
                    previous.retain(|_| *with_previous);
                    done.push(Done::Delete { revision: reached(next), count, previous });
                }
                _ => unreachable!("clients generate no other step"),
            }
        }
        Ok(done)
    }

    pub(super) fn compact(&mut self, revision: i64) -> Result<(), Failure> {
        self.at(revision)?;
        if revision == self.compacted {
            return Err(Failure::Compacted);
        }
        (self.compacted, self.revisions) = (revision, self.revisions.split_off(&revision));
        Ok(())
    }

    pub(super) fn events(&self, follow: &Follow<'_>) -> Events {
        if follow.from.revision < self.compacted {
            return Events::Compacted(self.compacted);
        }
        let event = |pair: &KeyValue| {
            let before = self.at(pair.modified - 1).ok().filter(|_| pair.version != 1);
            let previous = before.and_then(|before| before.keys.get(&pair.key)).cloned();
            Event { pair: pair.clone(), previous: previous.filter(|_| follow.with_previous) }
        };
        let written = self.revisions.range(follow.from.revision..).flat_map(|(_, it)| &it.written);
        let events = written.filter(|pair| is_in(follow.keys, &pair.key)).map(event).collect();
        Events::Page { events, next: follow.from.max(Place::first(self.revision() + 1)) }
    }

    /// Returns the number of versions that a read or a watch can still return.
    pub(super) fn versions_needed(&self) -> usize {
        let (_, oldest) = self.revisions.first_key_value().expect("the newest is never compacted");
        let inherited = oldest.keys.values().filter(|pair| pair.modified < self.compacted).count();
        inherited + self.revisions.values().map(|it| it.written.len()).sum::<usize>()
    }

    pub(super) fn grant(&mut self, id: i64, now: u64) -> Result<i64, Failure> {
        if self.leases.contains_key(&id) {
            return Err(Failure::LeaseExists);
        }
        self.leases.insert(id, 0);
        Ok(self.renew(id, now))
    }

    pub(super) fn renew(&mut self, id: i64, now: u64) -> i64 {
        let Some(expires) = self.leases.get_mut(&id) else { return 0 };
        *expires = now + 1000 * TTL as u64;
        TTL
    }

    pub(super) fn keys_of(&self, lease: i64) -> Vec<Bytes> {
        let pairs = self.newest().keys.values().filter(|pair| pair.lease == lease);
        pairs.map(|pair| pair.key.clone()).collect()
    }

    pub(super) fn revoke(&mut self, id: i64) -> Result<(), Failure> {
        self.leases.remove(&id).ok_or(Failure::LeaseNotFound)?;
        self.write(|model, next| {
            model.keys_of(id).into_iter().for_each(|key| next.delete(key, model.revision() + 1));
            Ok(())
        })
    }

    pub(super) fn next_expired(&self, now: u64) -> Option<i64> {
        let expired = self.leases.iter().filter(|(_, expires)| **expires <= now);
        expired.min_by_key(|(id, expires)| (**expires, **id)).map(|(id, _)| *id)
    }

    pub(crate) fn awaits_expiry(&self) -> bool {
        !self.leases.is_empty()
    }
}
