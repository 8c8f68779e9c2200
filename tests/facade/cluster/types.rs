//! Replicated types on Raft clusters.

use std::sync::Arc;
use std::time::Duration;

use quorate::access::{Caller, Limit, Pattern, Right};
use quorate::moves::MoveError;
use quorate::state::{Context, IdempotencyKey, Queries, Query, Replicated, State};
use quorate::testing::{Cluster, MemoryHub};
use quorate::{
    Config, Consistency, ErrorKind, GroupId, Kv, LogTime, MemberChange, Node, Session, ShardKey,
};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout};

use super::{MINUTE, add, builder, id, nodes, raft_with, shard};

/// A counter as the version `V` of a program has it.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Counter<const V: u32> {
    count: u64,
    author: Option<String>,
    reset_at: Option<LogTime>,
}

#[derive(Serialize, Deserialize)]
enum Command {
    Add,
    ResetIn(u64),
    Pad(String),
}

impl<const V: u32> Replicated for Counter<V> {
    const NAME: &str = "counter";
    const VERSION: u32 = V;
    type Command = Command;
    type Reply = u64;

    fn apply(&mut self, command: Command, context: &Context) -> u64 {
        match command {
            Command::Add => self.count += u64::from(context.version()),
            Command::ResetIn(ms) => self.reset_at = Some(context.log_time().plus_ms(ms)),
            Command::Pad(_) => {}
        }
        self.author = context.principal().map(Into::into);
        self.count
    }

    fn next_deadline(&self) -> Option<LogTime> {
        self.reset_at
    }

    fn on_deadline(&mut self, _: &Context) {
        *self = Self::default();
    }

    fn queries(queries: &mut Queries<Self>) {
        queries.add::<Times>();
    }
}

#[derive(Serialize, Deserialize)]
struct Times(u64);

impl<const V: u32> Query<Counter<V>> for Times {
    const NAME: &str = "times";
    type Answer = u64;

    fn answer(self, counter: &Counter<V>) -> u64 {
        self.0 * counter.count
    }
}

#[derive(Serialize, Deserialize)]
struct Unlisted;

impl Query<Counter<1>> for Unlisted {
    const NAME: &str = "unlisted";
    type Answer = ();

    fn answer(self, _: &Counter<1>) {}
}

/// Starts founders with version 1 of the counter. Nodes that join later have version 2.
async fn raft(settings: &'static str) -> Cluster {
    let builder = Cluster::builder("raft", 3).shards(|id, shards| match id.number() {
        ..=3 => shards.register::<Counter<1>>(),
        _ => shards.register::<Counter<2>>(),
    });
    raft_with(builder, settings).await
}

fn counter(node: &Node) -> State<Counter<1>> {
    node.state(&shard()).within(MINUTE)
}

fn problem(node: &Node) -> Option<String> {
    let problems = node.status().problems;
    problems.into_iter().find(|it| it.kind == "type_not_active").map(|it| it.message)
}

#[cfg(feature = "local")]
#[tokio::test]
async fn single_node_that_did_not_wait_uses_its_types_once_it_is_ready() {
    let builder = quorate::NodeBuilder::new(Config::in_memory()).register::<Counter<2>>();
    let node = builder.no_wait().open().await.unwrap();
    node.ready(MINUTE).await.unwrap();
    assert_eq!(node.shards().types()[0].active_version, Some(2));
}

#[tokio::test(start_paused = true)]
async fn every_node_proposes_reads_and_waits_for_changes() {
    let cluster = raft("shard.groups = 2").await;
    let [one, two, three] = nodes(&cluster);
    assert_eq!(counter(one).propose(Command::Add).await.unwrap(), 1);
    assert_eq!(counter(two).propose(Command::Add).await.unwrap(), 2);
    assert_eq!(counter(three).query(Times(10)).await.unwrap(), 20);
    let other = one.state::<Counter<1>>(&ShardKey::new("acme", "other").unwrap());
    assert_eq!(other.read(|it| it.count).await.unwrap(), 0);

    let began = Instant::now();
    counter(one).propose(Command::ResetIn(90_000)).await.unwrap();
    let seen = counter(three).changed(0).await.unwrap();
    assert!(timeout(MINUTE, counter(three).changed(seen)).await.is_err());
    assert!(counter(three).changed(seen).await.unwrap() > seen);
    assert_eq!(began.elapsed().as_secs(), 90);
    assert_eq!(counter(three).read(|it| it.count).await.unwrap(), 0);

    cluster.hub().disconnect(id(three));
    assert_eq!(counter(one).propose(Command::Add).await.unwrap(), 1);
    let stale = counter(three).consistency(Consistency::Local);
    assert_eq!(stale.read(|it| it.count).await.unwrap(), 0);
    let error = counter(three).read(|it| it.count).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable);

    let unknown = counter(three).propose(Command::Add).await.unwrap_err();
    assert_eq!(unknown.kind(), ErrorKind::OutcomeUnknown);
    cluster.hub().heal();
    assert_eq!(counter(three).resume(unknown).await.unwrap(), 2);
    assert_eq!(counter(one).read(|it| it.count).await.unwrap(), 2);
    assert!([one, two, three].into_iter().all(|node| problem(node).is_none()));
}

#[tokio::test(start_paused = true)]
async fn mistakes_are_invalid_and_change_nothing() {
    let cluster = raft("").await;
    let [one] = nodes(&cluster);
    let plain = Node::open(Config::in_memory()).await.unwrap();
    for (error, words) in [
        (counter(&plain).propose(Command::Add).await.map(drop), "register it"),
        (counter(&plain).read(|_| ()).await, "register it"),
        (one.state::<Counter<2>>(&shard()).within(MINUTE).read(|_| ()).await, "register it"),
        (counter(one).query(Unlisted).await, "Replicated::queries"),
        (
            counter(one).propose(Command::Pad("x".repeat(2 << 20))).await.map(drop),
            "`quorate::Bytes`) is too large",
        ),
        (one.types().activate("bank").await, "counter"),
    ] {
        let error = error.unwrap_err();
        assert!(
            error.kind() == ErrorKind::Invalid && error.to_string().contains(words),
            "{error:?}"
        );
    }
    assert_eq!(one.shards().count(), 0);
}

#[tokio::test(start_paused = true)]
async fn group_switches_when_its_last_old_member_is_gone() {
    let mut cluster = raft("").await;
    counter(cluster.nodes().next().unwrap()).propose(Command::Add).await.unwrap();
    for old in cluster.ids() {
        let new = cluster.join().await.unwrap();
        let (member, node) = (cluster.node(old), cluster.node(new));
        add(member, node).await;
        sleep(MINUTE).await;
        assert!(problem(node).unwrap().contains(&old.to_string()));
        assert_eq!(counter(member).propose(Command::Add).await.unwrap(), new.number() - 2);
        node.backend()
            .admin()
            .change_members(MemberChange::Remove { node: old }, MINUTE)
            .await
            .unwrap();
    }
    sleep(MINUTE).await;
    let [_, _, _, new @ ..] = nodes::<6>(&cluster);
    assert_eq!(counter(new[0]).propose(Command::Add).await.unwrap(), 6);
    for node in new {
        assert_eq!((problem(node), node.shards().types()[0].active_version), (None, Some(2)));
    }
}

#[tokio::test(start_paused = true)]
async fn new_type_stops_no_member_that_lacks_it_until_the_operator_insists() {
    let builder = Cluster::builder("raft", 3).shards(|id, shards| match id.number() {
        3 => shards,
        _ => shards.register::<Counter<1>>(),
    });
    let cluster = raft_with(builder, "").await;
    let [one, _, old] = nodes(&cluster);
    let error = counter(one).propose(Command::Add).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Unavailable, "{error}");
    assert_eq!(one.types().list().await.unwrap()[0].waits_for, [id(old)]);
    old.ready(MINUTE).await.unwrap();

    one.types().activate("counter").await.unwrap();
    assert_eq!(counter(one).propose(Command::Add).await.unwrap(), 1);
    let stopped = old.ready(MINUTE).await.unwrap_err().to_string();
    assert!(stopped.contains("no type `counter`"), "{stopped}");
}

#[tokio::test(start_paused = true)]
async fn rights_limits_and_keys_apply() {
    let cluster = raft("").await;
    let [one, two] = nodes(&cluster);
    counter(one).propose(Command::Add).await.unwrap();
    assert_eq!(counter(one).read(|it| it.author.clone()).await.unwrap(), None);
    let acme: Pattern = "acme/*".parse().unwrap();
    one.access().grant("root2", Pattern::all(), &[Right::Admin], MINUTE).await.unwrap();
    one.access().grant("ann", acme.clone(), &[Right::Read, Right::Write], MINUTE).await.unwrap();
    let of = |principal: &str, namespace: &ShardKey| {
        let caller = Caller::new(Arc::clone(one.backend()), one.shards(), principal);
        let kv = Kv::new(Arc::new(Session::new(Arc::new(caller)).unwrap()), one.shards());
        State::<Counter<1>>::new(kv, namespace).within(MINUTE)
    };
    assert_eq!(of("ann", &shard()).propose(Command::Add).await.unwrap(), 2);
    assert_eq!(counter(two).read(|it| it.author.clone()).await.unwrap().unwrap(), "ann");
    assert_eq!(
        of("bob", &shard()).propose(Command::Add).await.unwrap_err().kind(),
        ErrorKind::Denied
    );
    assert_eq!(of("ann", &shard()).remove().await.unwrap_err().kind(), ErrorKind::Denied);

    let key = || IdempotencyKey::new("ann", b"order-7", [0; 32], Duration::from_secs(60)).unwrap();
    for _ in 0..2 {
        assert_eq!(of("ann", &shard()).idempotent(key()).propose(Command::Add).await.unwrap(), 3);
    }

    let mut limit = Limit::default();
    limit.total_bytes = Some(2000);
    let limited = one.access();
    limited.change(|it| it.limit_namespaces(acme.clone(), Some(limit)), MINUTE).await.unwrap();
    let second = of("ann", &ShardKey::new("acme", "second").unwrap());
    assert_eq!(second.propose(Command::Add).await.unwrap_err().kind(), ErrorKind::Full);
    assert!(counter(one).remove().await.unwrap());
    assert_eq!(counter(two).read(|it| it.count).await.unwrap(), 0);
}

#[tokio::test(start_paused = true)]
async fn namespace_with_a_value_stays_in_its_group() {
    let cluster = raft("shard.added_groups = 1").await;
    let [one] = nodes(&cluster);
    let (added, moved) = (GroupId::new(1), ShardKey::new("acme", "a").unwrap());
    counter(one).propose(Command::Add).await.unwrap();
    one.kv().put(&moved, b"key", b"", Default::default()).await.unwrap();
    sleep(MINUTE).await;
    let error = one.moves().move_to(&shard(), added, MINUTE).await.unwrap_err();
    assert!(matches!(error, MoveError::Refused { .. }), "{error}");
    assert_eq!(counter(one).propose(Command::Add).await.unwrap(), 2);
    assert_eq!(
        one.moves().plan_rebalance(added, MINUTE).await.unwrap(),
        std::slice::from_ref(&moved)
    );

    // A namespace can move first, and get its value there.
    one.moves().move_to(&moved, added, MINUTE).await.unwrap();
    let there = one.state::<Counter<1>>(&moved);
    assert_eq!(there.propose(Command::Add).await.unwrap(), 1);
    assert_eq!(there.read(|it| it.count).await.unwrap(), 1);
    assert!(one.shards().types().iter().all(|status| status.values == 1));
}

#[tokio::test(start_paused = true)]
async fn dropped_node_ends_although_its_type_is_not_active() {
    let hub = MemoryHub::new(1);
    let alone = builder(&hub, 1).register::<Counter<1>>().open().await.unwrap();
    let replicator = Arc::downgrade(alone.backend());
    sleep(MINUTE).await;
    drop(alone);
    sleep(MINUTE).await;
    assert_eq!(replicator.strong_count(), 0);
}
