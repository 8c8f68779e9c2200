//! Checkpoints and snapshots of a state that is large, and changes little.

use std::time::Duration;

use quorate::NodeId;
use quorate::kv::PutOptions;
use quorate::testing::Cluster;
use tokio::time::sleep;

use super::{MINUTE, shard, start};

async fn put(cluster: &Cluster, key: u8, bytes: usize) {
    let (kv, options) = (cluster.node(NodeId::new(1)).kv(), PutOptions::default().within(MINUTE));
    kv.put(&shard(), &[key], &vec![7; bytes], options).await.unwrap();
}

/// Writes so often that validators never take their group for idle.
async fn stay_busy(cluster: &Cluster, time: Duration) {
    const PAUSE: Duration = Duration::from_millis(700);
    for _ in 0..time.as_millis() / PAUSE.as_millis() {
        put(cluster, 0, 1).await;
        sleep(PAUSE).await;
    }
}

#[tokio::test(start_paused = true)]
async fn busy_validators_without_a_common_checkpoint_make_one_only_for_a_snapshot() {
    let builder = Cluster::builder("quorum", 4).configure(|config| config.retain.bytes = 0);
    let (mut cluster, absent) = (start(builder).await, NodeId::new(4));
    cluster.crash(absent).await;
    for key in 1..=5 {
        put(&cluster, key, 256 << 10).await;
    }
    for id in [1, 2, 3].map(NodeId::new) {
        stay_busy(&cluster, MINUTE / 30).await;
        cluster.node(id).checkpoint(MINUTE).await.unwrap();
    }
    let stored =
        |it: &Cluster| Vec::from_iter(it.nodes().map(|it| it.status().groups[0].checkpoint));
    let before = stored(&cluster);
    stay_busy(&cluster, MINUTE).await;
    assert_eq!(stored(&cluster), before);
    cluster.restart(absent).await.unwrap();
    stay_busy(&cluster, MINUTE).await;
    assert_eq!(cluster.node(absent).metrics().snapshots_installed, 1);
}
