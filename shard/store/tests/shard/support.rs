//! A test node without consensus, which applies proposals immediately.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Bound;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use proptest::test_runner::Config as ProptestConfig;
use quorate_conformance::budget;
use quorate_conformance::fake::{FakeReplicator, Script};
use quorate_replicator::{
    Bytes, Commit, Consistency, Decision, Frame, FrameId, FrameRole, LogTime, Pinned, Position,
    ProposeError, ReadError, Reply, ShardKey,
};
use quorate_shard::{Shards, ShardsBuilder};

pub(crate) use crate::harness::{GROUP, Harness, Store, Written};

pub(crate) fn shard(text: &str) -> ShardKey {
    ShardKey::parse(text).expect("tests use good names")
}

/// Returns a config whose number of cases follows the test budget. It is `usual` for `full`.
pub(crate) fn cases(usual: u32) -> ProptestConfig {
    ProptestConfig::with_cases(budget(usual.div_ceil(4), usual, usual * 20))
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
