//! A machine with the event store, driven by hand.

use std::collections::BTreeMap;

use bytes::Bytes;
use proptest::test_runner::Config as ProptestConfig;
use quorate_conformance::budget;
use quorate_events::{Event, Events};
use quorate_replicator::{
    Batch, BatchFrame, CheckpointReader, Frame, FrameId, GroupId, LogTime, Outcomes, Pair,
    RestoreError, SessionId, ShardKey, StateMachine,
};
use quorate_shard::{Limits, Refusal, ShardMachine, Shards, envelope};
use serde::Serialize;
use serde::de::DeserializeOwned;

// Logs store these numbers, so the tests repeat them to detect any change.
pub(crate) const APPEND: u16 = 220;
pub(crate) const SAVE: u16 = 221;
pub(crate) const TRIM: u16 = 222;
pub(crate) const LOAD: u16 = 230;
pub(crate) const BY_PREFIX: u16 = 231;
pub(crate) const BY_STATUS: u16 = 232;
pub(crate) const BY_LABEL: u16 = 233;
pub(crate) const LABEL_VALUES: u16 = 234;
pub(crate) const FEED: u16 = 235;

/// Returns a config with `usual` cases, or twenty times as many with `QUORATE_TEST_BUDGET=long`.
pub(crate) fn cases(usual: u32) -> ProptestConfig {
    ProptestConfig::with_cases(budget(usual, usual, usual * 20))
}

/// Number, revision and data.
pub(crate) type Plain = (u64, u64, Bytes);

pub(crate) fn plain(events: &[Event]) -> Vec<Plain> {
    events.iter().map(|event| (event.number, event.revision, event.data.clone())).collect()
}

/// The reply to a trim: the number of events removed, and whether more can be trimmed.
pub(crate) type Trimmed = (u64, bool);

/// The pairs of all checkpoints so far, merged.
pub(crate) type Store = BTreeMap<Bytes, Bytes>;

/// One namespace of a machine, and its checkpoints.
#[derive(Debug)]
pub(crate) struct Harness {
    machine: ShardMachine,
    pub(crate) shards: Shards,
    pub(crate) shard: ShardKey,
    pub(crate) store: Store,
    /// Payloads applied since the last checkpoint.
    since: Vec<(LogTime, Bytes)>,
    pub(crate) log_time: LogTime,
    limits: Limits,
}

impl Harness {
    pub(crate) fn new(limits: Limits) -> Self {
        let (machine, shards) = Shards::builder().extension(Events).limits(limits).build();
        Self {
            machine,
            shards,
            shard: ShardKey::new("acme", "orders").unwrap(),
            store: Store::new(),
            since: Vec::new(),
            log_time: LogTime::from_ms(1),
            limits,
        }
    }

    /// Applies a payload and returns the machine's reply.
    pub(crate) fn apply(&mut self, payload: Bytes) -> Bytes {
        self.since.push((self.log_time, payload.clone()));
        self.apply_batch([payload]).remove(0)
    }

    /// Applies payloads in one batch, without recording them for replay.
    pub(crate) fn apply_batch(&mut self, payloads: impl IntoIterator<Item = Bytes>) -> Vec<Bytes> {
        let id = FrameId { session: SessionId::new([1; 16]), serial: 1 };
        let frame = |payload| Frame::new(id, self.shard.clone(), payload);
        let frames =
            (0..).zip(payloads).map(|(slot, payload)| BatchFrame { slot, frame: frame(payload) });
        let frames: Vec<_> = frames.collect();
        let (group, log_time) = (GroupId::new(0), self.log_time);
        let batch = Batch { group, epoch: 0, index: 1, log_time, frames: &frames };
        let mut outcomes = Outcomes::default();
        self.machine.apply(&batch, &mut outcomes);
        outcomes.replies().to_vec()
    }

    pub(crate) fn op<T: DeserializeOwned>(
        &mut self,
        kind: u16,
        body: &impl Serialize,
    ) -> Result<T, Refusal> {
        read(&self.apply(envelope::encode_op(kind, body)))
    }

    pub(crate) fn ask<T: DeserializeOwned>(
        &self,
        kind: u16,
        body: &impl Serialize,
    ) -> Result<T, Refusal> {
        read(&self.shards.query(&self.shard, &envelope::encode_op(kind, body)).unwrap())
    }

    pub(crate) fn revision(&self) -> u64 {
        self.shards.read(&self.shard, |view| view.revision()).unwrap().unwrap_or(0)
    }

    pub(crate) fn checkpoint(&mut self) {
        for Pair { key, value } in self.machine.begin_checkpoint() {
            match value {
                Some(value) => drop(self.store.insert(key, value)),
                None => drop(self.store.remove(&key)),
            }
        }
        self.since.clear();
    }

    /// Replaces the machine with one restored from the store.
    pub(crate) fn restore(&mut self) -> Result<(), RestoreError> {
        struct Reader(std::collections::btree_map::IntoIter<Bytes, Bytes>);
        impl CheckpointReader for Reader {
            fn next(&mut self) -> Result<Option<(Bytes, Bytes)>, RestoreError> {
                Ok(self.0.next())
            }
        }
        let new = Self::new(self.limits);
        (self.machine, self.shards) = (new.machine, new.shards);
        if !self.store.is_empty() {
            self.machine.restore(&mut Reader(self.store.clone().into_iter()))?;
        }
        Ok(())
    }

    /// Restores the last checkpoint and replays the later payloads.
    pub(crate) fn restart(&mut self) {
        self.restore().expect("a machine can restore its own checkpoint");
        for (log_time, payload) in std::mem::take(&mut self.since) {
            self.log_time = log_time;
            self.apply(payload);
        }
    }
}

pub(crate) fn read<T: DeserializeOwned>(answer: &[u8]) -> Result<T, Refusal> {
    let body = envelope::open_answer(answer).expect("an answer")?;
    Ok(envelope::decode_body(body).expect("a reply of the expected type"))
}
