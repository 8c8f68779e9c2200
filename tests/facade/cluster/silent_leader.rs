//! How soon the followers replace a leader that falls silent.

use std::time::Duration;

use quorate::NodeId;
use quorate::kv::PutOptions;
use quorate::testing::Cluster;
use tokio::time::{Instant, sleep};

use super::{GROUP, MINUTE, nodes, put, raft, start};

const LEADER: NodeId = NodeId::new(1);
const SECOND: Duration = Duration::from_secs(1);

/// Cuts the leader off, and returns how long the next write at a follower takes.
async fn pause(cluster: &Cluster) -> Duration {
    cluster.hub().disconnect(LEADER);
    let (began, [_, follower]) = (Instant::now(), nodes(cluster));
    put(follower, PutOptions::default()).await;
    began.elapsed()
}

/// Holds back the messages of the leader for `time`, as its machine does when it pauses.
async fn stall(cluster: &Cluster, time: Duration) {
    put(cluster.node(LEADER), PutOptions::default()).await;
    cluster.hub().disconnect(LEADER);
    sleep(time).await;
    cluster.hub().reconnect(LEADER);
    put(cluster.node(LEADER), PutOptions::default()).await;
    sleep(SECOND).await;
}

#[tokio::test(start_paused = true)]
async fn punctual_leader_is_replaced_within_half_a_second() {
    for is_busy in [false, true] {
        let cluster = raft("").await;
        sleep(MINUTE).await;
        if is_busy {
            put(cluster.node(LEADER), PutOptions::default()).await;
        }
        let pause = pause(&cluster).await;
        assert!(pause <= SECOND / 2, "{pause:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn leader_with_growing_pauses_stays() {
    let cluster = raft("").await;
    sleep(MINUTE).await;
    let term = || cluster.node(LEADER).status().groups[0].term;
    let before = term();
    for ms in [300, 500, 700, 700] {
        stall(&cluster, Duration::from_millis(ms)).await;
    }
    assert_eq!(term(), before);
}

#[tokio::test(start_paused = true)]
async fn longer_election_timeout_is_kept() {
    let mut raft = quorate::RaftConfig::default();
    raft.election_timeout = 2 * SECOND;
    let builder =
        Cluster::builder("raft", 3).configure(move |config| config.set_driver(&raft).unwrap());
    let cluster = start(builder).await;
    cluster.node(LEADER).backend().admin().transfer(GROUP, LEADER, MINUTE).await.unwrap();
    sleep(MINUTE).await;
    put(cluster.node(LEADER), PutOptions::default()).await;
    let pause = pause(&cluster).await;
    assert!(pause >= SECOND * 19 / 10, "{pause:?}");
}
