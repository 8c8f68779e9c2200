//! A command whose outcome is unknown meets a node that refuses it for now.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use async_trait::async_trait;
use quorate::database::{Handle, Machine};
use quorate::error::{ProposeError, ReadError};
use quorate::frame::FrameRole;
use quorate::kv::ReadOptions;
use quorate::plugin::Backend;
use quorate::state::{Context, Replicated, State};
use quorate::{
    Bytes, Config, Decision, ErrorKind, Frame, Kv, Node, NodeBuilder, Session, ShardKey,
};
use quorate_conformance::database::{Redb, RedbCommand};
use quorate_conformance::fake::{FakeReplicator, Script};
use quorate_replicator::support::own_disk::Answer;
use quorate_services::state::{Link, Queries};
use serde::{Deserialize, Serialize};

use super::{MINUTE, shard};

#[derive(Debug, Default, Serialize, Deserialize)]
struct Counter(u64);

impl Replicated for Counter {
    const NAME: &str = "counter";
    type Command = u64;
    type Reply = u64;

    fn apply(&mut self, step: u64, _: &Context) -> u64 {
        self.0 += step;
        self.0
    }
}

#[derive(Clone, Copy, Debug)]
enum Mishap {
    RequestLost,
    AnswerLost,
    /// A node that lags has not applied the activation of the type.
    Lagging,
}

/// A replicator that injects the next `Mishap` into each proposal of a command.
#[derive(Debug)]
struct Route(Arc<dyn Backend>, Mutex<VecDeque<Mishap>>);

#[async_trait]
impl Script for Route {
    fn inner(&self) -> Option<&dyn Backend> {
        Some(&*self.0)
    }

    async fn propose(&self, frame: Frame, within: Duration) -> Result<Decision, ProposeError> {
        let is_command = frame.role() == FrameRole::Mutation;
        let refuse = |reason: &str| Err(ProposeError::Invalid { reason: reason.into() });
        let mishap = is_command.then(|| self.1.lock().unwrap().pop_front()).flatten();
        match mishap {
            None => self.0.propose(frame, within).await,
            Some(Mishap::RequestLost) => Ok(Decision::Timeout),
            Some(Mishap::AnswerLost) => {
                self.0.propose(frame, within).await.and(Ok(Decision::Timeout))
            }
            Some(Mishap::Lagging) => refuse("not active yet: not all members have announced it"),
        }
    }
}

/// The faults to inject into a command.
const CASES: [&[Mishap]; 3] = [
    &[Mishap::RequestLost],
    &[Mishap::RequestLost, Mishap::Lagging, Mishap::AnswerLost],
    &[Mishap::AnswerLost, Mishap::Lagging],
];

/// Returns a client like `kv` whose commands meet the mishaps.
fn routed(kv: &Kv, mishaps: &[Mishap]) -> Kv {
    let route = Route(Arc::clone(kv.session().backend()), Mutex::new(mishaps.to_vec().into()));
    let session = Session::new(FakeReplicator::new(route)).unwrap();
    Kv::with_reads(Arc::new(session), Arc::clone(kv.reads()))
}

/// Returns a node whose counter is 1, and a handle that meets the mishaps.
async fn counter(mishaps: &[Mishap]) -> (Node, State<Counter>) {
    let node = NodeBuilder::new(Config::in_memory()).register::<Counter>().open().await.unwrap();
    node.state::<Counter>(&shard()).within(MINUTE).propose(1).await.unwrap();
    let counter = State::new(routed(node.kv(), mishaps), &shard()).within(MINUTE);
    (node, counter)
}

#[tokio::test]
async fn command_is_applied_once_whichever_attempt_arrives() {
    for mishaps in CASES {
        let (_node, counter) = counter(mishaps).await;
        assert_eq!(counter.propose(10).await.unwrap(), 11, "{mishaps:?}");
        assert_eq!(counter.propose(0).await.unwrap(), 11, "{mishaps:?}");
    }
}

#[derive(Debug)]
struct NoQueries;

#[async_trait]
impl Queries for NoQueries {
    async fn ask(&self, _: &ShardKey, _: Bytes, _: ReadOptions) -> Result<Answer, ReadError> {
        Err(ReadError::Closed)
    }
}

#[tokio::test]
async fn command_of_a_database_is_applied_once_too() {
    // The reply counts the commands that have been applied.
    let append = || RedbCommand::Append("key".into(), "x".into());
    for mishaps in CASES {
        let node = Node::open_with(Config::in_memory(), Machine::new(Redb::open)).await.unwrap();
        let direct = node.database::<Redb>(&shard()).within(MINUTE);
        direct.propose(append()).await.unwrap();
        let link =
            Link { kv: routed(node.guards().unwrap(), mishaps), queries: Arc::new(NoQueries) };
        let handle = Handle::<Redb>::new(Some(Arc::new(link)), &shard()).within(MINUTE);
        assert_eq!(handle.propose(append()).await.unwrap(), 2, "{mishaps:?}");
        assert_eq!(direct.propose(append()).await.unwrap(), 3, "{mishaps:?}");
    }
}

#[tokio::test]
async fn resumed_command_is_applied_once_too() {
    let (_node, counter) = counter(&[Mishap::RequestLost]).await;
    let unknown = counter.within(Duration::ZERO).propose(10).await.unwrap_err();
    assert_eq!(unknown.kind(), ErrorKind::OutcomeUnknown, "{unknown}");
    assert_eq!(counter.resume(unknown).await.unwrap(), 11);
}
