//! A node that waits to be added, to the cluster or to a new group.

use quorate::error::ReadError;
use quorate::kv::{KvReadError, OrgReadOptions, PutOptions, ReadOptions};

use super::{add, has_key, id, nodes, put, raft, shard};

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
