//! Access control on a Raft cluster with several groups.

use std::num::NonZeroU64;
use std::sync::Arc;

use quorate::access::{
    Access, AccessError, Attributed, Caller, DenialKind, Limit, Pattern, Policy, ROOT, Right,
};
use quorate::error::ProposeError;
use quorate::frame::SessionId;
use quorate::kv::{KvError, Op, PutOptions};
use quorate::plugin::{Backend, BackendExt as _};
use quorate::{
    Accepted, Bytes, Cursor, Decision, Frame, FrameId, Handler, HandlerError, Kv, Node, Rejection,
    Reply, Scope, Session, ShardKey,
};
use tokio::sync::mpsc::{UnboundedSender, unbounded_channel};

use super::{MINUTE, id, nodes, raft, shard};

#[derive(Debug)]
struct Recorder(UnboundedSender<Accepted>);

#[async_trait::async_trait]
impl Handler for Recorder {
    async fn handle_with_cursor(
        &self,
        batch: &[Accepted],
        _: Option<&[Bytes]>,
        _: &Cursor,
    ) -> Result<(), HandlerError> {
        batch.iter().try_for_each(|it| self.0.send(it.clone()).map_err(HandlerError::new))
    }
}

const GROUPS: &str = "shard.groups = 3";

fn caller(node: &Node, principal: &str) -> Arc<dyn Backend> {
    Arc::new(Caller::new(Arc::clone(node.backend()), node.shards(), principal))
}

fn kv(node: &Node, principal: &str) -> Kv {
    Kv::new(Arc::new(Session::new(caller(node, principal)).unwrap()), node.shards())
}

async fn put(kv: &Kv, shard: &ShardKey) -> Result<(), KvError> {
    kv.put(shard, b"key", b"value", PutOptions::default().within(MINUTE)).await.map(drop)
}

async fn is_forbidden(kv: &Kv, shard: &ShardKey) -> bool {
    put(kv, shard).await.is_err_and(|error| {
        !error.may_commit() && error.denial().is_some_and(|it| it.kind == DenialKind::Forbidden)
    })
}

async fn grant(node: &Node, principal: &str, namespaces: &str, rights: &[Right]) {
    node.access().grant(principal, namespaces.parse().unwrap(), rights, MINUTE).await.unwrap();
}

/// Opens a session, and returns its first frame.
async fn first_frame(replicator: &Arc<dyn Backend>) -> Frame {
    let session = SessionId::random().unwrap();
    let _ = replicator.propose(Frame::open_session(session, shard()), MINUTE).await.unwrap();
    Frame::new(FrameId { session, serial: 1 }, shard(), Op::put(b"key", b"value").encode())
}

#[tokio::test(start_paused = true)]
async fn grants_and_revocations_hold_in_every_group_on_every_node() {
    let cluster = raft(GROUPS).await;
    let nodes: [_; 3] = nodes(&cluster);
    let shards = nodes[0].backend().shard_of_each_group();
    let alice = nodes.each_ref().map(|node| kv(node, "alice"));
    put(&alice[1], &shards[0]).await.unwrap();
    assert!(!nodes[1].shards().has_policy());

    grant(nodes[1], "alice", "acme/*", &[Right::Write]).await;
    for (may_write, at) in [(false, 0), (true, 1), (false, 2)] {
        for shard in &shards {
            for (node, alice) in nodes.iter().zip(&alice) {
                assert_eq!(is_forbidden(alice, shard).await, !may_write);
                assert!(is_forbidden(&kv(node, "bob"), shard).await);
                put(node.kv(), shard).await.unwrap();
            }
        }
        let (access, pattern) = (nodes[at].access(), "quorate/*".parse().unwrap());
        match may_write {
            true => access.revoke("alice", pattern, &Right::ALL, MINUTE).await.unwrap(),
            false => access.grant("alice", pattern, &[Right::Write], MINUTE).await.unwrap(),
        };
    }
}

#[tokio::test(start_paused = true)]
async fn node_that_missed_the_first_rule_cannot_bypass_it() {
    let cluster = raft("").await;
    let nodes: [_; 3] = nodes(&cluster);
    let bob = caller(nodes[2], "bob");
    let frame = first_frame(&bob).await;
    cluster.hub().disconnect(id(nodes[2]));
    grant(nodes[0], "alice", "*", &[Right::Admin]).await;
    assert!(!nodes[2].shards().has_policy());
    let reconnect = async {
        tokio::task::yield_now().await;
        cluster.hub().reconnect(id(nodes[2]));
    };
    let (decision, ()) = tokio::join!(bob.propose(frame, MINUTE), reconnect);
    let Ok(Decision::Reject(Rejection::Refused { reason })) = decision else {
        panic!("{decision:?}")
    };
    assert!(reason.starts_with("access denied"), "{reason}");
}

#[tokio::test(start_paused = true)]
async fn frame_ids_and_names_of_other_principals_are_useless() {
    let cluster = raft("").await;
    let nodes: [_; 3] = nodes(&cluster);
    let [alice, bob] = ["alice", "bob"].map(|name| caller(nodes[0], name));
    let early = first_frame(&alice).await;
    let early_decision = alice.propose(early.clone(), MINUTE).await.unwrap();
    grant(nodes[0], "alice", "acme/*", &[Right::Read, Right::Write]).await;
    grant(nodes[0], "bob", "acme/*", &[Right::Write]).await;

    // A retry from before the policy finds its decision, and is not applied again.
    assert_eq!(alice.propose(early.clone(), MINUTE).await.unwrap(), early_decision);
    assert_eq!(alice.propose_many(vec![early.clone()], MINUTE).await.unwrap(), [early_decision]);
    let has_no_reply = |decision: Decision| decision.accepted().unwrap().reply == Reply::Forgotten;
    assert!(has_no_reply(bob.propose(early, MINUTE).await.unwrap()));

    let frame = first_frame(&alice).await;
    let decision = alice.propose(frame.clone(), MINUTE).await.unwrap();
    assert_eq!(alice.propose(frame.clone(), MINUTE).await.unwrap(), decision);
    let reused = bob.propose(frame.clone(), MINUTE).await.unwrap();
    assert_eq!(reused, Decision::Reject(Rejection::IdReused));
    assert!(has_no_reply(bob.decision(&shard(), frame.id, MINUTE).await.unwrap()));
    caller(nodes[0], "carol").decision(&shard(), frame.id, MINUTE).await.unwrap_err();

    let payload = [b"\x01\x6e\x00\x05alice\x00\x00", &frame.payload[..]].concat();
    assert_eq!(Attributed::decode(&payload).unwrap().principal, "alice");
    let claimed = bob.propose(Frame::new(frame.id, shard(), payload), MINUTE).await;
    let reason = "access denied: bob cannot write as alice".into();
    assert_eq!(claimed, Err(ProposeError::Invalid { reason }));
}

#[tokio::test(start_paused = true)]
async fn subscribers_get_the_operations_that_they_may_watch() {
    let cluster = raft("").await;
    let nodes: [_; 3] = nodes(&cluster);
    let node = nodes[0];
    let subscribe = async |replicator: &Arc<dyn Backend>| {
        let (sender, receiver) = unbounded_channel();
        let subscribing =
            replicator.subscribe(Scope::All, Cursor::now(), Arc::new(Recorder(sender)));
        (subscribing.await.unwrap(), receiver)
    };
    grant(node, "bob", "quorate/*", &[Right::Watch]).await;
    grant(node, "bob", "acme/*", &[Right::Watch]).await;
    let (_subscription, mut of_bob) = subscribe(&caller(node, "bob")).await;
    grant(node, "alice", "*", &[Right::Write]).await;
    let (_subscription, mut of_program) = subscribe(node.backend()).await;
    let alice = kv(node, "alice");
    assert!(is_forbidden(&kv(node, "bob"), &shard()).await);
    put(&alice, &ShardKey::new("other", "jobs").unwrap()).await.unwrap();
    put(&alice, &shard()).await.unwrap();

    let operation = Op::put(b"key", b"value").encode();
    let Accepted { frame, .. } = of_program.recv().await.unwrap();
    assert_eq!((frame.shard.org(), &frame.payload), ("other", &operation));
    assert_eq!(frame.id.session, alice.session().id());
    let Accepted { frame, .. } = of_bob.recv().await.unwrap();
    assert_eq!((frame.shard, frame.payload), (shard(), operation));
    assert_eq!(frame.id.session, SessionId::new([0; 16]));
}

#[tokio::test(start_paused = true)]
async fn subscribers_get_replies_only_with_the_read_right() {
    /// Reports whether each frame came with its reply.
    #[derive(Debug)]
    struct Replies(UnboundedSender<bool>);

    #[async_trait::async_trait]
    impl Handler for Replies {
        async fn handle_with_cursor(
            &self,
            batch: &[Accepted],
            replies: Option<&[Bytes]>,
            _: &Cursor,
        ) -> Result<(), HandlerError> {
            batch.iter().try_for_each(|_| self.0.send(replies.is_some()).map_err(HandlerError::new))
        }
        fn wants_replies(&self) -> bool {
            true
        }
    }

    let cluster = raft("").await;
    let [node] = nodes(&cluster);
    grant(node, "alice", "acme/*", &[Right::Watch, Right::Read]).await;
    grant(node, "bob", "acme/*", &[Right::Watch]).await;
    for (principal, gets_replies) in [("alice", true), ("bob", false)] {
        let (sender, mut batches) = unbounded_channel();
        let (caller, handler) = (caller(node, principal), Arc::new(Replies(sender)));
        let _subscription = caller.subscribe(Scope::All, Cursor::now(), handler).await.unwrap();
        put(node.kv(), &shard()).await.unwrap();
        assert_eq!(batches.recv().await, Some(gets_replies));
    }
}

#[cfg(feature = "quic")]
#[tokio::test(start_paused = true)]
async fn read_right_suffices_for_the_log_time_of_a_moved_namespace() {
    use quorate::GroupId;
    use quorate::kv::ReadOptions;

    let cluster = raft("shard = { groups = 1, added_groups = 1 }").await;
    let [node, other] = nodes(&cluster);
    put(node.kv(), &shard()).await.unwrap();
    node.moves().move_to(&shard(), GroupId::new(1), MINUTE).await.unwrap();
    grant(node, "alice", "acme/*", &[Right::Read]).await;
    tokio::time::sleep(MINUTE).await;
    let written = node.locks().log_time(&shard()).await.unwrap();
    let read = async |principal| {
        let kv = other.authorizer(principal).kv().unwrap();
        kv.log_time(&shard(), ReadOptions::default().within(MINUTE)).await
    };
    assert!(read("alice").await.unwrap() >= written);
    assert!(read("bob").await.unwrap_err().denial().is_some());
}

#[tokio::test(start_paused = true)]
async fn concurrent_changes_all_take_effect() {
    let cluster = raft(GROUPS).await;
    let nodes: [_; 3] = nodes(&cluster);
    let grant = |at: usize, principal| grant(nodes[at], principal, "*", &[Right::Admin]);
    tokio::join!(grant(0, "a"), grant(1, "b"), grant(2, "c"), grant(0, "d"));
    let policies = Access::new(kv(nodes[2], "a")).policies(MINUTE).await.unwrap();
    assert_eq!(policies.iter().map(|it| it.rules().count()).collect::<Vec<_>>(), [4, 4, 4]);
}

#[tokio::test(start_paused = true)]
async fn next_change_completes_an_interrupted_one() {
    let cluster = raft(GROUPS).await;
    let nodes: [_; 3] = nodes(&cluster);
    let node = nodes[0];
    grant(node, "alice", "*", &[Right::Admin]).await;
    let counts = |policies: Vec<Policy>| -> Vec<_> {
        policies.iter().map(|policy| policy.rules().count()).collect()
    };
    let access = Access::new(kv(node, "alice"));
    let (sender, mut changes) = unbounded_channel();
    let recorder = Arc::new(Recorder(sender));
    let _subscription = node.backend().subscribe(Scope::All, Cursor::now(), recorder).await;
    tokio::select! {
        biased;
        _ = changes.recv() => {}
        _ = access.grant("bob", Pattern::all(), &[Right::Read], MINUTE) => unreachable!(),
    }
    let interrupted = counts(access.policies(MINUTE).await.unwrap());
    assert_eq!((interrupted[0], interrupted[2]), (2, 1));
    access.grant("carol", Pattern::all(), &[Right::Read], MINUTE).await.unwrap();
    assert_eq!(counts(access.policies(MINUTE).await.unwrap()), [3, 3, 3]);
}

#[tokio::test(start_paused = true)]
async fn limits_refuse_writes_but_not_their_own_removal() {
    let cluster = raft("").await;
    let nodes: [_; 3] = nodes(&cluster);
    let alice = kv(nodes[1], "alice");
    let mut limit = Limit::default();
    limit.bytes_per_second = NonZeroU64::new(1);
    let access = Access::new(alice.clone());
    access.change(|policy| policy.limit_principal("alice", Some(limit)), MINUTE).await.unwrap();
    alice.put(&shard(), b"key", &[0; 10_000], PutOptions::default().within(MINUTE)).await.unwrap();
    let error = put(&alice, &shard()).await.unwrap_err();
    assert_eq!(error.denial().unwrap().kind, DenialKind::RateLimit);
    assert!(error.to_string().starts_with("rate limit exceeded: alice"), "{error}");
    access.change(|policy| policy.limit_principal("alice", None), MINUTE).await.unwrap();
    put(&alice, &shard()).await.unwrap();

    let too_many = |policy: &mut Policy| {
        let mut names = (0..8000).map(|number| format!("{number:064}"));
        names.try_for_each(|name| policy.grant(&name, Pattern::all(), &[Right::Read]))
    };
    let refused = Access::new(kv(nodes[1], ROOT)).change(too_many, MINUTE).await;
    assert!(matches!(refused, Err(AccessError::Invalid(_))));
}

#[tokio::test(start_paused = true)]
async fn node_that_missed_a_revocation_proposes_nothing_for_its_clients() {
    let cluster = raft("").await;
    let nodes: [_; 3] = nodes(&cluster);
    let bob = nodes[2].authorizer("bob").kv().unwrap();
    put(&bob, &shard()).await.unwrap();
    cluster.hub().disconnect(id(nodes[2]));
    let revoke = |policy: &mut Policy| policy.revoke_key(&"0".repeat(64), "bob");
    nodes[0].access().change(revoke, MINUTE).await.unwrap();
    tokio::time::sleep(quorate_client::account::WRITE_LEASE).await;
    let reconnect = async {
        tokio::task::yield_now().await;
        cluster.hub().reconnect(id(nodes[2]));
    };
    let (shard, options) = (shard(), PutOptions::default().within(MINUTE));
    let (late, ()) = tokio::join!(bob.put(&shard, b"late", b"", options), reconnect);
    assert!(!late.unwrap_err().may_commit());
    // The port would now check the certificate again.
    put(&bob, &shard).await.unwrap();
    let stored = nodes[0].kv().get(&shard, b"late", Default::default()).await.unwrap();
    assert_eq!(stored.entry, None);
}

/// The nodes of a test cluster store no `STAGE`.
#[cfg(feature = "quic")]
#[tokio::test(start_paused = true)]
async fn node_that_starts_with_an_unapplied_rule_serves_no_data_until_it_has_a_quorum() {
    use quorate::kv::ReadOptions;
    use tokio::time::sleep;

    for has_rule in [false, true] {
        let mut cluster = raft(GROUPS).await;
        let first = id(nodes::<1>(&cluster)[0]);
        put(cluster.node(first).kv(), &shard()).await.unwrap();
        sleep(MINUTE).await;
        let access = cluster.node(first).access();
        let grant = access.grant("admin", "*".parse().unwrap(), &[Right::Admin], MINUTE);
        // The leader can read the old policy, but its entries stay in its own log.
        let no_entries = quorate::testing::LinkFaults::none().delay(MINUTE / 600..=MINUTE / 600);
        cluster.hub().set_faults(&no_entries).unwrap();
        let hub = cluster.hub();
        let is_proposed = || cluster.node(first).status().groups.iter().any(|it| it.in_flight > 0);
        let cut_off = async {
            while !is_proposed() || cluster.node(first).status().groups[0].sessions == 0 {
                sleep(MINUTE / 60_000).await;
            }
            hub.disconnect(first);
        };
        let granted = async move { tokio::join!(grant, cut_off).0 };
        match has_rule {
            true => assert!(granted.await.is_err()),
            false => drop(granted),
        }
        cluster.partition(&[first]);
        cluster.restart(first).await.unwrap();
        sleep(MINUTE).await;

        let stranger = cluster.node(first).authorizer("stranger");
        let (kv, shard) = (stranger.kv().unwrap(), shard());
        let reads = async || kv.get(&shard, b"key", ReadOptions::local()).await.is_ok();
        assert!(!cluster.node(first).shards().has_policy());
        assert_eq!((reads().await, stranger.check_monitor().is_ok()), (!has_rule, true));

        // The other nodes have dropped the rule, so local reads need no quorum again.
        cluster.heal();
        sleep(MINUTE).await;
        cluster.partition(&[first]);
        sleep(MINUTE).await;
        assert!(reads().await);
    }
}
