//! A test node without consensus, which applies proposals immediately.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Bound;
use std::sync::{Arc, Mutex};
use std::time::{Duration, UNIX_EPOCH};

use async_trait::async_trait;
use proptest::test_runner::Config as ProptestConfig;
use quorate_conformance::budget;
use quorate_conformance::fake::{FakeReplicator, Script};
use quorate_replicator::{
    Batch, BatchFrame, Bytes, CheckpointReader, Commit, Consistency, Decision, Frame, FrameId,
    FrameRole, GroupId, LogTime, Outcomes, Pair, Pinned, Position, ProposeError, ReadError, Reply,
    RestoreError, SessionId, ShardKey, StateMachine, Timeline,
};
use quorate_shard::{ShardMachine, Shards, ShardsBuilder};

pub(crate) const GROUP: GroupId = GroupId::new(0);

pub(crate) fn shard(text: &str) -> ShardKey {
    ShardKey::parse(text).expect("tests use good names")
}

/// Returns a config whose number of cases follows the test budget. It is `usual` for `full`.
pub(crate) fn cases(usual: u32) -> ProptestConfig {
    ProptestConfig::with_cases(budget(usual.div_ceil(4), usual, usual * 20))
}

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
        struct Reader(std::collections::btree_map::IntoIter<Bytes, Bytes>);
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

/// A machine with its latest outcomes and its checkpoints.
#[derive(Debug)]
pub(crate) struct Harness {
    pub(crate) machine: ShardMachine,
    pub(crate) shards: Shards,
    pub(crate) store: Store,
    pub(crate) index: u64,
    pub(crate) log_time: LogTime,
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
            index: 0,
            log_time: LogTime::ZERO,
            payload_bytes: 0,
            outcomes: Outcomes::default(),
        }
    }

    /// Applies a batch and returns the replies in order.
    pub(crate) fn apply(&mut self, written: &Written) -> Vec<Bytes> {
        self.log_time = written.log_time;
        self.index += 1;
        self.payload_bytes += written.ops.iter().map(|(_, payload)| payload.len()).sum::<usize>();
        let frames: Vec<_> = written
            .ops
            .iter()
            .zip(0..)
            .map(|((shard, payload), slot)| {
                let id = FrameId { session: SessionId::new([1; 16]), serial: 1 };
                BatchFrame { slot, frame: Frame::new(id, shard.clone(), payload.clone()) }
            })
            .collect();
        let batch = Batch {
            group: GROUP,
            epoch: 0,
            index: self.index,
            log_time: self.log_time,
            frames: &frames,
        };
        self.outcomes.reset(true);
        self.machine.apply(&batch, &mut self.outcomes);
        assert_eq!(self.outcomes.replies().len(), frames.len(), "one answer for each frame");
        self.outcomes.replies().to_vec()
    }

    /// Returns the change fingerprints of the last batch.
    pub(crate) fn changes(&self) -> &[u8] {
        self.outcomes.changes()
    }

    /// Applies one operation at the present log time.
    pub(crate) fn op(&mut self, shard: &ShardKey, payload: Bytes) -> Bytes {
        let written = Written { log_time: self.log_time, ops: vec![(shard.clone(), payload)] };
        self.apply(&written).remove(0)
    }

    /// Lets log time pass with an empty batch.
    pub(crate) fn pass(&mut self, ms: u64) {
        let written = Written { log_time: self.log_time.plus_ms(ms), ops: Vec::new() };
        self.apply(&written);
    }

    /// Continues in a new timeline, as after a restore at `seconds` of calendar time.
    pub(crate) fn fork(&mut self, seconds: u64) {
        let now = UNIX_EPOCH + Duration::from_secs(seconds);
        self.machine.begin_timeline(&Timeline::FIRST.fork(seconds, now));
        self.checkpoint();
    }

    pub(crate) fn checkpoint(&mut self) {
        self.store.merge(self.machine.begin_checkpoint());
    }

    /// Returns a new machine restored from the store.
    pub(crate) fn restored(&self, builder: ShardsBuilder) -> Self {
        let mut harness = Self::new(builder);
        harness
            .machine
            .restore(&mut self.store.reader())
            .expect("a machine can restore its own checkpoint");
        harness.store = self.store.clone();
        (harness.index, harness.log_time) = (self.index, self.log_time);
        harness
    }
}

/// A script that wraps a machine. Like a lagging follower, it applies other nodes' frames only at
/// a linearizable barrier or a proposal.
pub(crate) struct Direct {
    harness: Mutex<Harness>,
    late: Mutex<Vec<Written>>,
    decided: Mutex<BTreeMap<FrameId, Decision>>,
    /// The number of upcoming mutations to decide but answer with a timeout.
    pub(crate) lose_answers: Mutex<usize>,
    pub(crate) barriers: Mutex<Vec<Consistency>>,
}

impl Direct {
    pub(crate) fn new(builder: ShardsBuilder) -> (Arc<FakeReplicator<Self>>, Shards) {
        let harness = Harness::new(builder);
        let shards = harness.shards.clone();
        let direct = Self {
            harness: Mutex::new(harness),
            late: Mutex::default(),
            decided: Mutex::default(),
            lose_answers: Mutex::default(),
            barriers: Mutex::default(),
        };
        (FakeReplicator::new(direct), shards)
    }

    pub(crate) fn harness(&self) -> std::sync::MutexGuard<'_, Harness> {
        self.harness.lock().unwrap()
    }

    /// Queues a frame that another node accepted and this node has not yet applied.
    pub(crate) fn accepted_elsewhere(&self, shard: &ShardKey, payload: Bytes) {
        let ops = vec![(shard.clone(), payload)];
        self.late.lock().unwrap().push(Written { log_time: LogTime::ZERO, ops });
    }

    fn catch_up(&self) {
        let mut harness = self.harness();
        for mut written in self.late.lock().unwrap().drain(..) {
            written.log_time = harness.log_time;
            harness.apply(&written);
        }
    }
}

impl fmt::Debug for Direct {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Direct")
    }
}

#[async_trait]
impl Script for Direct {
    async fn propose(&self, frame: Frame, _: Duration) -> Result<Decision, ProposeError> {
        self.catch_up();
        let mut decided = self.decided.lock().unwrap();
        let decision = decided.entry(frame.id).or_insert_with(|| {
            let mut harness = self.harness();
            let reply = match frame.role() {
                FrameRole::Mutation => harness.op(&frame.shard, frame.payload.clone()),
                FrameRole::OpenSession | FrameRole::CloseSession => Bytes::new(),
            };
            let position = Position { group: GROUP, epoch: 0, index: harness.index, slot: 0 };
            Decision::Accept(Commit { position, reply: Reply::Known(reply), proof: None })
        });
        let mut lose = self.lose_answers.lock().unwrap();
        if frame.role() == FrameRole::Mutation && *lose > 0 {
            *lose -= 1;
            return Ok(Decision::Timeout);
        }
        Ok(decision.clone())
    }

    async fn decision(
        &self,
        _: &ShardKey,
        id: FrameId,
        _: Duration,
    ) -> Result<Decision, ReadError> {
        let decided = self.decided.lock().unwrap();
        Ok(decided.get(&id).cloned().unwrap_or(Decision::Undecided))
    }

    async fn read_barrier(
        &self,
        _: &ShardKey,
        level: Consistency,
        within: Duration,
    ) -> Result<Position, ReadError> {
        self.barriers.lock().unwrap().push(level);
        if within.is_zero() {
            return Err(ReadError::Timeout);
        }
        if level == Consistency::Linearizable {
            self.catch_up();
        }
        let index = self.harness().index;
        Ok(Position { group: GROUP, epoch: 0, index, slot: 0 })
    }

    async fn pinned(&self, _: &ShardKey) -> Result<Arc<dyn Pinned>, ReadError> {
        let mut harness = self.harness();
        harness.checkpoint();
        let position = Position { group: GROUP, epoch: 0, index: harness.index, slot: 0 };
        Ok(Arc::new(PinnedStore { position, store: harness.store.clone() }))
    }
}

/// An immutable copy of a store.
#[derive(Debug)]
pub(crate) struct PinnedStore {
    pub(crate) position: Position,
    pub(crate) store: Store,
}

impl Pinned for PinnedStore {
    fn position(&self) -> Position {
        self.position
    }

    fn read(
        &self,
        from: Bound<&[u8]>,
        pairs_max: usize,
        bytes_max: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, ReadError> {
        let mut pairs = Vec::new();
        let mut bytes = 0;
        for (key, value) in self.store.0.range::<[u8], _>((from, Bound::Unbounded)) {
            if pairs.len() == pairs_max || bytes >= bytes_max {
                break;
            }
            bytes += key.len() + value.len();
            pairs.push((key.clone(), value.clone()));
        }
        Ok(pairs)
    }
}
