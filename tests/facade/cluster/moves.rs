//! A namespace moves between the groups of a Raft cluster that serves it.

use std::time::Duration;

use quorate::kv::{PutOptions, ReadOptions};
use quorate::lock::LockOptions;
use quorate::watch::{WatchEvent, WatchOptions};
use quorate::{GroupId, Node};
use tokio::time::sleep;

use super::{MINUTE, has_key, nodes, put, raft, shard};

const WRITES: u64 = 20;

/// Writes at a pace that spreads the writes over several moves. Returns their revisions.
async fn write(node: &Node) -> Vec<u64> {
    let (shard, mut revisions) = (shard(), Vec::new());
    for _ in 0..WRITES {
        let put = node.kv().put(&shard, b"counter", b"", PutOptions::default().within(MINUTE));
        revisions.push(put.await.unwrap().revision);
        sleep(Duration::from_millis(10)).await;
    }
    revisions
}

#[tokio::test(start_paused = true)]
async fn writes_watches_locks_and_expiry_continue_over_moves() {
    let cluster = raft("shard = { groups = 2, added_groups = 1 }").await;
    let [one, two, three] = nodes(&cluster);
    let shard = shard();
    put(one, PutOptions::default().ttl_ms(60_000)).await;
    let guard = two.locks().acquire(&shard, "job", LockOptions::default()).await.unwrap();
    let watch = three.watch(&shard, WatchOptions::default().prefix(b"counter"));
    let mut watch = watch.await.unwrap();
    let moving = async {
        for to in [2, 1, 0, 2] {
            sleep(Duration::from_millis(35)).await;
            two.moves().page_bytes(64).move_to(&shard, GroupId::new(to), MINUTE).await.unwrap();
        }
    };
    let (mut written, more, ()) = tokio::join!(write(one), write(three), moving);
    written.extend(more);
    written.sort_unstable();
    let mut watched = Vec::new();
    while watched.len() < written.len() {
        if let WatchEvent::Change { change, .. } = watch.next().await.unwrap() {
            watched.push(change.revision);
        }
    }
    assert_eq!(watched, written);

    sleep(Duration::from_secs(55)).await;
    assert!(has_key(three, ReadOptions::default()).await);
    sleep(Duration::from_secs(10)).await;
    assert!(!has_key(three, ReadOptions::default()).await);
    assert!(one.locks().check(&shard, "job", guard.token()).await.unwrap());
    assert!(guard.release().await.unwrap());
    for node in [one, two, three] {
        node.close().await.unwrap();
    }
}
