//! The stock command operates the data of a program with `Stateless`.

use std::sync::mpsc;

use quorate::{Config, Cursor, Node, Position, Scope, ShardKey, Stateless, SubscribeError};

use crate::common::process::free_addresses;
use crate::common::{Ended, TestDir};

const SMALL_LOG: &str = "log = { segment_bytes = 8_388_608, spares = 1 }";

/// Runs the stock command, checks its exit code, and returns what it has printed.
#[track_caller]
fn quorate(place: &TestDir, code: i32, line: &str) -> String {
    let mut command = place.bare();
    command.env("QUORATE_LOG_SEGMENT_BYTES", "8388608").args(line.split(' '));
    let ended = Ended::of(command);
    assert_eq!(ended.code, code, "{line}: {}{}", ended.out, ended.err);
    ended.out + &ended.err
}

async fn open(place: &TestDir, directory: &str, driver: &str) -> Node<()> {
    let mut config = Config::from_toml(SMALL_LOG).unwrap();
    (config.node.data_dir, config.driver.kind) = (place.path(directory), driver.into());
    Node::open_with(config, Stateless).await.unwrap()
}

async fn append(node: &Node<()>) -> Position {
    let frame = node.frame(&ShardKey::new("acme", "audit").unwrap(), vec![7; 70_000]);
    node.propose(&frame).await.unwrap().into_result().unwrap().position
}

/// Returns the indexes of the frames after the cursor, the last of which is a new one.
async fn follow(node: &Node<()>, from: Cursor) -> Result<Vec<u64>, SubscribeError> {
    let (sender, handled) = mpsc::channel();
    let subscribed = node.subscribe(Scope::All, from, move |frames, _| {
        frames.iter().try_for_each(|it| Ok(sender.send(it.position.index)?))
    });
    let (subscription, last) = (subscribed.await?, append(node).await);
    subscription.wait_handled(last).await.unwrap();
    Ok(handled.try_iter().filter(|index| *index < last.index).collect())
}

#[tokio::test]
async fn data_is_released_switched_and_restored_and_each_unreleased_cursor_stays_valid() {
    let place = TestDir::new();
    let node = open(&place, "data", "local").await;
    let frames = [append(&node).await, append(&node).await, append(&node).await];
    node.close().await.unwrap();

    // A refused release does not lengthen the log, which would make its cursor valid.
    let ahead = Position { index: frames[2].index + 2, ..frames[2] };
    for _ in 0..3 {
        let refusal = quorate(&place, 4, &format!("release {ahead} --data-dir data"));
        assert!(refusal.contains("is not in the history"), "{refusal}");
    }
    assert!(quorate(&place, 2, "release now --data-dir data").contains("--all"));
    quorate(&place, 0, &format!("release {} --data-dir data", frames[0]));
    quorate(&place, 0, "verify --data-dir data");
    quorate(&place, 0, "backup backups --data-dir data");
    quorate(&place, 0, "driver switch --to raft --data-dir data");
    quorate(&place, 0, "restore backups --data-dir restored");

    for (directory, driver) in [("data", "raft"), ("restored", "local")] {
        let node = open(&place, directory, driver).await;
        assert_eq!(follow(&node, Cursor::after([frames[1]])).await, Ok(vec![frames[2].index]));
        let released = follow(&node, Cursor::beginning()).await;
        assert!(matches!(released, Err(SubscribeError::Compacted { .. })), "{released:?}");
        node.close().await.unwrap();
    }
    quorate(&place, 0, "release --all --data-dir restored");
    assert_eq!(open(&place, "restored", "local").await.metrics().groups[0].kept_bytes, 0);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn data_is_recovered_grows_into_a_cluster_and_is_released_by_a_client() {
    let place = TestDir::new();
    let node = open(&place, "data", "raft").await;
    let frames = vec![append(&node).await.index, append(&node).await.index];
    node.close().await.unwrap();
    quorate(&place, 0, "recover --survivor n1 --accept-data-loss --driver raft --data-dir data");
    let nodes = format!("n1={}", free_addresses(1)[0]);
    quorate(&place, 0, &format!("init-cluster --from data --nodes {nodes} --out cluster"));

    let file = Config::builder().file(place.path("cluster/n1/node.toml"));
    let mut config = file.unwrap().build().unwrap();
    (config.log.segment_bytes, config.log.spares) = (8 << 20, 1);
    let node = Node::open_with(config, Stateless).await.unwrap();
    assert_eq!(follow(&node, Cursor::beginning()).await, Ok(frames));
    node.serve_clients().unwrap();
    quorate(&place, 0, "release --all --connect cluster/client/client.toml");
    assert_eq!(node.metrics().groups[0].kept_bytes, 0);
    node.close().await.unwrap();
}
