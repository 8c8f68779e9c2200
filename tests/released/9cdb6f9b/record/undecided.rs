//! Stops a cluster while the command `undecided` is in its logs, and not committed.

use std::time::Duration;

use bytes::Bytes;
use quorate::kv::Op;
use quorate::limits::SESSION_IDLE_MS;
use quorate::shard::envelope::encode_op;
use quorate_shard::state::wire::{self, Encoding};
use quorate::{Decision, Frame, GroupId, Node, NodeBuilder, NodeId, Session};
use quorate_transport_memory::{LinkFaults, MemoryHub};
use tokio::task::JoinSet;

use crate::memo::{Command, Memo};
use crate::{Result, WITHIN, config, crash, namespace};

/// Leaves the command in the log of n1 alone.
pub(crate) async fn raft() -> Result {
    let hub = MemoryHub::new(1);
    let nodes = open(3, &hub).await?;
    nodes[0].replicator().transfer(GroupId::new(0), NodeId::new(1), WITHIN).await?;
    let session = add_decided(&nodes[0]).await?;
    for follower in &nodes[1..] {
        follower.ready(WITHIN).await?;
    }
    hub.set_faults(&LinkFaults::none().loss(1.0))?;
    add_undecided(&nodes[0], &session).await
}

/// Leaves two of the four validators locked on the command, so that any quorum must decide it.
pub(crate) async fn quorum() -> Result {
    let hub = MemoryHub::new(1);
    let mut nodes = open(4, &hub).await?;
    open_long_session(&nodes[0]).await?;
    let leader = nodes[0].status().groups[0].leader.ok_or("no validator leads")?;
    nodes.sort_by_key(|node| node.status().node != leader);
    let session = add_decided(&nodes[0]).await?;
    for node in &nodes {
        node.ready(WITHIN).await?;
    }
    // The first two get three prevotes, and precommit. The third gets only two prevotes.
    hub.disconnect(nodes[3].status().node);
    hub.cut_one_way(nodes[1].status().node, nodes[2].status().node);
    add_undecided(&nodes[0], &session).await
}

async fn open(count: u64, hub: &MemoryHub) -> Result<Vec<Node>> {
    let mut opening = JoinSet::new();
    for id in 1..=count {
        let config = config(Some(&format!("cluster/n{id}/node.toml")))?;
        let builder = NodeBuilder::new(config).register::<Memo>();
        opening.spawn(builder.transport(hub.connect(NodeId::new(id))).open());
    }
    let mut nodes = Vec::new();
    for node in opening.join_all().await {
        let node = node?;
        node.ready(WITHIN).await?;
        nodes.push(node);
    }
    nodes.sort_by_key(|node| node.status().node);
    Ok(nodes)
}

/// Proposes a signed open frame that is valid for longer than protocol version 6 allows.
async fn open_long_session(node: &Node) -> Result {
    let signer = node.replicator().signer()?.ok_or("the cluster has no signed frames")?;
    let mut open = Frame::open_session(signer.session(), namespace("memo"));
    open.valid_until = Some(node.status().groups[0].log_time.plus_ms(SESSION_IDLE_MS / 10 * 9));
    signer.sign(std::slice::from_mut(&mut open))?;
    let decision = node.replicator().propose(open, WITHIN).await?;
    assert!(matches!(decision, Decision::Accept(_)), "{decision:?}");
    Ok(())
}

/// Returns a session that is open, so that its next frame needs no earlier commit.
async fn add_decided(node: &Node) -> Result<Session> {
    node.state::<Memo>(&namespace("memo")).propose(Command::add("decided")).await?;
    let session = node.session()?;
    session.propose(&namespace("memo"), Op::put(b"key", b"").encode(), WITHIN).await?;
    Ok(session)
}

async fn add_undecided(node: &Node, session: &Session) -> Result {
    let before = node.status().groups[0].committed;
    // A typed handle would first ask a quorum for the protocol version.
    let command = Bytes::from(Encoding::Plain.encode(&Command::add("undecided"))?);
    let (shard, operation) = (namespace("memo"), encode_op(wire::COMMAND, &("memo", command)));
    let proposing = session.propose(&shard, operation, WITHIN);
    // This ends before the other nodes start an election.
    let outcome = tokio::time::timeout(Duration::from_millis(500), proposing).await;
    assert!(outcome.is_err(), "{outcome:?}");
    assert_eq!(node.status().groups[0].committed, before);
    crash()
}
