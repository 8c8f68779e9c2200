//! The effects of a type, the stream of its commands, and the size of its values.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate::access::{Caller, Limit, Pattern, Right};
use quorate::state::{Context, Effect, EmitError, Emits, Map, Queries, Query, Replicated, State};
use quorate::testing::Cluster;
use quorate::{
    Config, Cursor, ErrorKind, Kv, LogTime, Node, NodeBuilder, NodeId, Position, Session, ShardKey,
};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

use super::{GROUP, MINUTE, nodes, raft_with, shard, start};

#[derive(Debug, Default, Serialize, Deserialize)]
struct Desk {
    booked: u64,
    due: Option<LogTime>,
    notes: Map<u64, String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
enum Command {
    /// Makes this many bookings, and emits the number of each.
    Book(u64),
    BookIn(u64),
    Note(String),
}

impl Desk {
    fn book(&mut self, context: &Context) -> Result<(), EmitError> {
        context.emit::<Self>(&(self.booked + 1)).map(|()| self.booked += 1)
    }
}

impl Replicated for Desk {
    const NAME: &str = "desk";
    type Command = Command;
    type Reply = u64;

    fn apply(&mut self, command: Command, context: &Context) -> u64 {
        match command {
            Command::Book(count) => drop((0..count).try_for_each(|_| self.book(context))),
            Command::BookIn(ms) => self.due = Some(context.log_time().plus_ms(ms)),
            Command::Note(note) => drop(self.notes.insert(context.position().index, note)),
        }
        self.booked
    }

    fn next_deadline(&self) -> Option<LogTime> {
        self.due
    }

    fn on_deadline(&mut self, context: &Context) {
        self.due = None;
        self.book(context).unwrap();
    }

    fn queries(queries: &mut Queries<Self>) {
        queries.add::<Booked>();
    }
}

#[derive(Serialize, Deserialize)]
struct Booked;

impl Query<Desk> for Booked {
    const NAME: &str = "booked";
    type Answer = u64;

    fn answer(self, desk: &Desk) -> u64 {
        desk.booked
    }
}

impl Emits for Desk {
    type Effect = u64;
}

fn desk(node: &Node) -> State<Desk> {
    node.state(&shard()).within(MINUTE)
}

async fn single() -> Node {
    NodeBuilder::new(Config::in_memory()).register::<Desk>().open().await.unwrap()
}

fn problem(node: &Node, kind: &str) -> Option<String> {
    node.status().problems.into_iter().find(|it| it.kind == kind).map(|it| it.message)
}

/// Runs a handler that passes on its effects, until the node closes.
fn forward(node: &Node, effects: &mpsc::UnboundedSender<Effect<u64>>) {
    let (handles, effects) = ((node.kv().clone(), node.locks().clone()), effects.clone());
    let handler = move |effect| {
        let sent = effects.send(effect);
        async {
            sleep(Duration::from_millis(5)).await;
            sent
        }
    };
    tokio::spawn(quorate_services::state::run_effects::<Desk>(handles, handler, drop));
}

#[test]
fn unit_test_sees_the_effects_up_to_their_limit() {
    let context = Context::new(shard(), Position::origin(GROUP), LogTime::ZERO);
    assert_eq!(Desk::default().apply(Command::Book(1001), &context.clone()), 1000);
    assert_eq!(context.take_effects::<Desk>(), Vec::from_iter(1..=1000));
}

#[cfg(all(feature = "local", feature = "quorum"))]
#[tokio::test(start_paused = true)]
async fn no_effect_is_missing_and_repeats_keep_their_ids_while_nodes_crash() {
    for (driver, size) in [("local", 1), ("raft", 3), ("quorum", 4)] {
        let mut cluster = start(Cluster::builder(driver, size).register::<Desk>()).await;
        let (sender, mut effects) = mpsc::unbounded_channel();
        cluster.nodes().for_each(|node| forward(node, &sender));
        let (mut ids, mut repeats, mut booked) = (BTreeMap::new(), 0, 0);
        for victim in (1..=size).cycle().take(2 * size as usize).map(NodeId::new) {
            booked = desk(cluster.node(victim)).propose(Command::Book(30)).await.unwrap();
            // The node crashes in the middle of the effects.
            while ids.len() as u64 + 10 < booked {
                let Effect { id, value, .. } = effects.recv().await.unwrap();
                assert!(value <= ids.len() as u64 + 1, "{driver}: {value} comes too early");
                repeats +=
                    ids.insert(value, id.clone()).inspect(|it| assert_eq!(*it, id)).iter().len();
            }
            cluster.restart(victim).await.unwrap();
            forward(cluster.node(victim), &sender);
        }
        while (ids.len() as u64) < booked {
            let Effect { id, value, .. } = timeout(MINUTE, effects.recv()).await.unwrap().unwrap();
            assert_eq!(*ids.entry(value).or_insert_with(|| id.clone()), id, "{driver}");
        }
        assert!(repeats > 0, "{driver}: no crash has hit the handler");
        let distinct: std::collections::BTreeSet<_> = ids.into_values().collect();
        assert_eq!(distinct.len() as u64, booked, "{driver}");
    }
}

#[tokio::test(start_paused = true)]
async fn full_outbox_refuses_commands_and_postpones_deadlines_until_the_handler_runs() {
    let cluster = start(Cluster::builder("raft", 1).register::<Desk>()).await;
    let [node] = nodes(&cluster);
    let (desk, first) = (desk(node), desk(node).with_key("first"));
    first.propose(Command::BookIn(5000)).await.unwrap();
    for _ in 0..10 {
        desk.propose(Command::Book(1000)).await.unwrap();
    }
    let refusal = desk.propose(Command::Book(1)).await.unwrap_err();
    assert_eq!(refusal.kind(), ErrorKind::Full, "{refusal}");
    assert_eq!(first.propose(Command::BookIn(5000)).await.unwrap(), 0, "a repeat needs no room");
    assert_eq!(desk.remove().await.unwrap_err().kind(), ErrorKind::Conflict);
    sleep(Duration::from_secs(10)).await;
    assert_eq!(desk.read(|it| it.booked).await.unwrap(), 10_000);

    let (sender, mut effects) = mpsc::unbounded_channel();
    let run =
        node.run_effects::<Desk>(move |it: Effect<u64>| std::future::ready(sender.send(it.value)));
    let received = async {
        for expected in 1..=10_001 {
            assert_eq!(effects.recv().await, Some(expected));
        }
    };
    tokio::select! {
        ended = run => panic!("{ended:?}"),
        () = received => {}
    }
}

#[tokio::test]
async fn failing_handler_shows_in_the_status_and_holds_up_only_its_namespace() {
    let node = Arc::new(single().await);
    let other = ShardKey::new("acme", "other").unwrap();
    let (fault, (sender, mut handled)) = (Arc::new(Mutex::new("panic")), mpsc::unbounded_channel());
    let (own, mode) = (Arc::clone(&node), Arc::clone(&fault));
    let handler = move |effect: Effect<u64>| {
        let (mode, sender) = (*mode.lock().unwrap(), sender.clone());
        async move {
            match mode {
                "panic" if effect.namespace == shard() => panic!("no stamps"),
                "error" if effect.namespace == shard() => Err("no paper"),
                _ => sender.send((effect.namespace, effect.value)).map_err(|_| "unheard"),
            }
        }
    };
    let running = tokio::spawn(async move { own.run_effects::<Desk>(handler).await });
    desk(&node).propose(Command::Book(2)).await.unwrap();
    for (cause, next) in [("no stamps", "error"), ("no paper", "none")] {
        let says = |it: &Option<String>| it.as_ref().is_some_and(|it| it.contains(cause));
        quorate_conformance::until(cause, MINUTE, || problem(&node, "effect_failing"), says).await;
        let booked = node.state::<Desk>(&other).propose(Command::Book(1)).await.unwrap();
        assert_eq!(handled.recv().await.unwrap(), (other.clone(), booked));
        *fault.lock().unwrap() = next;
    }
    for expected in [1, 2] {
        assert_eq!(handled.recv().await.unwrap(), (shard(), expected));
    }
    let failing = || problem(&node, "effect_failing");
    quorate_conformance::until("the problem ends", MINUTE, failing, Option::is_none).await;
    node.close().await.unwrap();
    running.await.unwrap().unwrap();
}

#[tokio::test(start_paused = true)]
async fn discard_ends_a_handler_call_that_hangs() {
    let cluster = start(Cluster::builder("raft", 1).register::<Desk>()).await;
    let ([node], (sender, mut begun)) = (nodes(&cluster), mpsc::unbounded_channel());
    let hang = move |effect: Effect<u64>| {
        sender.send(effect.value).unwrap();
        std::future::pending::<Result<(), String>>()
    };
    let discard = async {
        for booked in [1, 2] {
            desk(node).propose(Command::Book(1)).await.unwrap();
            assert_eq!(timeout(MINUTE, begun.recv()).await.unwrap(), Some(booked));
            let value =
                quorate_services::state::Untyped::new(node.kv().clone(), &shard(), Desk::NAME);
            assert_eq!(value.discard_effects().await.unwrap(), 1);
        }
    };
    tokio::select! {
        ended = node.run_effects::<Desk>(hang) => panic!("{ended:?}"),
        () = discard => {}
    }
}

#[cfg(feature = "quic")]
#[tokio::test]
async fn client_that_may_not_remove_effects_runs_none() {
    let node = single().await;
    let rights = [Right::Read, Right::Write, Right::Watch];
    node.access().grant("ann", Pattern::all(), &rights, MINUTE).await.unwrap();
    desk(&node).propose(Command::Book(1)).await.unwrap();
    let (kv, (sender, mut effects)) =
        (node.authorizer("ann").kv().unwrap(), mpsc::unbounded_channel());
    let handles = (kv.clone(), quorate::lock::Locks::new(kv).unwrap());
    let handler = move |effect: Effect<u64>| std::future::ready(sender.send(effect));
    let ended =
        timeout(MINUTE, quorate_services::state::run_effects::<Desk>(handles, handler, drop)).await;
    assert_eq!(ended.unwrap().unwrap_err().kind(), ErrorKind::Denied);
    assert_eq!(effects.recv().await, None);
}

#[tokio::test(start_paused = true)]
async fn stream_lacks_refused_and_repeated_commands_live_and_from_the_log() {
    let mut cluster = raft_with(Cluster::builder("raft", 3).register::<Desk>(), "").await;
    let [node, follower, _] = nodes(&cluster);
    let mut live = desk(follower).commands(Cursor::now()).await.unwrap();
    let keyed = desk(node).with_key("once");
    for _ in 0..2 {
        keyed.propose(Command::Book(1)).await.unwrap();
    }
    keyed.propose(Command::Book(2)).await.unwrap_err();
    let (seen, cursor) = desk(node).read_with_cursor(|it| it.booked).await.unwrap();
    let other = ShardKey::new("acme", "other").unwrap();
    node.state::<Desk>(&other).propose(Command::Book(3)).await.unwrap();
    node.kv().put(&shard(), b"key", b"", Default::default()).await.unwrap();
    desk(node).propose(Command::Book(4)).await.unwrap();

    assert_eq!(live.next().await.unwrap().command, Command::Book(1));
    let after_first = live.cursor();
    assert_eq!(live.next().await.unwrap().command, Command::Book(4));
    follower.checkpoint(MINUTE).await.unwrap();
    cluster.restart(NodeId::new(2)).await.unwrap();
    let restarted = desk(cluster.node(NodeId::new(2)));
    assert_eq!(restarted.read_with_cursor(|it| it.booked).await.unwrap().0, seen + 4);
    let mut resumed = restarted.commands(after_first).await.unwrap();
    assert_eq!(resumed.next().await.unwrap().command, Command::Book(4));
    for (from, expected) in [(Cursor::beginning(), &[1, 3, 4][..]), (cursor, &[3, 4])] {
        let mut all = restarted.all_commands(from).await.unwrap();
        for count in expected {
            let next = all.next().await.unwrap();
            assert_eq!(
                (next.command, next.namespace == other),
                (Command::Book(*count), *count == 3)
            );
        }
        timeout(MINUTE, all.next()).await.unwrap_err();
    }
}

#[tokio::test]
async fn stream_continues_a_query_with_the_first_command_that_its_answer_lacks() {
    let node = single().await;
    for count in 1..=3 {
        let (booked, cursor) = desk(&node).query_with_cursor(Booked).await.unwrap();
        assert_eq!(desk(&node).propose(Command::Book(count)).await.unwrap(), booked + count);
        let next = desk(&node).commands(cursor).await.unwrap().next().await.unwrap();
        assert_eq!(next.command, Command::Book(count));
    }
}

#[tokio::test(start_paused = true)]
async fn reader_that_fell_behind_is_told_and_continues_from_a_read() {
    let builder = Cluster::builder("raft", 1).register::<Desk>();
    let cluster = start(builder.configure(|config| config.retain.bytes = 0)).await;
    let [node] = nodes(&cluster);
    let mut stalled = desk(node).commands(Cursor::now()).await.unwrap();
    while node.status().groups[0].log_first < 30 {
        desk(node).propose(Command::Note("x".repeat(500 << 10))).await.unwrap();
        node.checkpoint(MINUTE).await.unwrap();
    }
    let error = loop {
        if let Err(error) = stalled.next().await {
            break error;
        }
    };
    assert_eq!(error.kind(), ErrorKind::Conflict, "{error}");
    let ((), cursor) = desk(node).read_with_cursor(|_| ()).await.unwrap();
    desk(node).propose(Command::Book(0)).await.unwrap();
    let next = desk(node).commands(cursor).await.unwrap().next().await.unwrap();
    assert_eq!(next.command, Command::Book(0));
}

#[tokio::test]
async fn stream_has_only_the_namespaces_that_its_principal_may_watch() {
    let node = single().await;
    let own: Pattern = "acme/other".parse().unwrap();
    node.access().grant("ann", own, &[Right::Watch], MINUTE).await.unwrap();
    let caller = Caller::new(Arc::clone(node.backend()), node.shards(), "ann");
    let kv = Kv::new(Arc::new(Session::new(Arc::new(caller)).unwrap()), node.shards());
    let mut all = State::<Desk>::new(kv, &shard()).all_commands(Cursor::now()).await.unwrap();
    desk(&node).propose(Command::Book(1)).await.unwrap();
    let other = node.state::<Desk>(&ShardKey::new("acme", "other").unwrap());
    other.propose(Command::Book(2)).await.unwrap();
    assert_eq!(all.next().await.unwrap().command, Command::Book(2));
}

#[tokio::test(start_paused = true)]
async fn value_that_outgrows_the_limit_of_its_namespace_is_a_problem() {
    let cluster = start(Cluster::builder("raft", 1).register::<Desk>()).await;
    let [node] = nodes(&cluster);
    let mut limit = Limit::default();
    limit.stored_bytes = Some(50_000);
    let limited =
        |policy: &mut quorate::access::Policy| policy.limit_namespaces(Pattern::all(), Some(limit));
    node.access().change(limited, MINUTE).await.unwrap();
    for is_over in [false, true] {
        desk(node).propose(Command::Note("x".repeat(30_000))).await.unwrap();
        node.checkpoint(MINUTE).await.unwrap();
        let found = problem(node, "value_over_limit");
        assert_eq!(found.is_some_and(|it| it.contains("`desk` in acme/jobs has 60")), is_over);
    }
    desk(node).remove().await.unwrap();
    node.checkpoint(MINUTE).await.unwrap();
    assert_eq!(problem(node, "value_over_limit"), None);
}

#[test]
fn map_changes_and_drops_entries_without_touching_its_clone() {
    let before: Map<u32, u32> = (0..1000).map(|key| (key, key)).collect();
    let mut map = before.clone();
    map.iter_mut().for_each(|(_, value)| *value *= 2);
    map.retain(|key, value| {
        *value += 1;
        key % 3 == 0
    });
    assert!(
        map.iter().map(|(key, it)| (*key, *it)).eq((0..1000).step_by(3).map(|it| (it, 2 * it + 1)))
    );
    assert!(map.len() == 334 && before.iter().all(|(key, value)| key == value));
}

/// A program whose effects have the type `E`. It emits the effect that it gets as its command.
#[derive(Default, Serialize, Deserialize)]
struct Till<const VERSION: u32, E>(std::marker::PhantomData<E>);

#[derive(Default, Serialize, Deserialize)]
struct Amount {
    amount: u64,
}

#[derive(Default, Serialize, Deserialize)]
struct Charge {
    amount: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    currency: Option<String>,
}

impl<
    const VERSION: u32,
    E: Default + Serialize + serde::de::DeserializeOwned + Send + Sync + 'static,
> Replicated for Till<VERSION, E>
{
    const NAME: &str = "till";
    const VERSION: u32 = VERSION;
    type Command = E;
    type Reply = ();

    fn apply(&mut self, effect: E, context: &Context) {
        context.emit::<Self>(&effect).unwrap();
    }
}

impl<
    const VERSION: u32,
    E: Default + Serialize + serde::de::DeserializeOwned + Send + Sync + 'static,
> Emits for Till<VERSION, E>
{
    type Effect = E;
}

#[tokio::test(start_paused = true)]
async fn only_a_newer_runner_may_ignore_a_field_of_an_effect() {
    let cluster = start(Cluster::builder("raft", 1).register::<Till<2, Charge>>()).await;
    let [node] = nodes(&cluster);
    for (amount, currency) in [(1, None), (2, Some("JPY".into()))] {
        node.state::<Till<2, Charge>>(&shard())
            .within(MINUTE)
            .propose(Charge { amount, currency })
            .await
            .unwrap();
    }
    let (sender, mut amounts) = mpsc::unbounded_channel();
    let handler =
        move |effect: Effect<Amount>| std::future::ready(sender.send(effect.value.amount));
    timeout(MINUTE, node.run_effects::<Till<1, Amount>>(handler.clone())).await.unwrap_err();
    timeout(MINUTE, node.run_effects::<Till<2, Amount>>(handler.clone())).await.unwrap_err();
    assert_eq!((amounts.try_recv(), amounts.len()), (Ok(1), 0));
    timeout(MINUTE, node.run_effects::<Till<3, Amount>>(handler)).await.unwrap_err();
    assert_eq!(amounts.try_recv(), Ok(2));
}

/// Returns a node of the second version of the till, which has charged an amount in yen.
async fn charged() -> Cluster {
    let cluster = start(Cluster::builder("raft", 1).register::<Till<2, Charge>>()).await;
    let till = nodes::<1>(&cluster)[0].state::<Till<2, Charge>>(&shard()).within(MINUTE);
    till.propose(Charge { amount: 2, currency: Some("JPY".into()) }).await.unwrap();
    cluster
}

#[tokio::test(start_paused = true)]
async fn outdated_runner_leaves_the_lock_to_a_waiting_one() {
    let cluster = charged().await;
    let [node] = nodes(&cluster);
    let (sender, mut charges) = mpsc::unbounded_channel();
    let current = async {
        sleep(MINUTE).await;
        let handler = move |it: Effect<Charge>| std::future::ready(sender.send(it.value.currency));
        node.run_effects::<Till<2, Charge>>(handler).await
    };
    let outdated = |_: Effect<Amount>| std::future::ready(Err("it must not run"));
    tokio::select! {
        ended = node.run_effects::<Till<1, Amount>>(outdated) => panic!("{ended:?}"),
        ended = current => panic!("{ended:?}"),
        charge = timeout(2 * MINUTE, charges.recv()) => assert_eq!(charge, Ok(Some(Some("JPY".into())))),
    }
}

#[tokio::test(start_paused = true)]
async fn only_a_newer_reader_may_ignore_a_field_of_a_command() {
    let cluster = charged().await;
    let [node] = nodes(&cluster);
    let older = node.state::<Till<1, Amount>>(&shard());
    let refused = older.commands(Cursor::beginning()).await.unwrap().next().await.err().unwrap();
    assert!(
        refused.kind() == ErrorKind::Invalid && refused.to_string().contains("currency"),
        "{refused}"
    );
    let mut later = older.commands(Cursor::now()).await.unwrap();
    let empty = Charge { amount: 3, currency: Some(String::new()) };
    node.state::<Till<2, Charge>>(&shard()).within(MINUTE).propose(empty).await.unwrap();
    assert_eq!(later.next().await.unwrap().command.amount, 3);
    let newer = node.state::<Till<3, Amount>>(&shard());
    let applied = newer.commands(Cursor::beginning()).await.unwrap().next().await.unwrap();
    assert_eq!(applied.command.amount, 2);
}

#[cfg(feature = "quic")]
#[tokio::test(start_paused = true)]
async fn client_with_a_new_type_waits_for_the_upgrade_of_a_cluster() {
    for (size, waits) in [(1, false), (3, true)] {
        let builder = Cluster::builder("raft", size).register::<Till<2, Charge>>();
        // Ten minutes take long to simulate with the default timers.
        let mut raft = quorate::RaftConfig::default();
        (raft.election_timeout, raft.heartbeat_interval) = (MINUTE / 6, MINUTE / 20);
        let cluster = start(builder.configure(move |it| it.set_driver(&raft).unwrap())).await;
        let kv = nodes::<1>(&cluster)[0].authorizer("ann").kv().unwrap();
        let handles = (kv.clone(), quorate::lock::Locks::new(kv).unwrap());
        let (handler, began) = (|_| std::future::ready(Err("")), tokio::time::Instant::now());
        // The runner reports once at the end of each term, and each term costs several writes.
        let terms = std::sync::atomic::AtomicU32::new(0);
        let count = |_| assert!(terms.fetch_add(1, std::sync::atomic::Ordering::Relaxed) < 40);
        let ended = quorate_services::state::run_effects::<Desk>(handles, handler, count).await;
        assert_eq!(ended.unwrap_err().kind(), ErrorKind::Invalid);
        assert_eq!(began.elapsed() > 9 * MINUTE, waits);
    }
}
