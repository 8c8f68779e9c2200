//! Calls and subscriptions that span several groups of one node.

use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, mpsc};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::StreamExt as _;
use quorate_conformance::until;
use quorate_driver_api::{Engine, EngineDriver, Opening, Output};
use quorate_driver_local::{Local, LocalConfig};
use quorate_host::{HostConfig, Hosted};
use quorate_replicator::{
    Accepted, Backend, Batch, Bytes, Capabilities, CheckpointPairs, CheckpointReader, Cursor,
    Decision, Driver, Frame, FrameId, GroupId, Handler, HandlerError, Outcomes, Position,
    ProposeError, Resource, RestoreError, Scope, SessionId, ShardKey, StateMachine, SubscribeError,
};
use tokio::sync::Notify;

use crate::counter::Counter;
use crate::single::{Storage, open_single};
use crate::stallable::Stallable;

/// Longer than any test runs.
const LONG: Duration = Duration::from_secs(600);

const SESSION: SessionId = SessionId::new([1; 16]);

/// Opens a node in memory with two groups and a limit of two subscriptions.
async fn open<D: EngineDriver<Config = LocalConfig>>(driver: D) -> Arc<dyn Backend>
where
    Hosted<D>: Driver<Config = LocalConfig>,
{
    let mut config = HostConfig::default();
    (config.groups, config.subscriptions_max) = (2, 2);
    open_single(driver, Storage::Memory, config, Counter::default()).await
}

/// A shard of each group.
fn shards(org: &str) -> [ShardKey; 2] {
    [0, 1].map(|group| {
        let mut names = (0..).map(|name: u32| ShardKey::new(org, &name.to_string()).unwrap());
        names.find(|shard| GroupId::of(shard, 2).number() == group).unwrap()
    })
}

fn frame(shard: &ShardKey, serial: u64) -> Frame {
    Frame::new(FrameId { session: SESSION, serial }, shard.clone(), vec![1])
}

#[tokio::test]
async fn whole_call_is_refused_if_one_group_is_overloaded() {
    let node = open(Local).await;
    let shards = shards("org");
    for shard in &shards {
        let opened = node.propose(Frame::open_session(SESSION, shard.clone()), LONG).await;
        assert!(matches!(opened, Ok(Decision::Accept(_))), "{opened:?}");
    }
    let limit = 1024;
    let unsettled = (1..=limit).map(|serial| frame(&shards[1], serial)).collect();
    node.propose_many(unsettled, LONG).await.unwrap();
    let list = shards.iter().map(|shard| frame(shard, limit + 1)).collect();
    let refused = node.propose_many(list, LONG).await;
    assert_eq!(refused, Err(ProposeError::Overloaded { resource: Resource::Unsettled, limit }));
    let id = FrameId { session: SESSION, serial: limit + 1 };
    assert_eq!(node.decision(&shards[0], id, LONG).await, Ok(Decision::Undecided));
    node.close().await.unwrap();
}

/// A counter whose second group waits for a message before each batch with frames.
#[derive(Debug)]
struct SlowSecondGroup(Counter, Option<Mutex<mpsc::Receiver<()>>>);

impl StateMachine for SlowSecondGroup {
    fn apply(&mut self, batch: &Batch<'_>, outcomes: &mut Outcomes) {
        if let Some(gate) = self.1.as_ref().filter(|_| !batch.frames.is_empty()) {
            let _ = gate.lock().unwrap().recv();
        }
        self.0.apply(batch, outcomes);
    }

    fn begin_checkpoint(&mut self) -> CheckpointPairs {
        self.0.begin_checkpoint()
    }

    fn restore(&mut self, reader: &mut dyn CheckpointReader) -> Result<(), RestoreError> {
        self.0.restore(reader)
    }

    fn sibling(&mut self, _: GroupId) -> Option<Box<dyn StateMachine>> {
        Some(Box::new(Self(Counter::default(), self.1.take())))
    }
}

/// A client's lane proposes such lists, which may hold the renewal of a lock.
#[tokio::test]
async fn independent_frame_does_not_wait_for_a_slow_group() {
    let ((pass, gate), mut config) = (mpsc::channel(), HostConfig::default());
    config.groups = 2;
    let machine = SlowSecondGroup(Counter::default(), Some(Mutex::new(gate)));
    let node = open_single(Local, Storage::Memory, config, machine).await;
    let [fast, slow] = shards("org");
    for shard in [&fast, &slow] {
        let _ = node.propose(Frame::open_session(SESSION, shard.clone()), LONG).await.unwrap();
    }
    let mut results = node.propose_each(vec![frame(&slow, 1), frame(&fast, 2)], LONG);
    assert!(matches!(results.next().await.unwrap()[..], [(1, Ok(Decision::Accept(_)))]));
    let late = node.propose_each(vec![frame(&slow, 3); 2], Duration::from_millis(10));
    assert_eq!(late.concat().await, [0, 1].map(|index| (index, Ok(Decision::Timeout))));
    drop(pass);
    assert!(matches!(results.concat().await[..], [(0, Ok(Decision::Accept(_)))]));
    node.close().await.unwrap();
}

/// A subscriber that handles nothing.
#[derive(Debug)]
struct Stalled(Notify);

#[async_trait]
impl Handler for Stalled {
    async fn handle_with_cursor(
        &self,
        batch: &[Accepted],
        _: Option<&[Bytes]>,
        _: &Cursor,
    ) -> Result<(), HandlerError> {
        if batch.is_empty() {
            return Ok(());
        }
        self.0.notify_one();
        std::future::pending().await
    }
}

/// Batches that are out of scope must not be queued, or any client could exhaust the node's memory.
#[tokio::test]
async fn subscriber_stalled_in_one_group_advances_in_another() {
    let node = open(Local).await;
    let [first, _] = shards("org");
    let [_, second] = shards("another");
    let handler = Arc::new(Stalled(Notify::new()));
    let scope = Scope::Org(first.org().into());
    let stalled = Arc::<Stalled>::clone(&handler);
    let subscription = node.subscribe(scope, Cursor::beginning(), stalled).await.unwrap();
    for (shard, serial) in [(&first, 1), (&second, 2)] {
        let _ = node.propose(Frame::open_session(SESSION, shard.clone()), LONG).await.unwrap();
        let accepted = node.propose(frame(shard, serial), LONG).await;
        assert!(matches!(accepted, Ok(Decision::Accept(_))), "{accepted:?}");
    }
    handler.0.notified().await;
    let applied = node.status().groups[1].applied;
    let reached = || subscription.cursor().position(GroupId::new(1)).map(|reached| reached.index);
    until("the end of the second group", LONG, reached, |it| *it == Some(applied)).await;
    node.close().await.unwrap();
}

/// The local driver, whose first group decides nothing.
#[derive(Clone, Debug)]
struct FirstStalls;

impl EngineDriver for FirstStalls {
    const NAME: &'static str = Stallable::NAME;
    const CAPABILITIES: Capabilities = Stallable::CAPABILITIES;
    type Config = LocalConfig;

    fn open(
        &self,
        config: &LocalConfig,
        opening: Opening,
        out: &mut Output,
    ) -> Result<Box<dyn Engine>, String> {
        let stalls = AtomicBool::new(opening.group == GroupId::new(0));
        Stallable(Arc::new(stalls)).open(config, opening, out)
    }
}

#[tokio::test]
async fn partly_decided_call_is_not_refused() {
    let node = open(FirstStalls).await;
    let list = shards("org").map(|shard| Frame::open_session(SESSION, shard));
    let proposer = Arc::clone(&node);
    let answer = tokio::spawn(async move { proposer.propose_many(list.into(), LONG).await });
    let sessions = || node.status().groups[1].sessions;
    until("the part of the second group", LONG, sessions, |sessions| *sessions == 1).await;
    node.close().await.unwrap();
    let decisions = answer.await.unwrap().unwrap();
    assert!(matches!(decisions[..], [Decision::Timeout, Decision::Accept(_)]), "{decisions:?}");
}

/// The subscription has already started in the first group when the second refuses it.
#[tokio::test]
async fn a_subscription_that_one_group_refuses_leaves_nothing_behind() {
    let node = open(Local).await;
    let ahead = Position { epoch: 1, index: 1000, ..Position::origin(GroupId::new(1)) };
    for _ in 0..5 {
        let handler = Arc::new(Stalled(Notify::new()));
        let refused = node.subscribe(Scope::All, Cursor::after([ahead]), handler).await;
        assert!(matches!(refused, Err(SubscribeError::Ahead { .. })), "{refused:?}");
    }
    node.close().await.unwrap();
}
