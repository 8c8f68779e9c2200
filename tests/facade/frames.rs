//! The frame API on one node: propose a frame, get its decision, and handle it.

use std::sync::mpsc;
use std::time::Duration;

use quorate::builtin::{SwitchOptions, drivers};
use quorate::{Config, Cursor, ErrorKind, Node, Position, Scope, ShardKey, Stateless};

const MINUTE: Duration = Duration::from_secs(60);

pub(crate) fn tasks() -> ShardKey {
    ShardKey::new("acme", "tasks").unwrap()
}

/// Proposes a payload until it is accepted.
pub(crate) async fn accept<S>(node: &Node<S>, shard: &ShardKey, payload: &[u8]) -> Position {
    let frame = node.frame(shard, payload.to_vec());
    let propose = || async { node.propose(&frame).await.unwrap().accepted() };
    let accepted = quorate_conformance::until_async("accepted", MINUTE, propose, Option::is_some);
    accepted.await.unwrap().position
}

pub(crate) fn durable(directory: &tempfile::TempDir) -> Config {
    let mut config = Config::in_dir(directory.path().join("data"));
    (config.log.segment_bytes, config.log.spares) = (8 << 20, 1);
    config
}

pub(crate) fn switch(config: &mut Config, to: &str, options: &SwitchOptions) {
    drivers().switch(config, to, options, Some(&|_| Box::new(Stateless))).unwrap();
    config.driver.kind = to.into();
}

#[tokio::test]
async fn any_bytes_reach_the_handler_with_every_driver() {
    for driver in ["local", "raft", "quorum"] {
        let directory = tempfile::tempdir().unwrap();
        let mut config = durable(&directory);
        config.driver.kind = driver.into();
        let node = Node::open_with(config, Stateless).await.unwrap();
        let (sender, handled) = mpsc::channel();
        let subscribed = node.subscribe(Scope::All, Cursor::now(), move |frames, _| {
            frames.iter().try_for_each(|it| Ok(sender.send(it.frame.payload.clone())?))
        });
        let subscription = subscribed.await.unwrap();
        for payload in [&b"{}"[..], b"", b"\x01\xff"] {
            subscription.wait_handled(accept(&node, &tasks(), payload).await).await.unwrap();
            assert_eq!(Vec::from_iter(handled.try_iter()), [payload], "{driver}");
        }
        node.close().await.unwrap();
    }
}

#[tokio::test]
async fn built_in_store_names_the_way_for_other_bytes() {
    let node = Node::open(Config::in_memory()).await.unwrap();
    let error = node.session().unwrap().propose(&tasks(), "{}", MINUTE).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Invalid);
    assert!(error.to_string().contains("Node::open_with(config, Stateless)"), "{error}");
}

#[tokio::test]
async fn groups_without_frames_need_no_position_after_a_switch() {
    let directory = tempfile::tempdir().unwrap();
    let mut config = durable(&directory);
    config.shard.groups = 4;
    let node = Node::open_with(config.clone(), Stateless).await.unwrap();
    let last = accept(&node, &tasks(), b"").await;
    node.close().await.unwrap();
    switch(&mut config, "raft", &SwitchOptions::default());

    let node = Node::open_with(config, Stateless).await.unwrap();
    let mut shards = (0..).map(|it| ShardKey::new("acme", &it.to_string()).unwrap());
    let other = shards.find(|it| node.backend().group(it) != last.group).unwrap();
    let next = accept(&node, &other, b"").await;
    let (sender, handled) = mpsc::channel();
    let subscribed = node.subscribe(Scope::All, Cursor::after([last]), move |frames, _| {
        frames.iter().try_for_each(|it| Ok(sender.send(it.position)?))
    });
    subscribed.await.unwrap().wait_handled(next).await.unwrap();
    assert_eq!(Vec::from_iter(handled.try_iter()), [next]);
    node.close().await.unwrap();
}

#[tokio::test]
async fn history_id_changes_only_with_the_history() {
    let history_id = async |config: &Config| {
        let node = Node::open_with(config.clone(), Stateless).await.unwrap();
        let id = node.backend().admin().history_id(MINUTE).await;
        node.checkpoint(MINUTE).await.unwrap();
        node.close().await.unwrap();
        id
    };
    let directory = tempfile::tempdir().unwrap();
    let mut config = durable(&directory);
    config.node.cluster = "7".repeat(32);
    let first = history_id(&config).await.unwrap();
    assert_eq!(history_id(&config).await, Ok(first));
    let mut options = SwitchOptions::default();
    switch(&mut config, "raft", &options);
    assert_eq!(history_id(&config).await, Ok(first));

    (options.from_this_replica, options.allow_same_driver) = (true, true);
    switch(&mut config, "raft", &options);
    let recovered = history_id(&config).await.unwrap();
    assert_ne!(recovered, first);
    assert_eq!(history_id(&config).await, Ok(recovered));
    std::fs::remove_dir_all(&config.node.data_dir).unwrap();
    assert!(![first, recovered].contains(&history_id(&config).await.unwrap()));
}
