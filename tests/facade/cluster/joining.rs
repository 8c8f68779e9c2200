//! A node that waits to be added, to the cluster or to a new group.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use quorate::kv::{KvReadError, OrgReadOptions, PutOptions, ReadOptions};
use quorate::testing::Cluster;
use quorate::{MemberChange, MemberRole, NodeId, ReadError};
use tokio::time::sleep;

use super::{MINUTE, add, has_key, id, nodes, put, raft, shard, start};

#[tokio::test(start_paused = true)]
async fn reads_explain_that_the_node_waits_to_be_added() {
    let mut cluster = raft("shard.groups = 2").await;
    put(cluster.nodes().next().unwrap(), PutOptions::default()).await;
    cluster.join().await.unwrap();
    let [first, _, _, new] = nodes(&cluster);
    let (kv, shard) = (new.kv(), shard());
    let errors = [
        kv.get(&shard, b"key", ReadOptions::local()).await.unwrap_err(),
        kv.changes(&shard, 0, b"", 10, ReadOptions::local()).await.unwrap_err(),
        kv.orgs(None, 10, OrgReadOptions::local()).await.unwrap_err(),
    ];
    // Released programs retry on this error until the node is added.
    let timeout = kv.get(&shard, b"key", ReadOptions::default()).await.unwrap_err();
    assert_eq!(timeout, KvReadError::Read(ReadError::Timeout));
    for error in errors {
        assert!(matches!(error, KvReadError::Read(ReadError::NotJoined { .. })), "{error}");
        assert!(error.to_string().contains("waits to be added"), "{error}");
    }

    add(first, new).await;
    assert!(has_key(new, ReadOptions::local()).await);
}

#[tokio::test(start_paused = true)]
async fn isolated_member_times_out_and_serves_local_reads() {
    let cluster = raft("").await;
    let nodes: [_; 3] = nodes(&cluster);
    put(nodes[1], PutOptions::default()).await;
    cluster.hub().disconnect(id(nodes[1]));
    let error = nodes[1].kv().get(&shard(), b"key", ReadOptions::default()).await.unwrap_err();
    assert_eq!(error, KvReadError::Read(ReadError::Timeout));
    assert!(has_key(nodes[1], ReadOptions::local()).await);
}

#[tokio::test(start_paused = true)]
async fn write_timeout_explains_that_the_node_waits_to_be_added() {
    let mut cluster = raft("").await;
    cluster.join().await.unwrap();
    let [_, _, _, new] = nodes(&cluster);
    let error = new.kv().put(&shard(), b"key", b"", PutOptions::default()).await.unwrap_err();
    assert!(error.to_string().contains("waits to be added"), "{error}");
}

#[tokio::test(start_paused = true)]
async fn added_group_rises_only_once_the_learner_of_the_cluster_supports_the_version() {
    let [has_group, has_new_learner] = [(); 2].map(|()| Arc::new(AtomicBool::new(false)));
    let flags = [&has_group, &has_new_learner].map(Arc::clone);
    let mut cluster = start(Cluster::builder("raft", 3).configure(move |config| {
        let [has_group, has_new_learner] = flags.each_ref().map(|it| it.load(Ordering::Relaxed));
        let is_new = if config.node.id == 4 { has_new_learner } else { has_group };
        config.shard.added_groups = has_group.into();
        config.node.protocol_max = if is_new { 6 } else { 5 };
    }))
    .await;
    let learner = cluster.join().await.unwrap();
    let change =
        MemberChange::Add { node: learner, address: "memory:1".into(), role: MemberRole::Learner };
    cluster.node(NodeId::new(1)).replicator().change_members(change, MINUTE).await.unwrap();

    for (flag, restarted, version) in [(has_group, 1..=3, 5), (has_new_learner, 4..=4, 6)] {
        flag.store(true, Ordering::Relaxed);
        for id in restarted {
            cluster.restart(NodeId::new(id)).await.unwrap();
        }
        sleep(MINUTE).await;
        let groups = cluster.node(NodeId::new(1)).status().groups;
        assert_eq!(Vec::from_iter(groups.iter().map(|it| it.protocol)), [Some(version); 2]);
    }
}
