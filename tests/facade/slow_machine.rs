//! Calls and `close` while the state machine blocks.

use std::cell::RefCell;
use std::sync::mpsc::{Receiver, channel};
use std::time::Duration;

use quorate::error::{AdminError, ReadError};
use quorate::frame::SessionId;
use quorate::{
    Batch, CheckpointPairs, CheckpointReader, Config, Consistency, Decision, Frame, FrameId,
    GroupId, Health, Node, Outcomes, Pair, RestoreError, ShardKey, StateMachine,
};
use quorate_conformance::until;
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};
use tokio::time::timeout;

const LONG: Duration = Duration::from_secs(60);
const SHORT: Duration = Duration::from_millis(10);

/// Counts frames, and reports when it begins its slow work.
#[derive(Debug, Default)]
struct Slow {
    count: u8,
    /// `apply` blocks until the sender is dropped.
    gate: RefCell<Option<Receiver<()>>>,
    /// `validate` blocks instead, and with it the engine thread.
    blocks_in_validate: bool,
    has_endless_checkpoints: bool,
    begun: Option<UnboundedSender<()>>,
}

impl Slow {
    fn block(&self) {
        if let Some(gate) = self.gate.take() {
            self.begun.as_ref().unwrap().send(()).unwrap();
            gate.recv().unwrap_err();
        }
    }
}

impl StateMachine for Slow {
    fn validate(&self, _: &Frame) -> Result<(), String> {
        self.blocks_in_validate.then(|| self.block());
        Ok(())
    }

    fn apply(&mut self, batch: &Batch<'_>, outcomes: &mut Outcomes) {
        for _ in batch.frames {
            self.block();
            self.count += 1;
            outcomes.answer(vec![self.count]);
        }
    }

    fn begin_checkpoint(&mut self) -> CheckpointPairs {
        if !self.has_endless_checkpoints {
            return Box::new([Pair::put("count", vec![self.count])].into_iter());
        }
        self.begun.take().unwrap().send(()).unwrap();
        Box::new(std::iter::repeat_with(|| {
            std::thread::sleep(SHORT);
            Pair::put("count", vec![99])
        }))
    }

    fn restore(&mut self, reader: &mut dyn CheckpointReader) -> Result<(), RestoreError> {
        while let Some((_, count)) = reader.next()? {
            self.count = count[0];
        }
        Ok(())
    }

    fn sibling(&mut self, _: GroupId) -> Option<Box<dyn StateMachine>> {
        Some(Box::new(Self::default()))
    }
}

fn shard() -> ShardKey {
    ShardKey::new("acme", "jobs").unwrap()
}

#[tokio::test]
async fn calls_time_out_and_health_waits_while_apply_blocks() {
    assert_calls_time_out(false).await;
}

#[tokio::test]
async fn calls_time_out_and_health_waits_while_the_engine_thread_blocks() {
    assert_calls_time_out(true).await;
}

async fn assert_calls_time_out(blocks_in_validate: bool) {
    let ((opens, gate), (begun, mut begins)) = (channel(), unbounded_channel());
    let gate = Some(gate).into();
    let machine = Slow { gate, blocks_in_validate, begun: Some(begun), ..Slow::default() };
    let node = Node::open_with(Config::in_memory(), machine).await.unwrap();
    let (session, replicator, shard) = (node.session().unwrap(), node.backend(), shard());
    let blocked = async {
        begins.recv().await.unwrap();
        assert!(session.propose(&shard, "", SHORT).await.unwrap_err().may_commit());
        let id = FrameId { session: SessionId::new([1; 16]), serial: 1 };
        let many = replicator.propose_many(vec![Frame::new(id, shard.clone(), ""); 2], SHORT);
        assert_eq!(many.await, Ok(vec![Decision::Timeout; 2]));
        let barrier = replicator.read_barrier(&shard, Consistency::Linearizable, SHORT);
        assert_eq!(barrier.await, Err(ReadError::Timeout));
        assert_eq!(replicator.decision(&shard, id, SHORT).await, Err(ReadError::Timeout));
        match replicator.admin().campaign(GroupId::new(0), SHORT).await {
            Err(AdminError::Unfinished { .. }) if blocks_in_validate => {}
            Err(AdminError::Unsupported { .. }) if !blocks_in_validate => {}
            other => panic!("{other:?}"),
        }
        let health = || node.status().health.to_string();
        until("the node is blocked", LONG, health, |it| it.contains("state machine blocks")).await;
        drop(opens);
    };
    let (first, blocked) =
        tokio::join!(session.propose(&shard, "", 2 * LONG), timeout(LONG, blocked));
    blocked.unwrap();
    first.expect("a call that has time left is not ended");
    until("the node is ready", LONG, || node.status().health, |it| *it == Health::Ready).await;
    node.close().await.unwrap();
}

#[cfg(all(feature = "raft", feature = "testing"))]
#[tokio::test]
async fn leader_keeps_leading_and_other_groups_go_on_while_apply_blocks() {
    use quorate::plugin::BackendExt as _;
    use quorate::testing::MemoryHub;
    use quorate::{NodeBuilder, NodeId};

    let (hub, (begun, mut begins)) = (MemoryHub::new(1), unbounded_channel());
    let mut opens = Vec::new();
    let opening = [1, 2, 3].map(|id| {
        let (mut config, (open, gate)) = (Config::in_memory(), channel());
        (config.node.id, config.node.founders, config.shard.groups) = (id, vec![1, 2, 3], 2);
        (config.node.open_within, config.driver.kind) = (LONG, "raft".into());
        opens.push(open);
        let machine =
            Slow { gate: Some(gate).into(), begun: Some(begun.clone()), ..Slow::default() };
        let transport = hub.connect(NodeId::new(id));
        NodeBuilder::new(config).transport(transport).open_with(machine)
    });
    let nodes = futures_util::future::try_join_all(opening).await.unwrap();
    let (session, replicator) = (nodes[0].session().unwrap(), nodes[0].backend());
    let [blocked, other] = &replicator.shard_of_each_group()[..] else { panic!("two groups") };
    let meanwhile = async {
        for _ in &nodes {
            begins.recv().await.unwrap();
        }
        assert_eq!(session.propose(other, "", LONG).await.unwrap().reply.bytes().unwrap()[..], [1]);
        // Only a leader that runs can hand over, and only followers that run can vote.
        let leader = replicator.status().groups[0].leader;
        let next = nodes.iter().map(|node| node.status().node).find(|id| Some(*id) != leader);
        replicator.admin().transfer(GroupId::new(0), next.unwrap(), LONG).await.unwrap();

        // A call for both groups waits as a whole.
        let open = |number, shard: &ShardKey| {
            Frame::open_session(SessionId::new([number; 16]), shard.clone())
        };
        let (sessions, both) = (nodes[0].status().groups[1].sessions, [blocked, other]);
        let both = replicator.propose_many(both.map(|shard| open(7, shard)).into(), SHORT);
        assert_eq!(both.await, Ok(vec![Decision::Timeout; 2]));
        session.propose(other, "", LONG).await.unwrap();
        assert_eq!(nodes[0].status().groups[1].sessions, sessions);
        let lag = || nodes[0].metrics().groups[0].unapplied_batches;
        until("the metrics show the lag", LONG, lag, |batches| *batches > 0).await;
        opens.clear();
    };
    let (first, meanwhile) =
        tokio::join!(session.propose(blocked, "", 2 * LONG), timeout(LONG, meanwhile));
    meanwhile.unwrap();
    assert_eq!(first.unwrap().reply.bytes().unwrap()[..], [1]);
}

#[tokio::test]
async fn close_abandons_a_long_checkpoint_and_loses_nothing() {
    let (dir, (begun, mut begins)) = (tempfile::tempdir().unwrap(), unbounded_channel());
    let mut config = Config::in_dir(dir.path());
    (config.log.segment_bytes, config.checkpoint.log_bytes) = (8 << 20, 1 << 20);
    let propose = async |node: &Node<()>| {
        let commit = node.session().unwrap().propose(&shard(), vec![0; 600 << 10], LONG).await;
        commit.unwrap().reply.bytes().unwrap()[0]
    };
    let machine = Slow { has_endless_checkpoints: true, begun: Some(begun), ..Slow::default() };
    let node = Node::open_with(config.clone(), machine).await.unwrap();
    assert_eq!([propose(&node).await, propose(&node).await], [1, 2]);
    begins.recv().await.unwrap();
    timeout(LONG, node.close()).await.unwrap().unwrap();

    let node = Node::open_with(config, Slow::default()).await.unwrap();
    assert_eq!(propose(&node).await, 3);
    node.close().await.unwrap();
}
