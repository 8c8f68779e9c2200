//! A node that keeps idle namespaces on disk.

use std::time::Duration;

use quorate::kv::{PutOptions, ReadOptions};
use quorate::{Config, Node, ShardKey, builtin};
use quorate_conformance::until;

const WITHIN: Duration = Duration::from_secs(120);
const NAMESPACES: u64 = 5;

fn name(number: u64) -> ShardKey {
    ShardKey::new("acme", &number.to_string()).unwrap()
}

async fn wait_until_all_are_cold(node: &Node) {
    let cold = || node.shards().cold_status().namespaces;
    until("idle namespaces move to disk", WITHIN, cold, |cold| *cold >= NAMESPACES).await;
}

#[tokio::test]
async fn cold_namespaces_of_all_groups_are_read_written_and_restored() {
    let directory = tempfile::tempdir().unwrap();
    let mut config = Config::in_dir(directory.path());
    config.shard.groups = 2;
    config.log.segment_bytes = 8 << 20;
    config.checkpoint.log_bytes = 1;
    config.checkpoint.interval = Duration::from_millis(10);
    (config.cold.enabled, config.cold.idle) = (true, Duration::from_millis(10));

    let node = Node::open(config.clone()).await.unwrap();
    for value in [b"1", b"2"] {
        for number in 0..NAMESPACES {
            let options = PutOptions::default().within(WITHIN);
            node.kv().put(&name(number), b"key", value, options).await.unwrap();
        }
        wait_until_all_are_cold(&node).await;
    }
    node.close().await.unwrap();
    builtin::drivers().verify(&config, None).unwrap();

    let node = Node::open(config).await.unwrap();
    wait_until_all_are_cold(&node).await;
    for number in 0..NAMESPACES {
        let got = node.kv().get(&name(number), b"key", ReadOptions::default().within(WITHIN)).await;
        let entry = got.unwrap().entry.unwrap();
        assert_eq!((&entry.value[..], entry.modified), (&b"2"[..], 2));
    }
    node.close().await.unwrap();
}
