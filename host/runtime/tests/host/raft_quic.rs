//! Raft over QUIC on the loopback interface: the conformance suite and membership changes.

use std::sync::Arc;
use std::time::Duration;

use quorate_conformance::replicator::Cluster;
use quorate_conformance::until;
use quorate_replicator::{
    Backend, Consistency, Decision, Durability, Frame, GroupId, MemberChange, MemberRole, NodeId,
    SessionId, Status,
};

use crate::cluster::Maker;
use crate::counter::{Counter, frame, shard};
use crate::over_quic::over_quic;
use crate::raft_cluster::RaftCluster;
use crate::suite::{Factory, budgeted};

fn factory(nodes: usize) -> Factory {
    Factory::new(nodes, async |nodes, machine| {
        open(nodes as u64, RaftCluster::new(nodes as u64, Durability::Disk, machine)).await.0
    })
}

/// Opens the founders, and also returns the address of the next node.
async fn open(nodes: u64, mut cluster: RaftCluster) -> (RaftCluster, String) {
    let (network, next_address) = over_quic(nodes);
    cluster.network = Some(network);
    (cluster.open().await, next_address)
}

async fn counters(nodes: u64) -> (RaftCluster, String) {
    let machine: Maker = Box::new(|| Box::<Counter>::default());
    open(nodes, RaftCluster::steady(nodes, Durability::Disk, machine)).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn three_nodes_over_quic() {
    budgeted(factory(3)).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn two_nodes_over_quic() {
    budgeted(factory(2)).await;
}

/// A node that is in no peer's configuration joins by its address, and is then removed.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_joins_by_its_address() {
    let (cluster, address) = counters(3).await;
    let (session, within) = (SessionId::new([1; 16]), Duration::from_secs(60));
    let one = cluster.nodes().remove(0);
    let opened = one.propose(Frame::open_session(session, shard()), within).await;
    assert!(matches!(opened, Ok(Decision::Accept(_))), "{opened:?}");
    let node = NodeId::new(4);
    let four = cluster.start(node).await.unwrap();
    let change = MemberChange::Add { node, address, role: MemberRole::Voter };
    one.admin().change_members(change, within).await.unwrap();
    let decided = four.propose(frame(session, 1, 0, vec![1]), within).await;
    assert!(matches!(decided, Ok(Decision::Accept(_))), "{decided:?}");
    one.admin().change_members(MemberChange::Remove { node }, within).await.unwrap();
    until("three members", within, || one.status(), |it| it.groups[0].members.len() == 3).await;
    four.close().await.unwrap();
    Cluster::close(&cluster).await;
}

/// Waits until `node` reports that it was removed.
async fn until_removed(node: &Arc<dyn Backend>) {
    let knows = |reason: &String| reason.contains("was removed from the group");
    let told = |it: &Status| it.groups[0].reason.as_ref().is_some_and(knows);
    until("the removal notice", Duration::from_secs(60), || node.status(), told).await;
}

/// A removed node learns of its removal and gets its answers before it is disconnected.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn removed_node_is_notified_and_answered() {
    let (cluster, _) = counters(4).await;
    let (session, within) = (SessionId::new([1; 16]), Duration::from_secs(60));
    let nodes = cluster.nodes();
    let opened = nodes[0].propose(Frame::open_session(session, shard()), within).await;
    assert!(matches!(opened, Ok(Decision::Accept(_))), "{opened:?}");
    nodes[1].admin().transfer(GroupId::new(0), NodeId::new(1), within).await.unwrap();
    let remove = |number| MemberChange::Remove { node: NodeId::new(number) };
    // Send requests to the leaving node, and to a removed node that may not know it yet.
    nodes[1].admin().change_members(remove(2), within).await.unwrap();
    nodes[1].admin().change_members(remove(3), within).await.unwrap();
    nodes[3].admin().change_members(remove(4), within).await.unwrap();
    for gone in &nodes[1..] {
        until_removed(gone).await;
    }
    let decided = nodes[0].propose(frame(session, 1, 0, vec![1]), within).await;
    assert!(matches!(decided, Ok(Decision::Accept(_))), "{decided:?}");
    Cluster::close(&cluster).await;
}

/// A removed leader first confirms that the others can continue without it.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_can_shut_down_after_removing_itself() {
    let (cluster, _) = counters(3).await;
    let (session, within) = (SessionId::new([1; 16]), Duration::from_secs(60));
    let nodes = cluster.nodes();
    let opened = nodes[0].propose(Frame::open_session(session, shard()), within).await;
    assert!(matches!(opened, Ok(Decision::Accept(_))), "{opened:?}");
    let node = NodeId::new(1);
    nodes[1].admin().transfer(GroupId::new(0), node, within).await.unwrap();
    nodes[0].admin().change_members(MemberChange::Remove { node }, within).await.unwrap();
    nodes[0].close().await.unwrap();
    let decided = nodes[1].propose(frame(session, 1, 0, vec![1]), within).await;
    assert!(matches!(decided, Ok(Decision::Accept(_))), "{decided:?}");
    Cluster::close(&cluster).await;
}

/// A new node joins and becomes leader while a member is down. The member then learns of the new
/// node from its other peers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn node_follows_a_leader_that_joined_while_it_was_down() {
    let (cluster, address) = counters(3).await;
    let within = Duration::from_secs(60);
    let nodes = cluster.nodes();
    nodes[2].read_barrier(&shard(), Consistency::Linearizable, within).await.unwrap();
    nodes[2].close().await.unwrap();
    let node = NodeId::new(4);
    let four = cluster.start(node).await.unwrap();
    let change = MemberChange::Add { node, address, role: MemberRole::Voter };
    nodes[0].admin().change_members(change, within).await.unwrap();
    nodes[0].admin().transfer(GroupId::new(0), node, within).await.unwrap();
    assert!(cluster.restart(2).await);
    let back = &cluster.nodes()[2];
    back.read_barrier(&shard(), Consistency::Linearizable, within).await.unwrap();
    assert_eq!(back.status().groups[0].leader, Some(node), "the leader is unchanged");
    four.close().await.unwrap();
    Cluster::close(&cluster).await;
}
