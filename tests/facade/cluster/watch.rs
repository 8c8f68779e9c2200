//! Watches of embedded nodes. Time is paused, so a timer would show as elapsed time.

use std::sync::Arc;
use std::time::Duration;

use quorate::error::ReadError;
use quorate::kv::{KvReadError, PutOptions, Transaction, TransactionOp};
use quorate::testing::TokioClock;
use quorate::watch::{Watch, WatchCursor, WatchError, WatchEvent, WatchOptions};
use quorate::{Config, Node, NodeBuilder};
use tokio::time::{Instant, sleep, timeout};

use super::{MINUTE, id, nodes, put, raft, shard};

async fn single(settings: &str) -> Node {
    let config = Config::from_toml(&format!("node.durability = 'memory'\n{settings}")).unwrap();
    NodeBuilder::new(config).clock(Arc::new(TokioClock::new())).open().await.unwrap()
}

async fn transact(node: &Node, keys: &[&[u8]]) {
    let put = |key| TransactionOp::Put { key, value: b"", ttl_ms: None };
    let then = keys.iter().copied().map(put).collect();
    let transaction = Transaction { then, ..Transaction::default() };
    assert!(node.kv().transaction(&shard(), transaction, MINUTE).await.unwrap().reply.succeeded);
}

/// Returns the next event as text.
async fn next(watch: &mut Watch) -> String {
    match timeout(MINUTE, watch.next()).await.unwrap().unwrap() {
        WatchEvent::Change { change, cursor, .. } => {
            assert_eq!((watch.cursor(), cursor.revision()), (cursor, change.revision));
            let verb = if change.entry.is_some() { "put" } else { "delete" };
            format!("{cursor} {verb} {}", change.key.escape_ascii())
        }
        WatchEvent::Progress { cursor, .. } => format!("{cursor} progress"),
        WatchEvent::Lagging { behind, .. } => format!("{behind} behind"),
        WatchEvent::Stale { .. } => "stale".into(),
        other => panic!("{other:?}"),
    }
}

async fn assert_next(watch: &mut Watch, expected: &[&str]) {
    for expected in expected {
        assert_eq!(next(watch).await, *expected);
    }
}

#[tokio::test(start_paused = true)]
async fn changes_arrive_at_once_and_progress_at_the_interval() {
    let node = single("").await;
    put(&node, PutOptions::default()).await;
    let mut watch = node.watch(&shard(), WatchOptions::default().prefix(b"k")).await.unwrap();
    let start = Instant::now();
    assert_next(&mut watch, &["1 progress"]).await;
    // A cancelled call loses nothing.
    assert!(timeout(Duration::from_secs(1), watch.next()).await.is_err());
    let write = put(&node, PutOptions::default().ttl_ms(2000));
    tokio::join!(assert_next(&mut watch, &["2 put key"]), write);
    assert_eq!(start.elapsed().as_secs(), 1);
    assert_next(&mut watch, &["3 delete key"]).await;
    assert_eq!(start.elapsed().as_secs(), 3);
    transact(&node, &[b"other"]).await;
    assert_next(&mut watch, &["4 progress"]).await;
    assert_eq!(start.elapsed().as_secs(), 5);

    let (closed, _) = tokio::join!(watch.next(), node.close());
    assert_eq!(closed, Err(WatchError::Read(KvReadError::Read(ReadError::Closed))));
    assert_eq!(start.elapsed().as_secs(), 5);
}

#[tokio::test(start_paused = true)]
async fn watch_resumes_on_any_node_after_any_event() {
    let cluster = raft("").await;
    let nodes: [_; 3] = nodes(&cluster);
    transact(nodes[0], &[b"k1"]).await;
    transact(nodes[0], &[b"k2", b"other", b"k2", b"k3", b"other"]).await;
    transact(nodes[0], &[b"other"]).await;
    let mut cursor = WatchCursor::after(0);
    let events = ["1 put k1", "2.1 put k2", "2.2 put k2", "2 put k3", "3 progress"];
    for (node, expected) in nodes.iter().cycle().zip(events) {
        let options = WatchOptions::default().prefix(b"k").after(cursor);
        let mut watch = node.watch(&shard(), options).await.unwrap();
        assert_eq!((watch.cursor(), next(&mut watch).await), (cursor, expected.into()));
        cursor = watch.cursor().to_string().parse().unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn watch_on_a_partitioned_node_reports_it_and_then_catches_up() {
    // The leader, and a follower.
    for cut_off in [0, 1] {
        let cluster = raft("").await;
        let nodes: [_; 3] = nodes(&cluster);
        let mut watch = nodes[cut_off].watch(&shard(), WatchOptions::default()).await.unwrap();
        assert_next(&mut watch, &["0 progress"]).await;
        cluster.hub().disconnect(id(nodes[cut_off]));
        sleep(Duration::from_secs(4)).await;
        put(nodes[2], PutOptions::default().within(MINUTE)).await;
        assert_next(&mut watch, &["stale", "stale"]).await;
        cluster.hub().reconnect(id(nodes[cut_off]));
        assert_next(&mut watch, &["1 put key", "1 progress"]).await;
    }
}

#[tokio::test(start_paused = true)]
async fn slow_reader_learns_that_it_lags_and_then_that_it_is_too_late() {
    let node = single("retain.history_bytes = 1_000_000").await;
    let write = async |transactions| {
        for _ in 0..transactions {
            transact(&node, &[&b"key"[..]; 100]).await;
        }
    };
    let mut watch = node.watch(&shard(), WatchOptions::default()).await.unwrap();
    write(25).await;
    assert_next(&mut watch, &["0 progress", "25 behind", "1.1 put key"]).await;
    for _ in 1..2499 {
        assert!(next(&mut watch).await.ends_with("put key"));
    }
    assert_next(&mut watch, &["25 put key", "25 progress"]).await;

    write(100).await;
    let error = watch.next().await.unwrap_err();
    let WatchError::Compacted { wanted: 26, oldest } = error else { panic!("{error}") };
    let from = async |from| node.watch(&shard(), WatchOptions::default().from_revision(from)).await;
    assert!(matches!(from(oldest - 1).await, Err(WatchError::Compacted { .. })));
    assert!(from(oldest).await.is_ok());
}

#[tokio::test(start_paused = true)]
async fn impossible_starts_are_refused() {
    let node = single("").await;
    put(&node, PutOptions::default()).await;
    let start = async |options| node.watch(&shard(), options).await.map(drop);
    let after = |text: &str| WatchOptions::default().after(text.parse().unwrap());
    assert_eq!(start(after("1")).await, Ok(()));
    for (text, cursor) in [("2", 2), ("2.1", 2), ("18446744073709551615", u64::MAX)] {
        assert_eq!(start(after(text)).await, Err(WatchError::Ahead { cursor, revision: 1 }));
    }
    let long = WatchOptions::default().prefix(&[0; 4097]);
    assert!(matches!(start(long).await, Err(WatchError::PrefixTooLong { .. })));
    for text in ["", "x", "-1", "0.1", "1.0", "1.", ".1", "1.1.1", "1.4294967296"] {
        assert!(text.parse::<WatchCursor>().is_err(), "{text}");
    }
}
