//! `Stateless` keeps frames until they are released. The simulator adds faults and clusters.

use std::os::unix::fs::FileExt as _;
use std::sync::mpsc;
use std::time::Duration;

use quorate::error::AdminError;
use quorate::{
    Accepted, Config, Cursor, ErrorKind, Node, Position, Scope, ShardKey, Stateless,
    SubscribeError, SubscriptionEnd,
};
use quorate_replicator::limits::{FRAME_BYTES_MAX, KEPT_IN_MEMORY_BYTES_MAX};

use crate::frames::{accept, durable, tasks};

const MINUTE: Duration = Duration::from_secs(60);

/// Returns the frames from the cursor up to `last`.
async fn read(
    node: &Node<()>,
    from: Cursor,
    last: Position,
) -> Result<Vec<Accepted>, SubscribeError> {
    let (sender, handled) = mpsc::channel();
    let subscribed = node.subscribe(Scope::All, from, move |frames, _| {
        frames.iter().try_for_each(|it| Ok(sender.send(it.clone())?))
    });
    subscribed.await?.wait_handled(last).await.unwrap();
    Ok(handled.try_iter().collect())
}

fn problems(node: &Node<()>) -> Vec<String> {
    let kinds = node.status().problems.into_iter().map(|it| it.kind);
    kinds.filter(|kind| kind.starts_with("frames_")).collect()
}

/// Closes the node with a checkpoint, and switches its driver, which drops the log.
async fn drop_log(node: Node<()>, config: &mut Config, to: &str) -> Node<()> {
    node.close().await.unwrap();
    crate::frames::switch(config, to, &Default::default());
    Node::open_with(config.clone(), Stateless).await.unwrap()
}

#[tokio::test]
async fn frames_of_any_size_come_from_the_checkpoint_as_they_came_live() {
    let directory = tempfile::tempdir().unwrap();
    let mut config = durable(&directory);
    let mut node = Node::open_with(config.clone(), Stateless).await.unwrap();
    let mut last = None;
    for size in [0, 1, 64_900, 65_000, FRAME_BYTES_MAX, 0] {
        last = Some(accept(&node, &tasks(), &vec![7; size]).await);
    }
    // More frames than one call of a handler takes.
    let many = (0..5000).map(|_| (tasks(), ""));
    node.propose_all(many, MINUTE, |_, _| {}).await.unwrap();
    let last = last.max(Some(accept(&node, &tasks(), b"last").await)).unwrap();
    let live = read(&node, Cursor::beginning(), last).await.unwrap();
    assert_eq!(live.len(), 5007);

    for driver in ["quorum", "raft", "local"] {
        node = drop_log(node, &mut config, driver).await;
        for skipped in [0, 3, 2500, 5006] {
            let from = Cursor::after(live[..skipped].last().map(|it| it.position));
            assert!(
                read(&node, from, last).await.unwrap() == live[skipped..],
                "{driver}, {skipped}"
            );
        }
    }
}

#[tokio::test]
async fn release_reaches_no_handler_and_sends_older_cursors_to_the_copy() {
    let directory = tempfile::tempdir().unwrap();
    let mut config = durable(&directory);
    let node = Node::open_with(config.clone(), Stateless).await.unwrap();
    let released = Cursor::after([accept(&node, &tasks(), b"old").await]);
    for cursor in [&released, &released, &Cursor::beginning()] {
        node.release(cursor).await.unwrap();
    }
    // The organisation of the releases is an ordinary one for other payloads.
    let last = accept(&node, &ShardKey::new("quorate", "0").unwrap(), b"new").await;
    let positions = |frames: Vec<Accepted>| Vec::from_iter(frames.iter().map(|it| it.position));
    assert_eq!(read(&node, released.clone(), last).await.map(positions), Ok(vec![last]));

    let node = drop_log(node, &mut config, "raft").await;
    assert_eq!(read(&node, released, last).await.map(positions), Ok(vec![last]));
    let error = read(&node, Cursor::beginning(), last).await.unwrap_err();
    assert!(matches!(error, SubscribeError::Compacted { snapshot: None, .. }), "{error}");
    assert!(error.to_string().contains("copy of the handler's store"), "{error}");
}

#[tokio::test]
async fn release_of_a_foreign_cursor_or_without_kept_frames_is_refused() {
    let node = Node::open_with(Config::in_memory(), Stateless).await.unwrap();
    let last = accept(&node, &tasks(), b"kept").await;
    for position in [
        Position { index: last.index + 100, ..last },
        Position { epoch: last.epoch + 1, ..last },
        Position { group: quorate::GroupId::new(1), ..last },
    ] {
        let outcome = node.replicator().release(&Cursor::after([position])).await;
        assert!(matches!(outcome, Err(AdminError::Refused { .. })), "{position}: {outcome:?}");
    }
    assert!(node.metrics().groups[0].kept_bytes > 0);
    node.release(&Cursor::now()).await.unwrap();
    assert_eq!(node.metrics().groups[0].kept_bytes, 0);

    let store = Node::open(Config::in_memory()).await.unwrap();
    let error = store.release(&Cursor::now()).await.unwrap_err();
    assert!(error.to_string().contains("only `Stateless`"), "{error}");
}

#[tokio::test]
async fn node_in_memory_refuses_frames_at_its_limit_until_a_release() {
    let node = Node::open_with(Config::in_memory(), Stateless).await.unwrap();
    let payload = bytes::Bytes::from(vec![7; FRAME_BYTES_MAX]);
    let mut positions = Vec::new();
    let error = loop {
        match node.propose(&node.frame(&tasks(), payload.clone())).await {
            Ok(decision) => positions.extend(decision.accepted().map(|it| it.position)),
            Err(error) => break error,
        }
        assert!(positions.len() <= 256);
    };
    assert_eq!((positions.len() * FRAME_BYTES_MAX) as u64, KEPT_IN_MEMORY_BYTES_MAX);
    assert!(!error.may_commit() && error.to_string().contains("`release`"), "{error}");
    assert_ne!(error.kind(), ErrorKind::OutcomeUnknown);
    assert_eq!(problems(&node), ["frames_unreleased"]);
    assert_eq!(
        read(&node, Cursor::beginning(), positions[0]).await.unwrap()[0].position,
        positions[0]
    );

    node.release(&Cursor::after([positions[99]])).await.unwrap();
    accept(&node, &tasks(), b"again").await;
    assert_eq!(problems(&node), [""; 0]);
}

#[tokio::test]
async fn only_stateless_rises_to_version_7_and_a_node_that_is_held_back_says_so() {
    let store = Node::open(Config::in_memory()).await.unwrap();
    store.kv().put(&tasks(), b"key", b"value", Default::default()).await.unwrap();
    assert_eq!(store.status().groups[0].protocol, Some(6));

    let directory = tempfile::tempdir().unwrap();
    let mut config = durable(&directory);
    config.node.protocol_max = 6;
    let node = Node::open_with(config, Stateless).await.unwrap();
    let old = Cursor::after([accept(&node, &tasks(), b"old").await]);
    assert_eq!(problems(&node), ["frames_not_kept"]);
    let error = node.release(&old).await.unwrap_err();
    assert!(error.to_string().contains("unset their node.protocol_max"), "{error}");
    node.close().await.unwrap();

    let node = Node::open_with(durable(&directory), Stateless).await.unwrap();
    assert_eq!((node.status().groups[0].protocol, problems(&node)), (Some(6), vec![]));
    node.release(&old).await.unwrap();
    assert_eq!(node.status().groups[0].protocol, Some(7));
}

#[tokio::test]
async fn cursor_that_is_wrong_in_one_group_releases_nothing_in_the_others() {
    let mut config = Config::in_memory();
    config.shard.groups = 2;
    let node = Node::open_with(config, Stateless).await.unwrap();
    let valid = accept(&node, &tasks(), b"kept").await;
    let group = quorate::GroupId::new(1 - valid.group.number());
    node.release(&Cursor::after([valid, Position { group, index: 999, ..valid }]))
        .await
        .unwrap_err();
    assert!(node.metrics().groups[valid.group.number() as usize].kept_bytes > 0);
}

#[tokio::test]
async fn damaged_page_ends_the_subscription_before_any_later_frame() {
    let directory = tempfile::tempdir().unwrap();
    let mut config = durable(&directory);
    let node = Node::open_with(config.clone(), Stateless).await.unwrap();
    let mut last = None;
    // The cache of the checkpoint holds half of these.
    for number in 1..=u8::MAX {
        last = Some(accept(&node, &tasks(), &[number; 60_000]).await);
    }
    let node = drop_log(node, &mut config, "raft").await;
    let path = config.node.data_dir.join("switched-1/checkpoint/g0.redb");
    let (bytes, file) = (std::fs::read(&path), std::fs::File::options().write(true).open(&path));
    let is_payload = |block: &[u8]| block[0] >= 50 && *block == [block[0]; 4096];
    for (block, _) in (0..).zip(bytes.unwrap().chunks(4096)).filter(|(_, it)| is_payload(it)) {
        file.as_ref().unwrap().write_all_at(&[0], block * 4096).unwrap();
    }

    let (sender, handled) = mpsc::channel();
    let subscribed = node.subscribe(Scope::All, Cursor::beginning(), move |frames, _| {
        frames.iter().try_for_each(|it| Ok(sender.send(it.frame.payload.clone())?))
    });
    let subscription = subscribed.await.unwrap();
    subscription.wait_handled(last.unwrap()).await.unwrap_err();
    let end = subscription.ended().await;
    assert!(matches!(end, SubscriptionEnd::Faulted { .. }), "{end}");
    for (number, payload) in (1..=u8::MAX).zip(handled.try_iter()) {
        assert!(payload == [number; 60_000][..], "frame {number}");
    }
}
