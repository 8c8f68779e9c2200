//! Handlers, streams and typed commands at nodes that lag, and in scopes that are quiet.

use std::sync::mpsc;
use std::time::Duration;

use futures_util::StreamExt as _;
use quorate::error::WaitError;
use quorate::kv::Op;
use quorate::state::{Context, Replicated};
use quorate::testing::Cluster;
use quorate::{
    Cursor, Decision, ErrorKind, GroupId, Node, Position, ReplicatorExt as _, Scope, ShardKey,
};
use quorate_conformance::until;
use tokio::time::sleep;

use super::{MINUTE, id, nodes, raft, raft_with, shard};

#[derive(Default, serde::Serialize, serde::Deserialize)]
struct Sum(u64);

impl Replicated for Sum {
    const NAME: &str = "sum";
    type Command = u64;
    type Reply = ();

    fn apply(&mut self, step: u64, _: &Context) {
        self.0 += step;
    }
}

async fn put(node: &Node, shard: &ShardKey) -> Position {
    let decision = node.propose(&node.frame(shard, Op::put(b"key", b"").encode())).await;
    decision.unwrap().accepted().unwrap().position
}

#[tokio::test(start_paused = true)]
async fn frame_is_applied_once_however_often_it_is_proposed() {
    let cluster = raft("").await;
    let [first, second] = nodes(&cluster);
    put(first, &shard()).await;
    let mut stream = first.replicator().accepted(Scope::All, Cursor::now()).await.unwrap();
    let frame = first.frame(&shard(), Op::put(b"key", b"").encode());
    cluster.partition(&[id(first)]);
    assert_eq!(first.propose(&frame).await.unwrap(), Decision::Timeout);
    cluster.heal();
    first.ready(MINUTE).await.unwrap();
    let commit = first.propose(&frame).await.unwrap().accepted().unwrap();
    assert_eq!(second.propose(&frame).await.unwrap(), Decision::Accept(commit.clone()));
    for position in [commit.position, put(first, &shard()).await] {
        assert_eq!(stream.next().await.unwrap().position, position);
    }
}

#[tokio::test(start_paused = true)]
async fn lagging_node_catches_up_with_a_cursor_or_says_that_it_cannot() {
    let cluster = raft_with(Cluster::builder("raft", 3).register::<Sum>(), "").await;
    let [first, _, third] = nodes(&cluster);
    let (sum, lagging) = (first.state::<Sum>(&shard()), third.state::<Sum>(&shard()));
    sum.propose(1).await.unwrap();
    cluster.partition(&[id(third)]);
    sum.propose(2).await.unwrap();
    let ((), cursor) = sum.read_with_cursor(|_| ()).await.unwrap();
    let error = lagging.commands(cursor.clone()).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
    sum.propose(3).await.unwrap();
    cluster.heal();
    assert_eq!(lagging.commands(cursor).await.unwrap().next().await.unwrap().command, 3);
}

#[tokio::test(start_paused = true)]
async fn cursor_of_a_stream_is_complete_and_exact_after_each_frame() {
    let cluster = raft("shard.groups = 4").await;
    let [node] = nodes(&cluster);
    let open = async |from| node.replicator().accepted(Scope::All, from).await.unwrap();
    let mut stored = open(Cursor::now()).await.cursor();
    let (mut accepted, mut read) = (Vec::new(), Vec::new());
    for name in 0..12 {
        accepted.push(put(node, &ShardKey::new("acme", &name.to_string()).unwrap()).await);
    }
    for _ in &accepted {
        let mut stream = open(stored).await;
        read.push(stream.next().await.unwrap().position);
        stored = stream.cursor();
    }
    accepted.sort();
    read.sort_by_key(|position| position.group);
    assert_eq!(read, accepted);
}

#[cfg(feature = "quic")]
#[tokio::test(start_paused = true)]
async fn revoked_subscriber_gets_no_cursor_past_the_frames_that_it_lacks() {
    use std::sync::Arc;

    use quorate::access::Right;

    let cluster = raft("").await;
    let [node] = nodes(&cluster);
    let (access, all) = (node.access(), || "*".parse().unwrap());
    access.grant("root", all(), &Right::ALL, MINUTE).await.unwrap();
    access.grant("ann", all(), &[Right::Watch], MINUTE).await.unwrap();
    let (ann, (sender, stored)) =
        (Arc::clone(node.authorizer("ann").kv().unwrap().session().backend()), mpsc::channel());
    let ann = <dyn quorate::Replicator>::over(ann).unwrap();
    let scope = || Scope::Shard(shard());
    let subscribed =
        ann.subscribe_fn(scope(), Cursor::now(), move |_, it| Ok(sender.send(it.clone())?));
    let subscription = subscribed.await.unwrap();
    let mut stream = ann.accepted(scope(), Cursor::now()).await.unwrap();
    access.revoke("ann", all(), &[Right::Watch], MINUTE).await.unwrap();
    let withheld = put(node, &shard()).await;
    assert_eq!(subscription.wait_handled(withheld).await.unwrap_err().kind(), ErrorKind::Denied);
    assert_eq!(tokio::time::timeout(MINUTE, stream.next()).await, Ok(None));
    assert!(stored.try_iter().chain([stream.cursor()]).all(|cursor| !cursor.covers(withheld)));
}

#[tokio::test(start_paused = true)]
async fn quiet_handler_is_called_once_a_second_and_not_while_the_node_is_idle() {
    let cluster = raft("").await;
    let ([node], (sender, stored)) = (nodes(&cluster), mpsc::channel());
    let scope = Scope::Org("quiet".into());
    let subscribed =
        node.subscribe(scope, Cursor::now(), move |_, it| Ok(sender.send(it.clone())?));
    let _subscription = subscribed.await.unwrap();
    for _ in 0..30 {
        put(node, &shard()).await;
        sleep(Duration::from_millis(100)).await;
    }
    let last = put(node, &shard()).await;
    sleep(MINUTE).await;
    let stored = Vec::from_iter(stored.try_iter());
    assert!((4..=6).contains(&stored.len()) && stored.last().unwrap().covers(last), "{stored:?}");
}

#[tokio::test(start_paused = true)]
async fn failed_subscription_is_a_problem_until_it_is_dropped() {
    let cluster = raft("shard.groups = 2").await;
    let [node] = nodes(&cluster);
    let has_problem = || node.status().problems.iter().any(|it| it.kind == "subscription_failed");
    let subscribed = node.subscribe(Scope::Shard(shard()), Cursor::now(), |frames, _| {
        if frames.is_empty() { Ok(()) } else { Err("the store is busy".into()) }
    });
    let subscription = subscribed.await.unwrap();
    assert!(!has_problem());
    let position = put(node, &shard()).await;
    let error = subscription.wait_handled(position).await.unwrap_err();
    assert!(error.to_string().contains("the store is busy") && has_problem(), "{error}");
    let group = GroupId::new(1 - position.group.number());
    let elsewhere = subscription.wait_handled(Position { group, ..position }).await;
    assert_eq!(elsewhere, Err(WaitError::OtherGroup(group)));
    drop(subscription);
    until("the problem ends", MINUTE, has_problem, |has| !has).await;
}
