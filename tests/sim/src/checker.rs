//! Compares the state machines of all nodes with a simple reference model. Every reply is checked
//! when it is produced, and the state is checked on demand.
//!
//! ```text
//!   HostCore --apply--> CheckedMachine --apply--> ShardMachine
//!                             |                       | replies
//!                             v                       v
//!                         Checker: the first node to apply an index advances the model;
//!                                  all nodes must reply as the model does
//! ```

use std::collections::BTreeMap;
use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher, Hash, Hasher};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use quorate_replicator::{
    Batch, CheckpointPairs, CheckpointReader, Frame, FrameId, GroupId, LogTime, Outcomes,
    RestoreError, ShardKey, StateMachine,
};
use quorate_shard::kv::{
    Condition, Op, Reply, Transaction, TransactionOp, TransactionReply, TransactionResult,
};
use quorate_shard::{Shards, envelope};

use crate::counters::{CounterOp, IDLE_MS, REFUSED, index_key};
use crate::coverage::Coverage;
use crate::services::Service;
use crate::services::types::TypeModel;
use crate::violation::{Checked, violation};

/// The reference model, shared by all state machines across nodes and restarts.
#[derive(Clone, Debug)]
pub(crate) struct Checker(Arc<Mutex<CheckerState>>);

#[derive(Clone, Debug, Default)]
struct CheckerState {
    model: Model,
    /// The model of locks, events or a type, if the workload uses one of them.
    service: Option<Service>,
    /// Digests of the batch and of its replies at each index.
    applied: BTreeMap<u64, (u64, u64)>,
    /// The index and slot of each frame that the machine has marked as void.
    voids: BTreeMap<FrameId, (u64, u32)>,
    /// The first mismatch.
    mismatch: Option<String>,
}

impl Checker {
    pub(crate) fn new(service: Option<Service>) -> Self {
        Self(Arc::new(Mutex::new(CheckerState { service, ..CheckerState::default() })))
    }

    fn state(&self) -> MutexGuard<'_, CheckerState> {
        self.0.lock()
    }

    /// Returns an independent copy for a driver switch, which may fail and discard its results.
    pub(crate) fn fork(&self) -> Self {
        Self(Arc::new(Mutex::new(self.state().clone())))
    }

    /// Returns the first mismatch as a violation, if there was one.
    pub(crate) fn outcome(&self) -> Checked {
        match &self.state().mismatch {
            Some(mismatch) => violation(mismatch.clone()),
            None => Ok(()),
        }
    }

    /// Returns the index and slot of a frame, if it is void. No subscriber may get such a frame.
    pub(crate) fn void_at(&self, id: FrameId) -> Option<(u64, u32)> {
        self.state().voids.get(&id).copied()
    }

    /// Returns a namespace's change of a key by its index among all that the model has made.
    pub(crate) fn change(&self, shard: &ShardKey, index: usize) -> Option<ModelChange> {
        self.state().model.changes.get(shard)?.get(index).cloned()
    }

    /// Returns the expected state after applying `index`, or `None` if the model is not there.
    pub(crate) fn state_at(&self, index: u64) -> Option<Vec<String>> {
        let state = self.state();
        let (last, _) = state.applied.last_key_value()?;
        (*last <= index).then(|| state.model.lines())
    }

    /// Returns a frame for the service, or `None` if the client is to write keys.
    pub(crate) fn service_frame(&self, rng: &mut fastrand::Rng, id: FrameId) -> Option<Frame> {
        self.state().service.as_ref()?.frame(rng, id)
    }

    /// Compares a node's answers to queries with the service's model after `applied`. Returns the
    /// index of the last batch that changed that model, if the workload has a service.
    pub(crate) fn compare_service(&self, node: &Shards, applied: u64) -> Checked<Option<u64>> {
        let CheckerState { service, mismatch, .. } = &mut *self.state();
        // The model is of no use after a mismatch, which `outcome` reports.
        let service = service.as_mut().filter(|_| mismatch.is_none());
        service.map(|service| service.compare(node, applied)).transpose()
    }

    /// Returns the next query of the service's reader, if the workload has a service.
    pub(crate) fn follow(&self) -> Option<Bytes> {
        self.state().service.as_ref().map(Service::follow)
    }

    /// Returns whether an answer to that query reports anything that the reader waits for.
    pub(crate) fn has_news(&self, answer: &[u8]) -> Checked<bool> {
        self.state().service.as_ref().map_or(Ok(false), |service| service.has_news(answer))
    }

    /// Passes an answer to the service's reader.
    pub(crate) fn receive(&self, answer: &[u8], rng: &mut fastrand::Rng) -> Checked {
        self.state().service.as_mut().map_or(Ok(()), |service| service.receive(answer, rng))
    }

    /// Returns whether the service holds anything that must expire.
    pub(crate) fn awaits_expiry(&self) -> bool {
        self.state().service.as_ref().is_some_and(Service::awaits_expiry)
    }

    /// Reads the model of the run's replicated type.
    pub(crate) fn with_type<R>(&self, read: impl FnOnce(&TypeModel) -> R) -> R {
        let Some(Service::Types(model)) = &self.state().service else {
            unreachable!("only a run with a type asks for it")
        };
        read(model)
    }

    /// Returns what has happened to the service.
    pub(crate) fn coverage(&self) -> Coverage {
        self.state().service.as_ref().map(Service::coverage).unwrap_or_default()
    }
}

impl CheckerState {
    fn applied(&mut self, batch: &Batch<'_>, outcomes: &Outcomes, node: &Shards) {
        let replies = outcomes.replies();
        let mut what = DefaultHasher::new();
        batch.log_time.hash(&mut what);
        for it in batch.frames {
            (it.slot, &it.frame.id, &it.frame.shard, &it.frame.payload).hash(&mut what);
        }
        let mut how = DefaultHasher::new();
        replies.hash(&mut how);
        let now = (what.finish(), how.finish());
        if let Some(before) = self.applied.get(&batch.index) {
            if before.0 != now.0 {
                self.record_mismatch(format!(
                    "different batches were applied at index {}",
                    batch.index
                ));
            } else if before.1 != now.1 {
                self.record_mismatch(format!("index {} produced conflicting replies", batch.index));
            }
            return;
        }
        self.applied.insert(batch.index, now);
        let voids = outcomes.voids().iter().map(|number| &batch.frames[*number]);
        self.voids.extend(voids.map(|it| (it.frame.id, (batch.index, it.slot))));
        self.model.expire(batch.log_time.as_ms());
        if replies.len() != batch.frames.len() {
            self.record_mismatch(format!("index {} has {} answers", batch.index, replies.len()));
        }
        for (it, reply) in batch.frames.iter().zip(replies) {
            if let Err(message) = self.model.check(&it.frame, batch.log_time, reply) {
                let (index, slot, id) = (batch.index, it.slot, it.frame.id);
                self.record_mismatch(format!("{id} at {index}.{slot}: {message}"));
            }
        }
        self.check_service(|service| service.applied(batch, outcomes, node));
    }

    fn check_service(&mut self, check: impl FnOnce(&mut Service) -> Checked) {
        if self.mismatch.is_none()
            && let Some(service) = &mut self.service
            && let Err(violation) = check(service)
        {
            self.record_mismatch(violation.what);
        }
    }

    fn record_mismatch(&mut self, message: String) {
        self.mismatch.get_or_insert(message);
    }
}

/// A state machine whose replies are checked against the model.
#[derive(Debug)]
pub(crate) struct CheckedMachine {
    pub(crate) machine: Box<dyn StateMachine>,
    /// The state of `machine`.
    pub(crate) state: Shards,
    pub(crate) checker: Checker,
}

impl CheckedMachine {
    fn has_types(&self) -> bool {
        !self.state.types().is_empty()
    }
}

#[deny(clippy::missing_trait_methods)]
impl StateMachine for CheckedMachine {
    fn apply(&mut self, batch: &Batch<'_>, outcomes: &mut Outcomes) {
        let protocol = outcomes.protocol();
        self.checker.state().check_service(|service| service.begin_batch(batch, protocol));
        self.machine.apply(batch, outcomes);
        let mut checker = self.checker.state();
        checker.applied(batch, outcomes, &self.state);
        checker.check_service(|service| service.end_batch(&self.state, batch.index));
    }

    fn knows(&self, frame: &Frame) -> Result<(), String> {
        self.machine.knows(frame)
    }

    fn validate(&self, frame: &Frame) -> Result<(), String> {
        self.machine.validate(frame)
    }

    fn is_essential(&self, frame: &Frame) -> bool {
        self.machine.is_essential(frame)
    }

    /// The simulated clients cannot encode a refused command again.
    fn admits(&self, _: &Frame, _: u8) -> Result<(), String> {
        Ok(())
    }

    /// The simulated shell stores no notes; `crate::mistakes` runs the real one.
    fn application(&mut self) -> Option<&mut dyn quorate_replicator::application::Application> {
        None
    }

    fn checkpoint_bytes(&self) -> u64 {
        // The simulated steps are so small that nearly every state would raise them to the limit.
        self.machine.checkpoint_bytes() / 32
    }

    fn begin_timeline(&mut self, timeline: &quorate_replicator::Timeline) {
        self.machine.begin_timeline(timeline);
    }

    fn next_deadline(&self) -> Option<LogTime> {
        self.machine.next_deadline()
    }

    fn begin_checkpoint(&mut self) -> CheckpointPairs {
        self.machine.begin_checkpoint()
    }

    fn restore(&mut self, reader: &mut dyn CheckpointReader) -> Result<(), RestoreError> {
        self.machine.restore(reader)
    }

    fn name(&self) -> String {
        self.machine.name()
    }

    fn router(&self) -> Option<Arc<dyn quorate_replicator::Router>> {
        self.machine.router()
    }

    fn has_slow_batches(&self) -> bool {
        self.machine.has_slow_batches() || self.has_types()
    }

    fn reserve(&self, frames: &[Frame], at: LogTime) -> Option<Box<dyn std::fmt::Debug + Send>> {
        // A real node decides by the time that earlier commands have taken.
        let is_drawn = at.as_ms().is_multiple_of(3) && self.has_types();
        self.machine.reserve(frames, at).or_else(|| is_drawn.then(|| Box::new(()) as _))
    }

    fn check_timeline(&self, timeline: &quorate_replicator::Timeline) -> Result<(), String> {
        self.machine.check_timeline(timeline)
    }

    fn checkpoint_may_block(&self) -> bool {
        self.machine.checkpoint_may_block()
    }

    fn access_rules(&self) -> Option<&dyn std::any::Any> {
        self.machine.access_rules()
    }

    fn own_disk(&mut self) -> Option<&mut dyn quorate_replicator::support::own_disk::OwnDisk> {
        self.machine.own_disk()
    }

    fn keeps_frames(&self) -> bool {
        self.machine.keeps_frames()
    }

    fn may_block(&self) -> bool {
        self.machine.may_block()
    }

    fn sibling(&mut self, group: GroupId) -> Option<Box<dyn StateMachine>> {
        self.machine.sibling(group)
    }
}

#[derive(Clone, Debug)]
struct Key {
    value: Vec<u8>,
    created: u64,
    modified: u64,
    expires: Option<u64>,
}

/// A put or a removal of a key, as a watcher must see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ModelChange {
    pub(crate) revision: u64,
    pub(crate) key: Bytes,
    /// A digest of the value that was put.
    value: Option<u64>,
}

impl ModelChange {
    pub(crate) fn new(revision: u64, key: &[u8], value: Option<&[u8]>) -> Self {
        let digest = |value| BuildHasherDefault::<DefaultHasher>::new().hash_one(value);
        Self { revision, key: Bytes::copy_from_slice(key), value: value.map(digest) }
    }
}

/// One namespace.
#[derive(Clone, Debug, Default)]
struct Space {
    revision: u64,
    keys: BTreeMap<Vec<u8>, Key>,
    /// The value of each counter and the time of its next decrement.
    counters: BTreeMap<String, (u64, u64)>,
    /// The changes of the current operation.
    changes: Vec<ModelChange>,
}

#[derive(Clone, Debug, Default)]
struct Model {
    spaces: BTreeMap<ShardKey, Space>,
    /// All changes of keys so far. They are not in `Space`, which is copied for each operation.
    changes: BTreeMap<ShardKey, Vec<ModelChange>>,
}

impl Model {
    /// Processes all deadlines up to `now`, each in its own revision.
    fn expire(&mut self, now: u64) {
        for (shard, space) in &mut self.spaces {
            let Space { revision, keys, counters, .. } = space;
            // The order is by deadline, then keys before counters, then by name.
            let mut deadlines = Vec::new();
            let expired = keys.extract_if(.., |_, key| key.expires.is_some_and(|at| at <= now));
            deadlines.extend(expired.map(|(name, key)| (key.expires, false, name)));
            counters.retain(|_, (count, due)| {
                if *due <= now {
                    deadlines.push((Some(*due), true, Vec::new()));
                    (*count, *due) = (*count - 1, now + IDLE_MS);
                }
                *count > 0
            });
            deadlines.sort_unstable();
            for (_, is_counter, name) in deadlines {
                *revision += 1;
                if !is_counter {
                    let change = ModelChange::new(*revision, &name, None);
                    self.changes.entry(shard.clone()).or_default().push(change);
                }
            }
        }
    }

    fn check(&mut self, frame: &Frame, log_time: LogTime, reply: &Bytes) -> Result<(), String> {
        let now = log_time.as_ms();
        let known = self.spaces.get(&frame.shard).cloned();
        let mut space = known.unwrap_or_default();
        if let Some(op) = CounterOp::decode(&frame.payload) {
            let expected = space.count(&op, now);
            let found = match envelope::open_answer(reply) {
                Ok(found) => found.map(<[u8]>::to_vec).map_err(drop),
                Err(error) => return Err(error.to_string()),
            };
            if found != expected {
                return Err(format!("{op:?} returned {found:?}, expected {expected:?}"));
            }
        } else {
            // A malformed payload is refused and changes nothing.
            let Ok(op) = Op::decode(&frame.payload) else { return Ok(()) };
            let expected = space.apply(&op, now);
            let found = Reply::decode(reply).map_err(|error| error.to_string())?;
            if found != expected {
                return Err(format!("the reply is {found:?}, expected {expected:?}"));
            }
        }
        if space.revision > 0 {
            self.changes.entry(frame.shard.clone()).or_default().append(&mut space.changes);
            self.spaces.insert(frame.shard.clone(), space);
        }
        Ok(())
    }

    /// Formats the state in the same way as `dump_state`.
    fn lines(&self) -> Vec<String> {
        let mut lines = Vec::new();
        for (shard, space) in &self.spaces {
            lines.push(format!("{shard} {}", space.revision));
            for (key, it) in &space.keys {
                let Key { value, created, modified, expires } = it;
                lines.push(line(shard, key, value, (*created, *modified), *expires));
            }
            for (name, (count, due)) in &space.counters {
                lines.push(counter_line(shard, name, *count, *due));
            }
        }
        lines
    }
}

/// The number of bytes of a value that are printed verbatim.
const PRINTED_BYTES: usize = 1000;

/// Formats a key for comparison.
pub(crate) fn line(
    shard: &ShardKey,
    key: &[u8],
    value: &[u8],
    (created, modified): (u64, u64),
    expires: Option<u64>,
) -> String {
    // Abbreviate a large value to a prefix and a digest.
    let (printed, rest) = value.split_at(value.len().min(PRINTED_BYTES));
    let mut digest = DefaultHasher::new();
    rest.hash(&mut digest);
    let rest = match rest.len() {
        0 => String::new(),
        bytes => format!(".. {bytes} more, {:x}", digest.finish()),
    };
    let (key, value) = (key.escape_ascii(), format!("{}{rest}", printed.escape_ascii()));
    format!("{shard} {key} = {value}, created {created}, modified {modified}, expires {expires:?}")
}

/// Formats a counter for comparison.
pub(crate) fn counter_line(shard: &ShardKey, name: &str, count: u64, due: u64) -> String {
    format!("{shard} counter {name} at {count} until {due}")
}

impl Space {
    fn holds(&self, key: &[u8], condition: Condition<'_>) -> bool {
        let known = self.keys.get(key);
        match condition {
            Condition::Missing => known.is_none(),
            Condition::Exists => known.is_some(),
            Condition::Revision(revision) => known.map_or(0, |known| known.modified) == revision,
            Condition::Value(value) => known.is_some_and(|known| known.value == value),
            _ => unreachable!("clients generate no other condition"),
        }
    }

    fn put(&mut self, key: &[u8], value: &[u8], expires: Option<u64>) -> u64 {
        let modified = self.revision + 1;
        let created = self.keys.get(key).map_or(modified, |known| known.created);
        self.keys.insert(key.into(), Key { value: value.into(), created, modified, expires });
        self.changes.push(ModelChange::new(modified, key, Some(value)));
        created
    }

    /// Removes a key, and returns whether it existed.
    fn remove(&mut self, key: &[u8]) -> bool {
        let existed = self.keys.remove(key).is_some();
        self.changes.extend(existed.then(|| ModelChange::new(self.revision + 1, key, None)));
        existed
    }

    /// Applies a counter operation. Returns the reply, or `Err` if the operation is refused.
    fn count(&mut self, op: &CounterOp, now: u64) -> Result<Vec<u8>, ()> {
        match op {
            CounterOp::Largest => {
                let all = self.counters.iter();
                let largest =
                    all.map(|(name, (count, _))| index_key(*count, name.as_bytes())).max();
                Ok(largest.unwrap_or_default())
            }
            CounterOp::Add { name, by } => {
                let after = self.counters.get(name).map_or(0, |(count, _)| *count) + by;
                if after.is_multiple_of(REFUSED) {
                    return Err(());
                }
                self.revision += 1;
                self.counters.insert(name.clone(), (after, now + IDLE_MS));
                Ok(after.to_le_bytes().into())
            }
        }
    }

    fn apply(&mut self, op: &Op<'_>, now: u64) -> Reply {
        let revision = self.revision;
        let until = |ttl_ms: &Option<u64>| ttl_ms.map(|ttl_ms| now + ttl_ms);
        let (Op::Put { key, condition, .. } | Op::Delete { key, condition }) = op else {
            return match op {
                Op::DeletePrefix { prefix, keys_max } => self.delete_prefix(prefix, *keys_max),
                Op::Transaction(transaction) => self.transact(transaction, &until),
                _ => unreachable!("clients generate no other operation"),
            };
        };
        if let Some(condition) = condition
            && !self.holds(key, *condition)
        {
            let actual = self.keys.get(*key).map_or(0, |known| known.modified);
            return Reply::CompareFailed { revision, actual };
        }
        if let Op::Put { key, value, ttl_ms, .. } = op {
            let created = self.put(key, value, until(ttl_ms));
            self.revision += 1;
            return Reply::Put { revision: self.revision, created };
        }
        let existed = self.remove(key);
        self.revision += u64::from(existed);
        Reply::Deleted { revision: self.revision, existed }
    }

    fn delete_prefix(&mut self, prefix: &[u8], keys_max: u32) -> Reply {
        let all = self.keys.keys().filter(|key| key.starts_with(prefix));
        let mut all: Vec<_> = all.cloned().collect();
        let more = all.len() > keys_max as usize;
        all.truncate(keys_max as usize);
        for key in &all {
            self.remove(key);
        }
        self.revision += u64::from(!all.is_empty());
        Reply::PrefixDeleted { revision: self.revision, removed: all.len() as u32, more }
    }

    fn transact(
        &mut self,
        transaction: &Transaction<'_>,
        until: &dyn Fn(&Option<u64>) -> Option<u64>,
    ) -> Reply {
        let Transaction { compare, then, otherwise } = transaction;
        let succeeded = compare.iter().all(|it| self.holds(it.key, it.condition));
        let mut changed = false;
        let mut results = Vec::new();
        for step in if succeeded { then } else { otherwise } {
            results.push(match step {
                TransactionOp::Put { key, value, ttl_ms } => {
                    changed = true;
                    TransactionResult::Put { created: self.put(key, value, until(ttl_ms)) }
                }
                TransactionOp::Delete { key } => {
                    let existed = self.remove(key);
                    changed |= existed;
                    TransactionResult::Deleted { existed }
                }
                _ => unreachable!("clients generate no other step"),
            });
        }
        self.revision += u64::from(changed);
        Reply::Transaction(TransactionReply { revision: self.revision, succeeded, results })
    }
}
