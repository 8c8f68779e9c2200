//! A backup waits for the snapshot of a node that has lost its state.

use std::time::Duration;

use quorate_host::Notes;
use quorate_replicator::{
    BackupRequest, Consistency, Durability, Frame, GroupId, NodeId, SessionId,
};

use crate::counter::{Counter, shard};
use crate::raft_cluster::RaftCluster;

const LONG: Duration = Duration::from_secs(120);
const LOST: NodeId = NodeId::new(3);

#[tokio::test]
async fn backup_waits_for_a_snapshot_and_has_its_state() {
    let machine = Box::new(|| Box::<Counter>::default() as _);
    let cluster = RaftCluster::new(3, Durability::Disk, machine).open().await;
    let write_and_checkpoint = async |session| {
        let (nodes, opened) =
            (cluster.nodes(), Frame::open_session(SessionId::new(session), shard()));
        let commit = nodes[0].propose(opened, LONG).await.unwrap().accepted().unwrap();
        for node in nodes {
            node.read_barrier(&shard(), Consistency::Linearizable, LONG).await.unwrap();
            node.admin().checkpoint(LONG).await.unwrap();
        }
        commit.position.index
    };
    write_and_checkpoint([1; 16]).await;
    cluster.stop(LOST).await;
    let index = write_and_checkpoint([2; 16]).await;
    Notes::at(&cluster.path(LOST)).unwrap().give_up_state(GroupId::new(0)).unwrap();
    cluster.cut_all(true);
    let node = cluster.start(LOST).await.unwrap();

    let request = || BackupRequest { consistency: Consistency::Local, previous: Vec::new() };
    let refusal = node.admin().backup(request(), Duration::from_millis(50)).await.unwrap_err();
    assert!(refusal.problem.contains("snapshot; try again"), "{refusal}");
    let heal = async { cluster.cut_all(false) };
    let (source, ()) = tokio::join!(biased; node.admin().backup(request(), LONG), heal);
    let mut source = source.unwrap();
    let checkpoint = source.head().groups[0].checkpoint.as_ref().unwrap();
    assert!(checkpoint.index >= index, "the backup has the state that the node gave up");
    while source.next().await.unwrap().is_some() {}
    drop(source);
    cluster.close().await;
}
