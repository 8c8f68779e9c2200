//! A machine that a test drives by hand. The tests of the services add their own methods to it.

#![allow(dead_code, reason = "each test uses what it needs")]

use std::collections::{BTreeMap, btree_map};
use std::time::{Duration, UNIX_EPOCH};

use quorate_replicator::{
    Batch, BatchFrame, Bytes, CheckpointReader, Frame, FrameId, GroupId, LogTime, Outcomes, Pair,
    RestoreError, SessionId, ShardKey, StateMachine, Timeline,
};
use quorate_shard::{Refusal, ShardMachine, Shards, ShardsBuilder, envelope};
use serde::Serialize;
use serde::de::DeserializeOwned;

pub(crate) const GROUP: GroupId = GroupId::new(0);

/// A checkpoint store: the pairs of all checkpoints so far, merged.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Store(pub(crate) BTreeMap<Bytes, Bytes>);

impl Store {
    pub(crate) fn merge(&mut self, pairs: impl Iterator<Item = Pair>) {
        for Pair { key, value } in pairs {
            match value {
                Some(value) => drop(self.0.insert(key, value)),
                None => drop(self.0.remove(&key)),
            }
        }
    }

    pub(crate) fn reader(&self) -> impl CheckpointReader + use<> {
        struct Reader(btree_map::IntoIter<Bytes, Bytes>);
        impl CheckpointReader for Reader {
            fn next(&mut self) -> Result<Option<(Bytes, Bytes)>, RestoreError> {
                Ok(self.0.next())
            }
        }
        Reader(self.0.clone().into_iter())
    }
}

/// A recorded batch that a test can apply to several machines.
#[derive(Clone, Debug)]
pub(crate) struct Written {
    pub(crate) log_time: LogTime,
    pub(crate) ops: Vec<(ShardKey, Bytes)>,
}

/// A machine with its latest outcomes, its checkpoints, and the batches after the last of those.
#[derive(Debug)]
pub(crate) struct Harness {
    pub(crate) machine: ShardMachine,
    pub(crate) shards: Shards,
    pub(crate) store: Store,
    log: Vec<Written>,
    pub(crate) index: u64,
    pub(crate) log_time: LogTime,
    pub(crate) protocol: u8,
    /// The namespace of the methods that take none.
    pub(crate) shard: ShardKey,
    /// The size of all payloads so far.
    pub(crate) payload_bytes: usize,
    pub(crate) outcomes: Outcomes,
}

impl Harness {
    pub(crate) fn new(builder: ShardsBuilder) -> Self {
        let (machine, shards) = builder.build();
        Self {
            machine,
            shards,
            store: Store::default(),
            log: Vec::new(),
            index: 0,
            log_time: LogTime::ZERO,
            protocol: u8::MAX,
            shard: ShardKey::new("acme", "orders").unwrap(),
            payload_bytes: 0,
            outcomes: Outcomes::default(),
        }
    }

    /// Applies a batch and returns the replies in order.
    pub(crate) fn apply(&mut self, written: &Written) -> Vec<Bytes> {
        self.log.push(written.clone());
        (self.index, self.log_time) = (self.index + 1, written.log_time);
        self.payload_bytes += written.ops.iter().map(|(_, payload)| payload.len()).sum::<usize>();
        let id = FrameId { session: SessionId::new([1; 16]), serial: 1 };
        let frames = written.ops.iter().cloned().map(|(shard, op)| Frame::new(id, shard, op));
        let frames =
            Vec::from_iter((0..).zip(frames).map(|(slot, frame)| BatchFrame { slot, frame }));
        let Self { index, log_time, .. } = *self;
        self.outcomes.reset(true);
        self.outcomes.set_protocol(self.protocol);
        let batch = Batch { group: GROUP, epoch: 0, index, log_time, frames: &frames };
        self.machine.apply(&batch, &mut self.outcomes);
        assert_eq!(self.outcomes.replies().len(), frames.len(), "one answer for each frame");
        self.outcomes.replies().to_vec()
    }

    /// Returns the change fingerprints of the last batch.
    pub(crate) fn changes(&self) -> &[u8] {
        self.outcomes.changes()
    }

    /// Applies a batch after `ms` of log time.
    pub(crate) fn batch(&mut self, ms: u64, ops: impl IntoIterator<Item = Bytes>) -> Vec<Bytes> {
        let ops = ops.into_iter().map(|op| (self.shard.clone(), op)).collect();
        self.apply(&Written { log_time: self.log_time.plus_ms(ms), ops })
    }

    /// Lets log time pass with an empty batch.
    pub(crate) fn pass(&mut self, ms: u64) {
        self.batch(ms, []);
    }

    /// Applies one operation at the present log time.
    pub(crate) fn op(&mut self, shard: &ShardKey, payload: Bytes) -> Bytes {
        let written = Written { log_time: self.log_time, ops: vec![(shard.clone(), payload)] };
        self.apply(&written).remove(0)
    }

    /// Applies one operation of a service, and decodes its reply.
    pub(crate) fn call<T: DeserializeOwned>(
        &mut self,
        kind: u16,
        body: &impl Serialize,
    ) -> Result<T, Refusal> {
        open(&self.batch(0, [envelope::encode_op(kind, body)])[0])
    }

    /// Answers one query of a service.
    pub(crate) fn ask<T: DeserializeOwned>(
        &self,
        kind: u16,
        body: &impl Serialize,
    ) -> Result<T, Refusal> {
        open(&self.shards.query(&self.shard, &envelope::encode_op(kind, body)).unwrap())
    }

    /// Continues in a new timeline, as after a restore at `seconds` of calendar time.
    pub(crate) fn fork(&mut self, seconds: u64) {
        let now = UNIX_EPOCH + Duration::from_secs(seconds);
        self.machine.begin_timeline(&Timeline::FIRST.fork(seconds, now));
        self.checkpoint();
    }

    pub(crate) fn checkpoint(&mut self) {
        self.store.merge(self.machine.begin_checkpoint());
        self.log.clear();
    }

    /// Returns a new machine restored from the store.
    pub(crate) fn restored(&self, builder: ShardsBuilder) -> Self {
        self.try_restored(builder).expect("a machine can restore its own checkpoint")
    }

    pub(crate) fn try_restored(&self, builder: ShardsBuilder) -> Result<Self, RestoreError> {
        let Self { index, log_time, .. } = *self;
        let (store, shard) = (self.store.clone(), self.shard.clone());
        let mut harness = Self { store, shard, index, log_time, ..Self::new(builder) };
        if !self.store.0.is_empty() {
            harness.machine.restore(&mut self.store.reader())?;
        }
        Ok(harness)
    }

    /// Restores the last checkpoint in a new machine, and replays the later batches.
    pub(crate) fn restart(&mut self, builder: ShardsBuilder) {
        let mut next = Self { protocol: self.protocol, ..self.restored(builder) };
        next.index -= self.log.len() as u64;
        self.log.iter().for_each(|written| drop(next.apply(written)));
        *self = Self { log_time: self.log_time, ..next };
    }

    /// Replaces the machine with one restored from a new checkpoint.
    pub(crate) fn reopen(&mut self, builder: ShardsBuilder) {
        self.checkpoint();
        self.restart(builder);
    }
}

/// Decodes the reply to an operation or a query of a service.
pub(crate) fn open<T: DeserializeOwned>(answer: &[u8]) -> Result<T, Refusal> {
    let body = envelope::open_answer(answer).expect("an answer")?;
    Ok(envelope::decode_body(body).expect("a reply of the expected type"))
}
