//! A client that writes one key at a time, and knows the value of each.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use quorate_replicator::{ErrorKind, GroupId, NodeId};
use quorate_shard::kv::{DeleteOptions, PutOptions, ReadOptions};
use tokio::time::{Instant, sleep};

use crate::violation::{Checked, violation};
use crate::whole_nodes::ledger::Program;
use crate::whole_nodes::{Cluster, PATIENCE};

/// About what the state charges for a key besides its value.
const KEY_BYTES: u64 = 128;

/// A refusal that lasts this long counts as final.
const LASTING: Duration = Duration::from_secs(20);

pub(crate) struct Writer<'a, 'b> {
    pub(crate) cluster: &'a mut Cluster<'b>,
    /// The nodes that get no calls.
    pub(crate) avoided: Vec<NodeId>,
    /// How long a call waits for its answer.
    pub(crate) within: Duration,
    /// The indexes of the first node's checkpoints in the first group.
    pub(crate) checkpoints: Vec<u64>,
    value_bytes: usize,
    /// The byte that fills the value of each key, or `None` for a deleted key.
    values: BTreeMap<u32, Option<u8>>,
    /// The keys with a write whose outcome is unknown.
    unknown: BTreeSet<u32>,
    /// The node that has left the last call undecided. Like a client, the writer tries another.
    left: Option<NodeId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Accepted,
    DiskFull,
    /// Another refusal, as of a node that still has earlier writes in flight.
    Refused,
    /// Any other error, such as a timeout during an election.
    Failed,
}

impl<'a, 'b> Writer<'a, 'b> {
    /// Draws the size of all values among the `sizes` that the cluster takes.
    pub(crate) fn new(cluster: &'a mut Cluster<'b>, sizes: &[usize]) -> Self {
        let fits = |bytes: &&usize| {
            **bytes + KEY_BYTES as usize <= cluster.hosts.config.bytes_in_flight_max
        };
        let sizes = Vec::from_iter(sizes.iter().filter(fits));
        let value_bytes = *sizes[cluster.rng.usize(..sizes.len())];
        let (avoided, checkpoints, values, unknown, left) = Default::default();
        let within = Duration::from_secs(5);
        Self { cluster, avoided, within, checkpoints, value_bytes, values, unknown, left }
    }

    /// Returns how many keys have been written, which is also the next new key.
    pub(crate) fn keys(&self) -> u32 {
        self.values.len() as u32
    }

    pub(crate) const fn value_bytes(&self) -> u64 {
        self.value_bytes as u64
    }

    fn group(&self, key: u32) -> GroupId {
        GroupId::new(key % self.cluster.hosts.config.groups)
    }

    /// Returns a name whose order differs from that of the numbers, so that new keys split pages.
    const fn name(key: u32) -> [u8; 4] {
        key.wrapping_mul(2_654_435_761).to_be_bytes()
    }

    fn any_node(&mut self) -> NodeId {
        let mut ids =
            Vec::from_iter(self.cluster.running.keys().filter(|id| !self.avoided.contains(id)));
        if let Some(left) = self.left.take().filter(|_| ids.len() > 1) {
            ids.retain(|id| **id != left);
        }
        *ids[self.cluster.rng.usize(..ids.len())]
    }

    pub(crate) async fn attempt(&mut self, key: u32, value: Option<u8>) -> Outcome {
        let (id, name, within) = (self.any_node(), Self::name(key), self.within);
        let (kv, namespace) = self.cluster.kv(id, self.group(key));
        let written = match value.map(|byte| vec![byte; self.value_bytes]) {
            Some(value) => {
                let options = PutOptions::default().within(within);
                kv.put(&namespace, &name, &value, options).await.map(drop)
            }
            None => {
                let options = DeleteOptions::default().within(within);
                kv.delete(&namespace, &name, options).await.map(drop)
            }
        };
        let Err(error) = written else {
            self.values.insert(key, value);
            return Outcome::Accepted;
        };
        self.cluster.log(&format!("a write at {id} fails: {error}"));
        self.unknown.extend(error.may_commit().then_some(key));
        self.left = error.may_commit().then_some(id);
        sleep(Duration::from_millis(200)).await;
        match error.kind() {
            ErrorKind::Full => Outcome::DiskFull,
            _ if error.may_commit() => Outcome::Failed,
            _ => Outcome::Refused,
        }
    }

    /// Repeats a write until it is accepted. Returns `false` if that takes `patience`.
    pub(crate) async fn insist(&mut self, key: u32, value: Option<u8>, patience: Duration) -> bool {
        let end = Instant::now() + patience;
        while Instant::now() < end {
            if self.attempt(key, value).await == Outcome::Accepted {
                return true;
            }
        }
        false
    }

    /// Writes a key. No node may report a full disk.
    async fn put(&mut self, key: u32) -> Checked {
        let (value, end) = (self.cluster.rng.u8(..), Instant::now() + PATIENCE);
        loop {
            match self.attempt(key, Some(value)).await {
                Outcome::Accepted => break,
                Outcome::Failed | Outcome::Refused if Instant::now() < end => {}
                outcome => {
                    return violation(format!("a write ends as {outcome:?}{}", self.disks()));
                }
            }
        }
        if let Some(first) = self.cluster.running.values().next() {
            self.checkpoints.push(first.backend.status().groups[0].checkpoint);
            self.checkpoints.dedup();
        }
        Ok(())
    }

    pub(crate) fn disks(&self) -> String {
        let nodes = self.cluster.running.iter().map(|(id, node)| {
            let (health, metrics) = (node.backend.health(), node.backend.admin().metrics());
            let space = metrics.space;
            let (log, free) = (metrics.log_bytes, metrics.disk_free_bytes.unwrap_or_default());
            let groups = node.backend.status().groups.into_iter().map(|it| {
                let notes = Vec::from_iter(it.peers.iter().map(|it| (it.matched, &it.note)));
                let indexes = [it.log_first, it.checkpoint, it.applied, it.committed];
                format!("{indexes:?} under {:?} with {notes:?}", it.leader)
            });
            format!(
                "; {id} has {log} bytes of log and {free} free, {space:?}, is at {}, and is {health}",
                Vec::from_iter(groups).join(" and ")
            )
        });
        nodes.collect()
    }

    /// Adds keys until the state has about `bytes`, and stores them in a checkpoint.
    pub(crate) async fn load(&mut self, bytes: u64) -> Checked {
        for key in 0..bytes / (self.value_bytes as u64 + KEY_BYTES) {
            self.put(key as u32).await?;
        }
        for node in self.cluster.running.values() {
            let stored = node.backend.admin().checkpoint(PATIENCE).await;
            stored.or_else(|error| violation(format!("no checkpoint: {error}")))?;
        }
        Ok(())
    }

    pub(crate) fn any_key(&mut self) -> u32 {
        loop {
            let key = self.cluster.rng.u32(..self.values.len() as u32);
            if self.values[&key].is_some() {
                return key;
            }
        }
    }

    /// Returns at least how much log a lone write takes. A validator also stores votes and a proof.
    fn log_bytes_of_write(&self) -> u64 {
        let sectors = if self.cluster.ids.len() == 4 { 3 } else { 1 };
        (self.value_bytes as u64).next_multiple_of(512) + sectors * 512
    }

    /// Overwrites keys with `bytes` of log.
    pub(crate) async fn overwrite(&mut self, bytes: u64) -> Checked {
        for _ in 0..bytes / self.log_bytes_of_write() {
            let key = self.any_key();
            self.put(key).await?;
        }
        Ok(())
    }

    pub(crate) async fn overwrite_with_power_cuts(&mut self, bytes: u64) -> Checked {
        let first = self.cluster.rng.u64(..bytes);
        self.overwrite(first).await?;
        let id = self.cluster.any_running();
        self.cluster.start(id, Program::Usual).await?;
        self.cluster.until_ready().await?;
        self.overwrite(bytes - first).await
    }

    /// Like [`overwrite`](Self::overwrite), but returns `false` at a lasting refusal.
    pub(crate) async fn try_to_overwrite(&mut self, bytes: u64) -> bool {
        for _ in 0..bytes / self.log_bytes_of_write() {
            let key = self.any_key();
            if !self.insist(key, Some(1), LASTING).await {
                return false;
            }
        }
        true
    }

    /// Writes new or existing keys until the refusal lasts, which must come within `bytes_max`.
    pub(crate) async fn write_until_refused(&mut self, bytes_max: u64, adds: bool) -> Checked {
        for _ in 0..=bytes_max / self.value_bytes as u64 {
            let key = if adds { self.keys() } else { self.any_key() };
            if !self.insist(key, Some(0), LASTING).await {
                self.cluster.log(&format!("the cluster refuses writes{}", self.disks()));
                return Ok(());
            }
        }
        violation(format!("the nodes take more than fits{}", self.disks()))
    }

    /// Deletes adjacent keys, and keeps one in `parts`.
    pub(crate) async fn delete(&mut self, parts: usize) -> Checked {
        let mut keys = Vec::from_iter(self.values.keys().copied());
        keys.sort_by_key(|key| Self::name(*key));
        for key in &keys[..keys.len() - keys.len().div_ceil(parts)] {
            if !self.insist(*key, None, PATIENCE).await {
                return violation(format!("a delete is refused{}", self.disks()));
            }
        }
        Ok(())
    }

    /// Checks that each node has the acknowledged values.
    pub(crate) async fn check(&self) -> Checked {
        for id in self.cluster.running.keys() {
            let mut fresh = BTreeSet::new();
            for (key, expected) in self.values.iter().filter(|it| !self.unknown.contains(it.0)) {
                let (kv, namespace) = self.cluster.kv(*id, self.group(*key));
                let options = match fresh.insert(self.group(*key)) {
                    true => ReadOptions::default().within(3 * PATIENCE),
                    false => ReadOptions::local(),
                };
                let got = kv.get(&namespace, &Self::name(*key), options).await;
                let got = got.or_else(|error| {
                    violation(format!("{id} does not catch up: {error}{}", self.disks()))
                })?;
                if got.entry.map(|it| it.value[0]) != *expected {
                    return violation(format!("{id} has a wrong value for the key {key}"));
                }
            }
        }
        Ok(())
    }
}
