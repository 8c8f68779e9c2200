//! A machine with the event store, driven by hand.

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use bytes::Bytes;
use proptest::test_runner::Config as ProptestConfig;
use quorate_conformance::budget;
use quorate_events::protocol::{Follow, GroupSync, SyncStep};
use quorate_events::{Appended, Event, Events, Feed, Filter, Place};
use quorate_replicator::{
    Batch, BatchFrame, CheckpointReader, Frame, FrameId, GroupId, LogTime, Outcomes, Pair,
    RestoreError, SessionId, ShardKey, StateMachine, Timeline,
};
use quorate_shard::{Limits, Refusal, ShardMachine, Shards, envelope};
use serde::Serialize;
use serde::de::DeserializeOwned;

// Logs store these numbers, so the tests repeat them to detect any change.
pub(crate) const APPEND: u16 = 220;
pub(crate) const SAVE: u16 = 221;
pub(crate) const TRIM: u16 = 222;
pub(crate) const APPEND_TIMED: u16 = 223;
pub(crate) const SAVE_AS_OF: u16 = 224;
pub(crate) const CLOSE: u16 = 225;
pub(crate) const LEASE: u16 = 226;
pub(crate) const DELETE: u16 = 227;
pub(crate) const SYNC_GROUP: u16 = 228;
pub(crate) const REMOVE_GROUP: u16 = 229;
pub(crate) const LOAD: u16 = 230;
pub(crate) const BY_PREFIX: u16 = 231;
pub(crate) const BY_STATUS: u16 = 232;
pub(crate) const BY_LABEL: u16 = 233;
pub(crate) const LABEL_VALUES: u16 = 234;
pub(crate) const FEED: u16 = 235;
pub(crate) const FULL: u16 = 236;
pub(crate) const FOLLOW: u16 = 237;
pub(crate) const ARCHIVE_QUEUE: u16 = 238;
pub(crate) const GROUPS: u16 = 239;

/// Returns a config whose number of cases follows the test budget. It is `usual` for `full`.
pub(crate) fn cases(usual: u32) -> ProptestConfig {
    ProptestConfig::with_cases(budget(usual.div_ceil(4), usual, usual * 20))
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
    pub(crate) protocol: u8,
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
            protocol: u8::MAX,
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
        outcomes.set_protocol(self.protocol);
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

    /// Appends `count` empty events without a time.
    pub(crate) fn append(&mut self, stream: &str, count: usize) -> Result<Appended, Refusal> {
        self.op(APPEND, &(stream, None::<u64>, vec![Bytes::new(); count], "open", [("l", "x")]))
    }

    pub(crate) fn follow(&self, after: Place, filter: Filter) -> Feed {
        let request = Follow { after, max: 1000, filter, partitions: u32::MAX, since: 0 };
        self.ask::<(Feed, u64)>(FOLLOW, &request).unwrap().0
    }

    /// Lets log time pass with an empty batch.
    pub(crate) fn pass(&mut self, ms: u64) {
        self.log_time = self.log_time.plus_ms(ms);
        self.apply_batch([]);
    }

    /// Replaces the machine with one restored from a new checkpoint.
    pub(crate) fn reopen(&mut self) {
        self.checkpoint();
        self.restart();
    }

    pub(crate) fn revision(&self) -> u64 {
        self.shards.read(&self.shard, |view| view.revision()).unwrap().unwrap_or(0)
    }

    /// Continues in a new timeline, as after a restore at `seconds` of calendar time.
    pub(crate) fn fork(&mut self, seconds: u64) {
        let now = UNIX_EPOCH + Duration::from_secs(seconds);
        self.machine.begin_timeline(&Timeline::FIRST.fork(seconds, now));
        self.checkpoint();
        self.restart();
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

/// Returns the request with which `member` joins group `g` for a second.
pub(crate) fn join(member: u64) -> GroupSync {
    let step = SyncStep::Join { filter: Filter::default(), after: Some(Place::default()) };
    GroupSync { group: "g".into(), member, lease_ms: 1000, created: 0, handled: Vec::new(), step }
}

pub(crate) fn code<T: std::fmt::Debug>(answer: Result<T, Refusal>) -> u16 {
    match answer {
        Err(Refusal::Other { code, .. }) => code,
        other => panic!("{other:?}"),
    }
}
