//! Nodes with a `TokioClock` follow paused time.

use std::sync::Arc;
use std::time::Duration;

use quorate::kv::{PutOptions, ReadOptions};
use quorate::lock::LockOptions;
use quorate::testing::{Cluster, LinkFaults, TokioClock};
use quorate::{Config, NodeBuilder};
use tokio::time::{Instant, advance, sleep, timeout};

use super::{MINUTE, add, has_key, nodes, put, raft, shard, start};

#[tokio::test(start_paused = true)]
async fn key_expires_in_paused_time_and_disk_takes_none() {
    let dir = tempfile::tempdir().unwrap();
    for mut config in [Config::in_memory(), Config::in_dir(dir.path())] {
        config.log.segment_bytes = 8 << 20;
        let builder = NodeBuilder::new(config).clock(Arc::new(TokioClock::new()));
        let instant = Duration::from_millis(1);
        let node = timeout(instant, builder.open()).await.unwrap().unwrap();
        timeout(instant, put(&node, PutOptions::default().ttl_ms(3_600_000))).await.unwrap();
        sleep(59 * MINUTE).await;
        assert!(has_key(&node, ReadOptions::local()).await);
        sleep(2 * MINUTE).await;
        assert!(!has_key(&node, ReadOptions::local()).await);
        timeout(instant, node.close()).await.unwrap().unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn validators_expire_keys_in_paused_time() {
    let cluster = start(Cluster::builder("quorum", 2)).await;
    let [one, two] = nodes(&cluster);
    put(one, PutOptions::default().ttl_ms(10_000)).await;
    assert!(has_key(two, ReadOptions::default()).await);
    sleep(Duration::from_secs(15)).await;
    assert!(!has_key(two, ReadOptions::local()).await);
    assert!(one.close_with_report().await.unwrap().transfers.is_empty());
}

#[tokio::test(start_paused = true)]
async fn lock_survives_sleep_but_not_a_jump() {
    let cluster = raft("").await;
    let nodes: [_; 3] = nodes(&cluster);
    let guard = nodes[1].locks().acquire(&shard(), "job", LockOptions::default()).await.unwrap();
    sleep(2 * LockOptions::default().ttl).await;
    assert!(!guard.is_lost());
    advance(MINUTE).await;
    assert!(guard.is_lost());
    let next = nodes[2].locks().acquire(&shard(), "job", LockOptions::default()).await.unwrap();
    assert!(next.token() > guard.token());
}

#[tokio::test(start_paused = true)]
async fn rate_limited_snapshot_arrives_in_paused_time() {
    let settings = "checkpoint.interval = '1s'
                    retain.bytes = 0
                    driver.raft.catch_up_bytes = 0
                    snapshot.bytes_per_second = 1048576";
    let mut cluster = raft(settings).await;
    let [first] = nodes(&cluster);
    for key in 0..8 {
        let value = vec![key; 256 << 10];
        first.kv().put(&shard(), &[key], &value, PutOptions::default()).await.unwrap();
    }
    for _ in 0..3 {
        put(first, PutOptions::default()).await;
        sleep(Duration::from_secs(2)).await;
    }
    assert!(first.status().groups[0].log_first > 1, "the new node needs a snapshot");
    cluster.join().await.unwrap();
    let [first, _, _, new] = nodes(&cluster);
    add(first, new).await;
    assert!(has_key(new, ReadOptions::local()).await);
}

#[tokio::test(start_paused = true)]
async fn delays_of_the_hub_pass_in_paused_time() {
    let cluster = raft("").await;
    let nodes: [_; 3] = nodes(&cluster);
    put(nodes[0], PutOptions::default()).await;
    // Paused time is now far ahead of the machine's.
    sleep(MINUTE).await;
    let delay = Duration::from_millis(50);
    cluster.hub().set_faults(&LinkFaults::none().delay(delay..=delay)).unwrap();
    let began = Instant::now();
    put(nodes[0], PutOptions::default()).await;
    assert!((2 * delay..4 * delay).contains(&began.elapsed()), "{:?}", began.elapsed());
}
