//! `Node::watch_leadership`.

use quorate::status::{Leadership, LeadershipWatch};
use quorate::testing::MemoryHub;
use quorate::{GroupId, NodeId};
use tokio::time::timeout;

use super::{GROUP, MINUTE, id, nodes, open, raft};

async fn next(watch: &mut LeadershipWatch) -> Option<Leadership> {
    timeout(MINUTE, watch.next()).await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn watch_reports_the_present_leader_and_its_loss() {
    let cluster = raft("").await;
    let nodes: [_; 3] = nodes(&cluster);
    assert!(nodes[0].watch_leadership(GroupId::new(1)).is_none());
    let [mut own, mut other] = [0, 1].map(|at| nodes[at].watch_leadership(GROUP).unwrap());
    assert!(next(&mut own).await.unwrap().is_leader);
    let first = next(&mut other).await.unwrap();
    assert_eq!((first.leader, first.is_leader), (Some(id(nodes[0])), false));
    timeout(MINUTE / 10, own.next()).await.unwrap_err();

    cluster.hub().disconnect(id(nodes[0]));
    assert_eq!(next(&mut own).await.unwrap().leader, None);
    while next(&mut other).await.unwrap().leader.is_none() {}
    assert_ne!(other.current().leader, first.leader);
}

#[tokio::test(start_paused = true)]
async fn slow_watcher_notices_interrupted_leadership() {
    let cluster = raft("").await;
    let nodes: [_; 3] = nodes(&cluster);
    let mut watch = nodes[0].watch_leadership(GROUP).unwrap();
    let before = next(&mut watch).await.unwrap();
    for to in [1, 0] {
        nodes[0].backend().admin().transfer(GROUP, id(nodes[to]), MINUTE).await.unwrap();
    }
    nodes[0].ready(MINUTE).await.unwrap();
    let after = next(&mut watch).await.unwrap();
    assert!(after.is_leader && after.term > before.term, "{before:?}, then {after:?}");
}

#[tokio::test(start_paused = true)]
async fn watch_ends_without_a_leader_when_the_node_is_closed_or_dropped() {
    let network = MemoryHub::new(1);
    let (dropped, closed, _other) =
        (open(&network, 1).await, open(&network, 2).await, open(&network, 3).await);
    dropped.ready(MINUTE).await.unwrap();
    dropped.backend().admin().transfer(GROUP, NodeId::new(1), MINUTE).await.unwrap();
    closed.ready(MINUTE).await.unwrap();
    let watches = [&dropped, &closed].map(|node| node.watch_leadership(GROUP).unwrap());
    closed.close().await.unwrap();
    drop(dropped);
    for mut watch in watches {
        assert_eq!(next(&mut watch).await, Some(Leadership::default()));
        assert_eq!(next(&mut watch).await, None);
    }
}
