//! A machine with locks, and a replicator without consensus that runs it in virtual time.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use async_trait::async_trait;
use proptest::test_runner::Config as ProptestConfig;
use quorate_conformance::budget;
use quorate_conformance::fake::{FakeReplicator, Script};
use quorate_replicator::{
    Backend, Bytes, Commit, Decision, Durability, Frame, FrameId, FrameRole, GroupStatus, Health,
    NodeId, Position, ProposeError, Reply, Resource, Role, Session, ShardKey, Status,
};
use quorate_services::lock::protocol::{self, Acquired};
use quorate_services::lock::{LockExtension, LockStatistics, Locks};
use quorate_shard::{Kv, ShardView, Shards, ShardsBuilder, envelope};
use tokio::time::{Instant, sleep};

use crate::harness::GROUP;
pub(crate) use crate::harness::Harness;

pub(crate) fn shard() -> ShardKey {
    ShardKey::parse("acme/jobs").expect("a good name")
}

pub(crate) fn builder() -> ShardsBuilder {
    Shards::builder().extension(LockExtension)
}

/// Returns a config whose number of cases follows the test budget. It is `usual` for `full`.
pub(crate) fn cases(usual: u32) -> ProptestConfig {
    ProptestConfig::with_cases(budget(usual.div_ceil(4), usual, usual * 20))
}

/// Returns a machine with locks, under protocol version 3.
pub(crate) fn harness() -> Harness {
    harness_of(builder())
}

pub(crate) fn harness_of(builder: ShardsBuilder) -> Harness {
    let mut harness = Harness::new(builder);
    (harness.shard, harness.protocol) = (shard(), 3);
    harness
}

impl Harness {
    /// Requests lock `a` with priority 0.
    pub(crate) fn acquire(&mut self, holder: &str, ttl_ms: u64, wait_ms: u64) -> Acquired {
        self.call(protocol::ACQUIRE, &("a", holder, ttl_ms, wait_ms, 0, "")).unwrap()
    }

    pub(crate) fn grant_lease(&mut self, ttl_ms: u64) -> u64 {
        self.call(protocol::GRANT_LEASE, &(ttl_ms, "")).unwrap()
    }

    /// Requests a lock in a lease, and waits for it.
    pub(crate) fn acquire_in(&mut self, lease: u64, name: &str, holder: &str) -> Option<Acquired> {
        self.call(protocol::ACQUIRE_IN_LEASE, &(name, holder, lease, true, 0, "")).unwrap()
    }

    /// Lowers the limit of the state to its present size.
    pub(crate) fn fill(&mut self) {
        const SET_STATE_LIMIT: u16 = 101;
        let bytes = self.shards.read(&shard(), |view| view.state_bytes()).unwrap().unwrap();
        let answer = self.batch(0, vec![envelope::encode_op(SET_STATE_LIMIT, &(bytes,))]).remove(0);
        envelope::open_answer(&answer).unwrap().unwrap();
    }

    pub(crate) fn statistics(&self) -> LockStatistics {
        self.ask(protocol::STATISTICS, &()).unwrap()
    }

    /// Returns the holder and token of lock `a`.
    pub(crate) fn holder(&self) -> Option<(String, u64)> {
        self.ask(protocol::HOLDER, &"a").unwrap()
    }

    /// Returns the number of rows of holders, waiters, leases, their claims, and intents.
    pub(crate) fn rows(&self) -> usize {
        let count = |view: ShardView<'_>| [20, 21, 27, 28, 29].map(|it| view.len(it)).iter().sum();
        self.shards.read(&shard(), count).unwrap().unwrap_or_default()
    }

    /// Restarts in a new timeline, as after a restore at `seconds` of calendar time.
    pub(crate) fn restore_locks(&mut self, seconds: u64) {
        self.fork(seconds);
        self.restart(builder());
    }
}

/// How a link treats proposals.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Delivery {
    /// The proposal is dropped, unless the test [delivers it late](Link::deliver_lost).
    Lost,
    /// This many proposals are answered, and the later ones are [lost](Self::Lost).
    LostAfter(u32),
    /// The proposal is applied immediately, and its reply is delayed by this duration.
    Answered(Duration),
    /// The proposal fails with a transient error.
    Refused,
    /// The proposal fails because the cluster has forgotten its session.
    SessionEnded,
}

/// One client's link to the shared machine.
#[derive(Debug)]
pub(crate) struct Link {
    harness: Arc<Mutex<Harness>>,
    delivery: Mutex<Delivery>,
    pub(crate) proposed: AtomicU64,
    /// The decision of each frame, for deduplication.
    answered: Mutex<BTreeMap<FrameId, Decision>>,
    lost: Mutex<Vec<Frame>>,
}

impl Link {
    pub(crate) fn harness(&self) -> MutexGuard<'_, Harness> {
        self.harness.lock().unwrap()
    }

    pub(crate) fn set(&self, delivery: Delivery) {
        *self.delivery.lock().unwrap() = delivery;
    }

    pub(crate) fn deliver_lost(&self) {
        for frame in self.lost.lock().unwrap().drain(..) {
            let _ = self.apply_once(frame);
        }
    }

    fn apply_once(&self, frame: Frame) -> Decision {
        let mut answered = self.answered.lock().unwrap();
        answered.entry(frame.id).or_insert_with(|| self.apply(frame.payload)).clone()
    }

    fn apply(&self, payload: Bytes) -> Decision {
        let reply = self.harness().batch(0, vec![payload]).remove(0);
        let position = Position { group: GROUP, epoch: 0, index: 1, slot: 0 };
        Decision::Accept(Commit { position, reply: Reply::Known(reply), proof: None })
    }
}

/// Returns clients of one machine whose log time follows the runtime's clock, which must be paused.
pub(crate) fn clients<const COUNT: usize>() -> [(Locks, Arc<FakeReplicator<Link>>); COUNT] {
    let harness = Arc::new(Mutex::new(harness()));
    harness.lock().unwrap().protocol = 5;
    let (weak, began) = (Arc::downgrade(&harness), Instant::now());
    tokio::spawn(async move {
        while let Some(harness) = weak.upgrade() {
            {
                let mut harness = harness.lock().unwrap();
                let ms = began.elapsed().as_millis() as u64;
                let since = ms - harness.log_time.as_ms();
                harness.pass(since);
            }
            drop(harness);
            sleep(Duration::from_millis(1)).await;
        }
    });
    [(); COUNT].map(|()| {
        let (delivery, proposed) =
            (Mutex::new(Delivery::Answered(Duration::ZERO)), AtomicU64::new(0));
        let (harness, answered) = (Arc::clone(&harness), Mutex::default());
        let lost = Mutex::default();
        let link = FakeReplicator::new(Link { harness, delivery, proposed, answered, lost });
        let session = Session::new(Arc::clone(&link) as Arc<dyn Backend>).unwrap();
        let shards = link.harness().shards.clone();
        (Locks::new(Kv::new(Arc::new(session), &shards)).unwrap(), link)
    })
}

#[async_trait]
impl Script for Link {
    fn status(&self) -> Status {
        let mut group = GroupStatus::new(GROUP, Role::Leader);
        group.protocol = Some(self.harness().protocol);
        let mut status = Status::new(NodeId::new(1), "fake", Durability::Memory, Health::Ready);
        status.groups.push(group);
        status
    }

    async fn propose(&self, frame: Frame, within: Duration) -> Result<Decision, ProposeError> {
        self.proposed.fetch_add(1, Ordering::Relaxed);
        if frame.role() != FrameRole::Mutation {
            return Ok(self.apply(Bytes::new()));
        }
        // Simulate latency.
        sleep(Duration::from_millis(1)).await;
        let delivery = *self.delivery.lock().unwrap();
        match delivery {
            Delivery::Lost | Delivery::LostAfter(0) => self.lost.lock().unwrap().push(frame),
            Delivery::LostAfter(count) => {
                self.set(Delivery::LostAfter(count - 1));
                return Ok(self.apply_once(frame));
            }
            Delivery::Refused => {
                return Err(ProposeError::Overloaded { resource: Resource::Frames, limit: 1 });
            }
            Delivery::SessionEnded => return Err(ProposeError::SessionEnded),
            Delivery::Answered(after) => {
                let decision = self.apply_once(frame);
                if after < within {
                    sleep(after).await;
                    return Ok(decision);
                }
            }
        }
        sleep(within).await;
        Ok(Decision::Timeout)
    }
}
