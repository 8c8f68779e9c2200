//! Namespaces move between the groups of one node.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate::access::{Caller, Right};
use quorate::builtin::{SwitchOptions, drivers};
use quorate::error::ProposeError;
use quorate::events::{Append, Appended, Place};
use quorate::frame::{Moved, SessionId};
use quorate::kv::{Op, OrgReadOptions, PutOptions, ReadOptions, Scan};
use quorate::limits::FRAME_BYTES_MAX;
use quorate::lock::LockOptions;
use quorate::moves::{MoveError, Moves};
use quorate::shard::envelope::{encode_op, open_answer};
use quorate::{
    Config, Cursor, Decision, Frame, FrameId, GroupId, Kv, Node, ReplicatorExt as _, Scope,
    Session, SessionError, ShardKey, SubscriptionEnd,
};
use serde::Serialize;

const WITHIN: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(60 * 60);
const HOME: GroupId = GroupId::new(0);
const ADDED: GroupId = GroupId::new(1);

fn shard() -> ShardKey {
    ShardKey::new("acme", "orders").unwrap()
}

fn config(directory: &Path, added_groups: u32) -> Config {
    let mut config = Config::in_dir(directory.join("n1"));
    config.log.segment_bytes = 8 << 20;
    config.shard.added_groups = added_groups;
    config
}

/// Opens a node with a home group and two added ones, and writes to the namespace.
async fn in_memory() -> Node {
    let mut config = Config::in_memory();
    config.shard.added_groups = 2;
    let node = Node::open(config).await.unwrap();
    put(node.kv(), &shard(), b"first").await;
    node
}

/// Returns the group that applied the write, and its revision.
async fn put(kv: &Kv, shard: &ShardKey, value: &[u8]) -> (GroupId, u64) {
    let done = kv.put(shard, b"key", value, PutOptions::default().within(WITHIN)).await.unwrap();
    (done.position.group, done.revision)
}

fn read() -> ReadOptions {
    ReadOptions::default().within(WITHIN)
}

#[derive(Serialize)]
enum Step {
    Prepare {
        source: GroupId,
    },
    Fence {
        epoch: u64,
        target: GroupId,
    },
    Read {
        epoch: u64,
        at: (Bytes, u64),
        bytes_max: u32,
    },
    /// The encoded page replaces the last byte.
    Copy(()),
    Release {
        epoch: u64,
    },
}

impl Step {
    fn encode(&self) -> Bytes {
        encode_op(130, self)
    }
}

/// Proposes a step of a move, and returns the body of its reply.
async fn step(node: &Node, group: GroupId, step: Bytes) -> Vec<u8> {
    let commit = node.kv().session().propose(&shard().in_group(group), step, WITHIN).await;
    let quorate::Reply::Known(reply) = commit.unwrap().reply else { panic!("no reply") };
    open_answer(&reply).unwrap().unwrap().to_vec()
}

/// Leaves a move to the added group as a mover does that crashes after the fence.
async fn fence(node: &Node) {
    step(node, ADDED, Step::Prepare { source: HOME }.encode()).await;
    step(node, HOME, Step::Fence { epoch: 1, target: ADDED }.encode()).await;
}

#[tokio::test]
async fn recovery_gives_a_namespace_with_a_torn_move_one_owner() {
    let ahead = in_memory().await;
    fence(&ahead).await;
    let page = step(
        &ahead,
        HOME,
        Step::Read { epoch: 1, at: Default::default(), bytes_max: 4096 }.encode(),
    )
    .await;
    let copy = Bytes::from([Step::Copy(()).encode().split_last().unwrap().1, &page].concat());
    for (lags, value) in [
        ("neither", Some("old")),
        ("target", None),
        ("source", Some("first")),
        ("source, far", Some("first")),
    ] {
        let directory = tempfile::tempdir().unwrap();
        let config = config(directory.path(), 1);
        let node = Node::open(config.clone()).await.unwrap();
        if lags != "source, far" {
            put(node.kv(), &shard(), b"old").await;
        }
        if lags.starts_with("source") {
            step(&node, ADDED, Step::Prepare { source: HOME }.encode()).await;
            step(&node, ADDED, copy.clone()).await;
        } else {
            fence(&node).await;
        }
        if lags == "target" {
            step(&node, HOME, Step::Release { epoch: 1 }.encode()).await;
        }
        node.close().await.unwrap();

        let mut options = SwitchOptions::default();
        (options.from_this_replica, options.allow_same_driver) = (true, true);
        drivers().switch(&config, "local", &options, None).unwrap();
        let node = Node::open(config).await.unwrap();
        let moves = Moves::new(node.kv().clone());
        for group in [ADDED, HOME, ADDED] {
            let got = node.kv().get(&shard(), b"key", read()).await.unwrap();
            assert_eq!(got.entry.map(|it| it.value), value.map(Bytes::from), "{lags}");
            moves.move_to(&shard(), group, WITHIN).await.unwrap();
        }
        assert_eq!(put(node.kv(), &shard(), b"new").await.0, ADDED);
        node.close().await.unwrap();
    }
}

#[tokio::test]
async fn namespace_keeps_its_state_in_an_added_group_and_over_a_restart() {
    let (directory, shard) = (tempfile::tempdir().unwrap(), shard());
    let node = Node::open(config(directory.path(), 0)).await.unwrap();
    let largest = vec![7; FRAME_BYTES_MAX - 32];
    let options = PutOptions::default().within(WITHIN);
    node.kv().put(&shard, b"large", &largest, options.ttl_ms(3_600_000)).await.unwrap();
    let append = Append::default().event("paid");
    let appended = node.event_store().append(&shard, "17", None, &append).await.unwrap();
    assert!(matches!(appended, Appended::Done { last: 1, .. }), "{appended:?}");
    let guard = node.locks().acquire(&shard, "job", LockOptions::default().ttl(HOUR)).await;
    let token = guard.unwrap().detach();
    let (_, revision) = put(node.kv(), &shard, b"first").await;
    let state = async |node: &Node| {
        (
            node.kv().scan(&shard, &Scan::all(), read()).await.unwrap(),
            node.kv().changes(&shard, revision, b"", 10, read()).await.unwrap(),
            node.event_store().feed(&shard, Place::default(), 10, read()).await.unwrap(),
            node.locks().get(&shard, "job", read()).await.unwrap(),
        )
    };
    let before = state(&node).await;
    node.close().await.unwrap();

    let node = Node::open(config(directory.path(), 1)).await.unwrap();
    node.moves().move_to(&shard, ADDED, WITHIN).await.unwrap();
    assert!(state(&node).await == before);
    assert_eq!(node.shards().state_limits()[0].bytes, quorate::shard::limits::NAMESPACE_BYTES);
    node.close().await.unwrap();

    let error = Node::open(config(directory.path(), 0)).await.unwrap_err();
    assert!(error.to_string().contains("configure added_groups = 1"), "{error}");
    let mut config = config(directory.path(), 1);
    if cfg!(feature = "raft") {
        let options = SwitchOptions::default();
        let report = drivers().switch(&config, "raft", &options, None).unwrap();
        assert_eq!(report.namespaces.len(), 1);
        config.driver.kind = "raft".into();
    }
    let node = Node::open(config).await.unwrap();
    assert!(state(&node).await == before);
    assert_eq!(put(node.kv(), &shard, b"second").await, (ADDED, revision + 1));
    assert!(node.locks().release_token(&shard, "job", token).await.unwrap());
    node.close().await.unwrap();
}

#[tokio::test]
async fn interrupted_move_serves_reads_and_holds_writes_until_it_is_finished_or_cancelled() {
    for is_cancelled in [false, true] {
        let (node, shard) = (in_memory().await, shard());
        let (moves, session) = (node.moves(), node.kv().session());
        fence(&node).await;
        assert_eq!(node.kv().get(&shard, b"key", read()).await.unwrap().revision, 1);
        assert_eq!(moves.locations(WITHIN).await.unwrap()[0].moving_to, Some(ADDED));
        let [problem] = &node.status().problems[..] else { panic!("{:?}", node.status()) };
        assert!(problem.kind == "move_unfinished" && problem.blocks_writes, "{problem:?}");
        let other = moves.move_to(&shard, GroupId::new(2), WITHIN).await;
        assert!(matches!(other, Err(MoveError::Busy { to: ADDED, .. })), "{other:?}");
        let write = session.propose(&shard, Op::put(b"key", b"held").encode(), Duration::ZERO);
        let Err(SessionError::Unknown { attempt, .. }) = write.await else { panic!("not held") };

        let expected = if is_cancelled { HOME } else { ADDED };
        let end = async {
            match is_cancelled {
                true => assert_eq!(moves.cancel(&shard, WITHIN).await.unwrap(), HOME),
                false => moves.move_to(&shard, ADDED, WITHIN).await.unwrap(),
            }
        };
        let (written, ()) = tokio::join!(session.resume(*attempt, WITHIN), end);
        assert_eq!(written.unwrap().position.group, expected);
        assert_eq!(put(node.kv(), &shard, b"next").await, (expected, 3));
        let location = moves.locate(&shard, WITHIN).await.unwrap();
        assert_eq!((location.group, location.moving_to), (expected, None));
        assert_eq!(node.status().problems, []);
    }
}

#[tokio::test]
async fn retry_after_a_move_gets_the_answer_of_the_old_group() {
    let (node, shard) = (in_memory().await, shard());
    let session = node.kv().session();
    let attempt = session.begin(&shard, Op::put(b"key", b"once").encode(), None);
    let first = session.resume(attempt.clone(), WITHIN).await.unwrap();
    node.moves().move_to(&shard, ADDED, WITHIN).await.unwrap();
    assert_eq!(put(node.kv(), &shard, b"later").await, (ADDED, 3));
    assert_eq!(session.resume(attempt, WITHIN).await.unwrap(), first);
    assert_eq!(put(node.kv(), &shard, b"last").await, (ADDED, 4));
}

#[tokio::test]
async fn frames_and_subscriptions_without_an_address_learn_of_the_move() {
    let (node, shard) = (in_memory().await, shard());
    let replicator = node.backend();
    node.moves().move_to(&shard, ADDED, WITHIN).await.unwrap();
    let ends =
        node.replicator().accepted(Scope::Shard(shard.clone()), Cursor::now()).await.unwrap();
    let end = ends.subscription().ended().await;
    assert!(matches!(&end, SubscriptionEnd::Failed { error, .. } if error.contains("to g1")));

    let session = SessionId::random().unwrap();
    let propose = async |shard: ShardKey| {
        let _ = replicator.propose(Frame::open_session(session, shard.clone()), WITHIN).await?;
        let put = Op::put(b"key", b"raw").encode();
        replicator.propose(Frame::new(FrameId { session, serial: 1 }, shard, put), WITHIN).await
    };
    let Ok(Decision::Reject(rejection)) = propose(shard.clone()).await else { panic!("accepted") };
    assert_eq!(Moved::from_rejection(&rejection), Some(Moved::to(ADDED)));
    assert!(matches!(propose(shard.in_group(ADDED)).await, Ok(Decision::Accept(_))));
    for stranger in [2, 3, u32::MAX] {
        let refused = propose(shard.in_group(GroupId::new(stranger))).await;
        assert!(matches!(refused, Err(ProposeError::Invalid { .. })), "{refused:?}");
    }
}

#[tokio::test]
async fn stored_cursor_never_passes_a_move_although_the_namespace_has_returned() {
    use futures_util::StreamExt as _;

    let (node, shard) = (in_memory().await, shard());
    for _ in 0..2 {
        for group in [ADDED, HOME] {
            node.moves().move_to(&shard, group, WITHIN).await.unwrap();
            put(node.kv(), &shard, b"after").await;
        }
        let mut stored = Cursor::beginning();
        for expected in [1, 0] {
            let stream = node.replicator().accepted(Scope::Shard(shard.clone()), stored).await;
            let mut stream = stream.unwrap();
            let frames =
                tokio::time::timeout(WITHIN, stream.by_ref().collect::<Vec<_>>()).await.unwrap();
            let puts = frames
                .iter()
                .filter(|it| matches!(Op::decode(&it.frame.payload), Ok(Op::Put { .. })));
            assert_eq!(puts.count(), expected);
            assert!(stream.subscription().ended().await.to_string().contains("has moved"));
            stored = stream.cursor();
        }
    }
}

#[tokio::test]
async fn impossible_moves_are_refused_and_hold_no_write() {
    let (node, shard) = (in_memory().await, shard());
    let system = ShardKey::new("quorate", "bench").unwrap();
    put(node.kv(), &system, b"").await;
    let limit = encode_op(101, &(Some(1100),));
    node.kv().session().propose(&system.in_group(ADDED), limit, WITHIN).await.unwrap();
    for (shard, to, expected) in [
        (&shard, 1, "raise the state limit"),
        (&shard, 3, "no such group"),
        (&system, 2, "cannot move"),
        (&ShardKey::new("acme", "nothing").unwrap(), 2, "there is no namespace"),
    ] {
        let error = node.moves().move_to(shard, GroupId::new(to), WITHIN).await.unwrap_err();
        assert!(error.to_string().contains(expected), "{error}");
    }
    // A target that fills up after the fence declines.
    fence(&node).await;
    let error = node.moves().move_to(&shard, ADDED, WITHIN).await.unwrap_err();
    assert!(matches!(error, MoveError::Refused { .. }), "{error}");
    assert_eq!(put(node.kv(), &shard, b"second").await, (HOME, 2));
}

#[tokio::test]
async fn rebalance_gives_each_added_group_its_share_and_lists_each_namespace_once() {
    let node = in_memory().await;
    for number in 0..9 {
        put(node.kv(), &ShardKey::new("acme", &number.to_string()).unwrap(), b"").await;
    }
    let moves = node.moves();
    for to in [ADDED, GroupId::new(2)] {
        let plan = moves.plan_rebalance(to, WITHIN).await.unwrap();
        assert_eq!(plan.len(), 3);
        for shard in plan {
            moves.move_to(&shard, to, WITHIN).await.unwrap();
        }
        assert!(moves.plan_rebalance(to, WITHIN).await.unwrap().is_empty());
    }
    let options = OrgReadOptions::default().within(WITHIN);
    let page = node.kv().scan_org("acme", &Scan::all(), options).await.unwrap();
    assert_eq!((page.parts.len(), node.shards().count()), (10, 10));
}

#[tokio::test]
async fn only_administrators_move_and_an_added_group_enforces_the_rules() {
    let (directory, shard) = (tempfile::tempdir().unwrap(), shard());
    let node = Node::open(config(directory.path(), 0)).await.unwrap();
    let rights = [Right::Read, Right::Write, Right::Admin];
    node.access().grant("alice", "acme/*".parse().unwrap(), &rights, WITHIN).await.unwrap();
    node.access().grant("bob", "other/*".parse().unwrap(), &rights, WITHIN).await.unwrap();
    node.close().await.unwrap();
    let node = Node::open(config(directory.path(), 1)).await.unwrap();
    let [alice, bob] = ["alice", "bob"].map(|name| {
        let caller = Caller::new(Arc::clone(node.backend()), node.shards(), name);
        Kv::new(Arc::new(Session::new(Arc::new(caller)).unwrap()), node.shards())
    });
    put(&alice, &shard, b"first").await;
    let denied = Moves::new(alice.clone()).move_to(&shard, ADDED, WITHIN).await.unwrap_err();
    assert!(denied.to_string().contains("access denied"), "{denied}");
    let is_denied = async |shard: &ShardKey| {
        let error = bob.put(shard, b"key", b"", PutOptions::default().within(WITHIN)).await;
        error.is_err_and(|error| error.denial().is_some())
    };
    // The added group has no policy yet.
    assert!(is_denied(&ShardKey::new("quorate", "0").unwrap().in_group(ADDED)).await);
    assert!(!node.shards().policy(&shard.in_group(ADDED)).allows("bob", Right::Read, &shard));

    node.moves().move_to(&shard, ADDED, WITHIN).await.unwrap();
    assert!(is_denied(&shard.in_group(ADDED)).await);
    assert_eq!(put(&alice, &shard, b"second").await, (ADDED, 2));
    node.close().await.unwrap();
}
