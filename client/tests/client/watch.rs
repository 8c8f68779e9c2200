//! Watches through a client.

use std::time::{Duration, Instant};

use bytes::Bytes;
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use quorate_client::{Client, ClientConfig};
use quorate_conformance::until;
use quorate_replicator::limits::MESSAGE_BYTES_MAX;
use quorate_replicator::{NodeId, ReadError, ShardKey};
use quorate_services::watch::{Watch, WatchError, WatchEvent, WatchOptions, sleep};
use quorate_shard::Shards;
use quorate_shard::kv::{Changes, KvReadError, LongPoll, PutOptions, ReadOptions};

use crate::raft_cluster::RaftCluster;
use crate::served::Served;

/// Long enough for a busy machine.
const WITHIN: Duration = Duration::from_secs(60);

fn shard() -> ShardKey {
    ShardKey::new("acme", "orders").unwrap()
}

fn options() -> WatchOptions {
    WatchOptions::default().within(WITHIN)
}

/// The configuration of a client that keeps its connections while the machine stalls.
fn patient() -> ClientConfig {
    let mut config = ClientConfig::default();
    (config.connect_within, config.silence) = (WITHIN, WITHIN);
    config
}

async fn put(client: &Client, value: &[u8]) -> u64 {
    let options = PutOptions::default().within(WITHIN);
    client.kv().put(&shard(), b"key", value, options).await.unwrap().revision
}

/// Returns the revision of the next change.
async fn next_change(watch: &mut Watch) -> Result<u64, WatchError> {
    loop {
        if let WatchEvent::Change { change, .. } = watch.next().await? {
            return Ok(change.revision);
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn watch_outlasts_its_node_and_ends_with_its_client() {
    let served = Served::open_kv(RaftCluster::patient, 1).await;
    let client = served.client(&[0]).await;
    let mut watch = client.watch(&shard(), options()).await.unwrap();
    assert_eq!(tokio::join!(next_change(&mut watch), put(&client, b"1")), (Ok(1), 1));
    let restart = async {
        served.stop(0).await;
        served.start(0).await;
        put(&client, b"2").await
    };
    assert_eq!(tokio::join!(next_change(&mut watch), restart), (Ok(2), 2));
    let (ended, ()) = tokio::join!(next_change(&mut watch), client.close());
    assert_eq!(ended, Err(WatchError::Read(ReadError::Closed.into())));
    served.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn changes_that_the_connected_node_lacks_come_from_another() {
    // Only n2 has the history of a value that is too large for the replicated change list.
    let history = |node| Shards::builder().history_bytes(if node == 1 { 16 << 20 } else { 0 });
    let served = Served::open_shards(RaftCluster::steady, 2, history).await;
    let client = served.client_with(patient(), &[0, 1]).await;
    put(&client, &vec![7; 300_000]).await;
    let only_first = served.client_with(patient(), &[0]).await;
    let compacted = only_first.watch(&shard(), options().from_revision(1)).await.unwrap_err();
    assert_eq!(compacted, WatchError::Compacted { wanted: 1, oldest: 2 });

    let (one, replicator) = (NodeId::new(1), client.backend());
    replicator.admin().transfer(replicator.group(&shard()), one, WITHIN).await.unwrap();
    let node = || replicator.status().node;
    until("the client is with n1, unless n2 leads again", WITHIN, node, |node| {
        *node == one || served.cluster.node(one).status().groups[0].leader != Some(one)
    })
    .await;
    // The search gives up if the machine stalls for long.
    let start = async || client.watch(&shard(), options().from_revision(1)).await;
    let deadline = Instant::now() + WITHIN;
    let mut watch = loop {
        match start().await {
            Ok(watch) => break watch,
            Err(error) => assert!(Instant::now() < deadline, "{error}"),
        }
    };
    assert_eq!(next_change(&mut watch).await, Ok(1));
    for client in [client, only_first] {
        client.close().await;
    }
    served.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn long_polls_are_limited_and_block_no_other_call() {
    let served = Served::open_kv(RaftCluster::patient, 1).await;
    let client = served.client_with(patient(), &[0]).await;
    put(&client, b"1").await;
    let (reads, shard) = (client.kv().reads(), shard());
    let options = ReadOptions::local().within(WITHIN);
    let poll = LongPoll::new(2, Bytes::new(), WITHIN, sleep);
    let polls = (0..2049).map(|_| reads.next_changes(&shard, &poll, options));
    let mut polls: FuturesUnordered<_> = polls.collect();
    let refused = polls.next().await.unwrap().unwrap_err();
    assert!(matches!(refused, KvReadError::Read(ReadError::Overloaded { limit: 2048, .. })));
    // This request needs nearly all of the node's capacity for requests.
    client.kv().get(&shard, &vec![7; MESSAGE_BYTES_MAX - 1000], options).await.unwrap();
    put(&client, b"2").await;
    while let Some(page) = polls.next().await {
        assert!(matches!(page, Ok(Changes::Changes { next: 3, .. })), "{page:?}");
    }
    client.close().await;
    served.close().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn cancelled_long_polls_free_their_slots() {
    let served = Served::open_kv(RaftCluster::patient, 1).await;
    let client = served.client_with(patient(), &[0]).await;
    let (reads, shard) = (client.kv().reads(), shard());
    let options = ReadOptions::local().within(WITHIN);
    let poll = LongPoll::new(1, Bytes::new(), WITHIN, sleep);
    let polls = (0..2049).map(|_| reads.next_changes(&shard, &poll, options));
    let mut polls: FuturesUnordered<_> = polls.collect();
    polls.next().await.unwrap().expect_err("all slots are taken");
    drop(polls);
    // This is answered after the cancellations, which are on the same lane.
    client.kv().changes(&shard, 1, b"", 1, options).await.unwrap();
    let short = LongPoll::new(1, Bytes::new(), Duration::from_millis(1), sleep);
    reads.next_changes(&shard, &short, options).await.unwrap();
    client.close().await;
    served.close().await;
}
