//! `Node::close` transfers the leadership and ends the locks.

use std::sync::Arc;
use std::time::Duration;

use quorate::kv::PutOptions;
use quorate::lock::{LockError, LockOptions};
use quorate::testing::{LinkFaults, MemoryHub};
use quorate::{Health, NodeId};
use tokio::time::{sleep, timeout};

use super::{GROUP, MINUTE, builder, id, nodes, put, raft, shard};

/// A link that counts as connected, and delivers nothing.
fn silent() -> LinkFaults {
    let mut faults = LinkFaults::default();
    faults.loss = 1.0;
    faults
}

#[tokio::test(start_paused = true)]
async fn closing_leader_hands_over_every_group() {
    let cluster = raft("shard.groups = 3").await;
    let [leader, follower] = nodes(&cluster);
    let report = leader.close_with_report().await.unwrap();
    // Half an election timeout of paused time.
    let before_election = Duration::from_millis(500);
    follower.ready(before_election).await.unwrap();
    put(follower, PutOptions::default().within(before_election)).await;
    for group in follower.status().groups {
        assert_eq!(report.transfers[&group.group], Ok(group.leader.unwrap()));
    }
    assert!(leader.close_with_report().await.unwrap().transfers.is_empty());
}

#[tokio::test(start_paused = true)]
async fn followers_and_last_node_transfer_nothing() {
    let cluster = raft("").await;
    let nodes: [_; 3] = nodes(&cluster);
    for node in nodes.iter().rev() {
        assert!(node.close_with_report().await.unwrap().transfers.is_empty());
    }
}

#[tokio::test(start_paused = true)]
async fn close_skips_a_successor_that_does_not_answer() {
    for (crashed, healthy) in [(1, 2), (2, 1)] {
        let cluster = raft("").await;
        let nodes: [_; 3] = nodes(&cluster);
        cluster.hub().set_link_faults(id(nodes[0]), id(nodes[crashed]), &silent()).unwrap();
        cluster.hub().cut(id(nodes[crashed]), id(nodes[healthy]));
        let report = nodes[0].close_with_report().await.unwrap();
        assert_eq!(report.transfers[&GROUP], Ok(id(nodes[healthy])));
    }
}

#[tokio::test(start_paused = true)]
async fn close_gives_up_if_no_peer_answers() {
    let cluster = raft("").await;
    let nodes: [_; 3] = nodes(&cluster);
    cluster.hub().set_faults(&silent()).unwrap();
    let closed = timeout(Duration::from_millis(2100), nodes[0].close_with_report()).await;
    assert!(closed.unwrap().unwrap().transfers[&GROUP].is_err());
}

#[tokio::test(start_paused = true)]
async fn cancelled_close_still_closes_the_node() {
    let cluster = raft("").await;
    let nodes: [_; 3] = nodes(&cluster);
    let mut watch = nodes[0].watch_leadership(GROUP).unwrap();
    cluster.hub().set_faults(&silent()).unwrap();
    timeout(Duration::from_millis(10), nodes[0].close()).await.unwrap_err();
    while timeout(MINUTE, watch.next()).await.unwrap().is_some() {}
    assert_eq!(nodes[0].status().health, Health::Closed);
}

#[tokio::test(start_paused = true)]
async fn close_releases_dropped_guards_and_lets_live_ones_expire() {
    let cluster = raft("").await;
    let [leader, follower] = nodes(&cluster);
    let (shard, options) = (shard(), LockOptions::default().wait(Duration::ZERO));
    let acquire = |name| leader.locks().acquire(&shard, name, options.clone());
    let live = acquire("live").await.unwrap();
    let stops = acquire("stops").await.unwrap();
    tokio::spawn(async move { stops.lost().await });
    drop(acquire("dropped").await.unwrap());

    let report = leader.close_with_report().await.unwrap();
    assert!(live.is_lost());
    assert!(report.transfers[&GROUP].is_ok());
    let acquire = |name| follower.locks().acquire(&shard, name, options.clone());
    drop(acquire("dropped").await.unwrap());
    drop(acquire("stops").await.unwrap());
    assert!(matches!(acquire("live").await, Err(LockError::Held { .. })));
    sleep(options.ttl).await;
    assert!(acquire("live").await.unwrap().token() > live.token());
}

/// A leaked transport keeps the runtime's files open, so a test suite would run out of them.
#[test]
fn node_that_ends_with_its_runtime_frees_its_transport() {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    let transport = runtime.enable_time().start_paused(true).build().unwrap().block_on(async {
        let transport = MemoryHub::new(0).connect(NodeId::new(1));
        let weak = Arc::downgrade(&transport);
        builder(&MemoryHub::new(0), 1).transport(transport).open().await.unwrap();
        weak
    });
    assert_eq!(transport.strong_count(), 0);
}
