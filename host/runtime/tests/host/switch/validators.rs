//! Switches to and from a group with one validator.

use quorate_driver_quorum::QuorumConfig;
use quorate_host::{SwitchError, SwitchOptions};
use quorate_replicator::{Durability, OpenError};
use quorate_shard::Shards;

use super::fixture::{Home, Kind, Model, node, validators};
use super::subscribers::compacted;
use super::{End, end, switch};
use crate::cluster::Nodes;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn state_survives_switches_between_all_drivers() {
    let directory = tempfile::tempdir().unwrap();
    let mut home = Home::new(directory.path().join("n1"));
    home.config.groups = 2;
    home.config.checkpoint.log_bytes = 4 << 10;
    let mut model = Model::new(100);
    let mut before = None;
    // A restart with the same driver needs `Close`, which waits until the directory is released.
    let phases = [
        (Kind::Local, End::Close),
        (Kind::Quorum, End::Drop),
        (Kind::Raft, End::Close),
        (Kind::Quorum, End::Close),
        (Kind::Quorum, End::Drop),
        (Kind::Local, End::Close),
    ];
    for (kind, how) in phases {
        if let Some(before) = before.filter(|before| *before != kind) {
            switch(&home, before, kind).await;
        }
        before = Some(kind);
        let (node, shards) = home.open(kind).await.unwrap();
        model.open_session(&node).await;
        model.repeat(&node).await;
        model.put(&node, 300).await;
        model.repeat(&node).await;
        model.check(&node, &shards).await;
        end(node, how).await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_genesis_of_several_or_of_another_node_or_key_is_refused() {
    let directory = tempfile::tempdir().unwrap();
    let mut home = Home::new(directory.path().join("n1"));
    let mut model = Model::new(100);
    let (local, _) = home.open(Kind::Local).await.unwrap();
    model.open_session(&local).await;
    model.put(&local, 10).await;
    local.close().await.unwrap();
    home.quorum = validators(4);
    let several = home.switch_from(Kind::Local, Kind::Quorum, &SwitchOptions::default());
    let Err(SwitchError::Open(OpenError::Driver { problem, .. })) = several else {
        panic!("{several:?}");
    };
    for part in ["n1, n2, n3 and n4 as validators", "--from DATA --nodes n1=HOST:PORT"] {
        assert!(problem.contains(part), "{problem}");
    }
    let (local, shards) = home.open(Kind::Local).await.unwrap();
    model.repeat(&local).await;
    model.check(&local, &shards).await;
    local.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn one_of_several_validators_needs_from_this_replica() {
    let maker = Box::new(|| Box::new(Shards::builder().build().0) as _);
    let driver = (validators(4), QuorumConfig::default());
    let cluster = Nodes::with_driver(driver, 4, Durability::Disk, maker).open().await;
    let mut model = Model::new(100);
    let one = cluster.node(node(1));
    model.open_session(&one).await;
    model.put(&one, 30).await;
    drop(one);
    cluster.stop(node(1)).await;
    // n1 misses the following writes.
    let had = model.clone();
    model.put(&cluster.node(node(2)), 20).await;
    let mut home = Home::new(cluster.path(node(1)));
    home.config = cluster.config.clone();
    home.quorum = cluster.driver.clone();
    cluster.close().await;

    let error = home.switch_from(Kind::Quorum, Kind::Local, &SwitchOptions::default()).unwrap_err();
    let message = error.to_string();
    assert!(matches!(error, SwitchError::Unsure { .. }), "{message}");
    for part in
        ["one of 4 validators (n1, n2, n3 and n4)", "member remove n2`", "--from-this-replica"]
    {
        assert!(message.contains(part), "{message}");
    }
    let mut options = SwitchOptions::default();
    options.from_this_replica = true;
    let report = home.switch_from(Kind::Quorum, Kind::Local, &options).unwrap();
    let group = &report.groups[0];
    assert!(group.missing.as_ref().unwrap().contains("one of 4 validators"), "{group:?}");
    assert_eq!(group.left_behind, [node(2), node(3), node(4)]);
    // Everything that n1 had answered is there.
    let (local, shards) = home.open(Kind::Local).await.unwrap();
    let mut had = had;
    had.repeat(&local).await;
    assert_eq!(compacted(&local, model.cursor()).await, group.position);
    had.has_forked = true;
    had.put(&local, 10).await;
    had.check(&local, &shards).await;
    local.close().await.unwrap();
}
