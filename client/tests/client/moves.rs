//! A client moves a namespace between groups of validators that require signed frames.

use std::sync::OnceLock;
use std::time::Duration;

use futures_util::future::join_all;
use quorate_certificate::{FaultModel, Genesis};
use quorate_client::ClientConfig;
use quorate_driver_quorum::QuorumDriver;
use quorate_replicator::{Durability, GroupId, ShardKey};
use quorate_shard::kv::{PutOptions, ReadOptions};
use quorate_shard::moves::MoveError;

use crate::cluster::Maker;
use crate::quorum_cluster::{QuorumCluster, found_with, quorum_config};
use crate::served::Served;

const WITHIN: Duration = Duration::from_secs(60);

fn validating() -> &'static (Genesis, QuorumDriver) {
    static VALIDATORS: OnceLock<(Genesis, QuorumDriver)> = OnceLock::new();
    VALIDATORS.get_or_init(|| found_with(4, FaultModel::Byzantine, Genesis::with_signed_frames))
}

fn found(nodes: u64, durability: Durability, maker: Maker) -> QuorumCluster {
    let driver = (validating().1.clone(), quorum_config());
    let mut cluster = QuorumCluster::with_driver(driver, nodes, durability, maker);
    cluster.config.groups = 2;
    cluster
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn client_moves_a_namespace_only_if_it_trusts_its_node() {
    let served = Served::open_kv(found, 4).await;
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("genesis.toml");
    std::fs::write(&file, validating().0.to_toml()).unwrap();
    let mut config = ClientConfig::default();
    config.genesis_file = Some(file);
    let mover = served.client_with(config.clone(), &[0]).await;
    let other = served.client_with(config, &[1]).await;
    let names = (0..).map(|number: u32| ShardKey::new("acme", &number.to_string()).unwrap());
    let shards: Vec<_> = names.filter(|it| GroupId::of(it, 2).number() == 0).take(2).collect();
    let put = async |shard| {
        other.kv().put(shard, b"key", b"", PutOptions::default().within(WITHIN)).await.unwrap()
    };
    put(&shards[0]).await;
    put(&shards[1]).await;

    let to = GroupId::new(1);
    let refused = mover.moves().move_to(&shards[0], to, WITHIN).await;
    assert!(matches!(refused, Err(MoveError::Untrusted)), "{refused:?}");
    mover.moves().trusting_node().move_to(&shards[0], to, WITHIN).await.unwrap();
    let moved = put(&shards[0]).await;
    assert_eq!((moved.position.group, moved.revision), (to, 2));

    // Gets of one home group may share a barrier, which must cover a namespace that has left.
    let options = ReadOptions::default().within(WITHIN);
    let gets = join_all(shards.iter().map(|shard| mover.kv().get(shard, b"key", options))).await;
    assert_eq!(gets.into_iter().map(|got| got.unwrap().revision).collect::<Vec<_>>(), [2, 1]);
    served.close().await;
}
