//! The runner of effects, beside failures, limits, discards, halts and failovers.

mod other_history;
mod seeded;

use std::collections::BTreeSet;
use std::future::{pending, ready};
use std::sync::Mutex;
use std::time::Duration;

use quorate::access::{Limit, Pattern, Policy};
use quorate::lock::{LockOptions, Locks};
use quorate::state::{Context, Effect, EffectHandler, Emits, Replicated, State, WithCommand};
use quorate::testing::Cluster;
use quorate::{Cursor, ErrorKind, GroupId, Kv, Node, ShardKey};
use quorate_services::state::Untyped;
use quorate_shard::state::wire;
use serde::{Deserialize, Serialize};
use tokio::sync::{mpsc, watch};
use tokio::time::{sleep, timeout};

use super::{MINUTE, nodes, start};

const SECOND: Duration = Duration::from_secs(1);

/// The bugs that the program still has. Each test has its own.
static BUGS: Mutex<BTreeSet<String>> = Mutex::new(BTreeSet::new());

#[derive(Default, Serialize, Deserialize)]
struct Jobs {
    started: u32,
    reported: Vec<u32>,
}

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Command {
    /// Starts this many jobs, and emits the number of each.
    Start(u32),
    Report(u32),
    Meet {
        bug: String,
    },
}

impl Replicated for Jobs {
    const NAME: &str = "jobs";
    type Command = Command;
    type Reply = ();

    fn apply(&mut self, command: Command, context: &Context) {
        match command {
            Command::Start(count) => (0..count).for_each(|_| {
                self.started += 1;
                context.emit::<Self>(&self.started).unwrap();
            }),
            Command::Report(job) => self.reported.push(job),
            Command::Meet { bug } if BUGS.lock().unwrap().contains(&bug) => {
                std::panic::resume_unwind(Box::new(bug))
            }
            Command::Meet { .. } => {}
        }
    }
}

impl Emits for Jobs {
    type Effect = u32;
}

/// An older program of [`Jobs`], whose nodes refuse the command `Report`.
#[derive(Default, Serialize, Deserialize)]
struct Unreported {
    started: u32,
}

#[derive(Serialize, Deserialize)]
enum OldCommand {
    Start(u32),
}

impl Replicated for Unreported {
    const NAME: &str = Jobs::NAME;
    type Command = OldCommand;
    type Reply = ();

    fn apply(&mut self, OldCommand::Start(count): OldCommand, context: &Context) {
        for _ in 0..count {
            self.started += 1;
            context.emit::<Self>(&self.started).unwrap();
        }
    }
}

impl Emits for Unreported {
    type Effect = u32;
}

const GROUPS: u32 = 2;

async fn cluster(size: u64, seed: u64) -> Cluster {
    let builder = Cluster::builder("raft", size).seed(seed).register::<Jobs>();
    start(builder.configure(|config| config.shard.groups = GROUPS)).await
}

fn main_lock() -> ShardKey {
    ShardKey::parse(wire::LOCK_NAMESPACE).unwrap()
}

/// Returns namespaces within the group of the main lock, or outside of it.
fn tenants(is_beside_lock: bool) -> impl Iterator<Item = ShardKey> {
    let all = (0..).map(|number| ShardKey::new("acme", &format!("t{number}")).unwrap());
    let main_group = GroupId::of(&main_lock(), GROUPS);
    all.filter(move |it| (GroupId::of(it, GROUPS) == main_group) == is_beside_lock)
}

fn tenant(is_beside_lock: bool) -> ShardKey {
    tenants(is_beside_lock).next().unwrap()
}

fn jobs(node: &Node, tenant: &ShardKey) -> State<Jobs> {
    node.state(tenant).within(MINUTE)
}

fn outbox(node: &Node, tenant: &ShardKey) -> Untyped {
    Untyped::new(node.kv().clone(), tenant, Jobs::NAME).within(MINUTE)
}

/// Halts the group of a tenant, until the bug is corrected and the nodes restart.
async fn halt(node: &Node, tenant: &ShardKey, bug: &str) {
    BUGS.lock().unwrap().insert(bug.into());
    jobs(node, tenant)
        .within(10 * SECOND)
        .propose(Command::Meet { bug: bug.into() })
        .await
        .unwrap_err();
}

/// Starts a runner, and returns a receiver of the problem that it reports.
fn run(kv: &Kv, handler: impl EffectHandler<u32>) -> watch::Receiver<Option<String>> {
    let (handles, (report, problem)) =
        ((kv.clone(), Locks::new(kv.clone()).unwrap()), watch::channel(None));
    let report = move |problem| drop(report.send_replace(problem));
    tokio::spawn(quorate_services::state::run_effects::<Jobs>(handles, handler, report));
    problem
}

/// Returns a handler that reports each job, and its calls.
fn reporting() -> (WithCommand<Jobs>, mpsc::UnboundedReceiver<Effect<u32>>) {
    let (sender, calls) = mpsc::unbounded_channel();
    let handler = move |effect: Effect<u32>| {
        let command = Command::Report(effect.value);
        ready(sender.send(effect).map(|()| Some(command)))
    };
    (WithCommand::new(handler), calls)
}

async fn await_reports(node: &Node, tenant: &ShardKey, count: u32) {
    let (jobs, mut seen) = (jobs(node, tenant), 0);
    while jobs.read(|it| it.reported.len() < count as usize).await.unwrap() {
        seen = timeout(MINUTE, jobs.changed(seen)).await.unwrap().unwrap();
    }
    assert_eq!(jobs.read(|it| it.reported.clone()).await.unwrap(), Vec::from_iter(1..=count));
}

#[tokio::test(start_paused = true)]
async fn runner_empties_the_outboxes_of_full_groups_and_the_stream_has_its_commands() {
    let cluster = cluster(1, 0).await;
    let ([node], (handler, _calls)) = (nodes(&cluster), reporting());
    node.kv().set_state_limit(4000, MINUTE).await.unwrap();
    for tenant in [true, false].map(tenant) {
        jobs(node, &tenant).propose(Command::Start(40)).await.unwrap();
        let refusal = jobs(node, &tenant).propose(Command::Start(1)).await.unwrap_err();
        assert_eq!(refusal.kind(), ErrorKind::Full);
    }
    let mut commands = jobs(node, &tenant(false)).commands(Cursor::now()).await.unwrap();
    run(node.kv(), handler);
    for tenant in [true, false].map(tenant) {
        await_reports(node, &tenant, 40).await;
    }
    assert_eq!(commands.next().await.unwrap().command, Command::Report(1));
}

#[cfg(feature = "quic")]
#[tokio::test(start_paused = true)]
async fn command_needs_its_rights_but_no_limit_or_halt_stops_a_client() {
    use quorate::access::Right;

    let cluster = cluster(1, 0).await;
    let ([node], (handler, _calls), own) = (nodes(&cluster), reporting(), tenant(false));
    let grant = async |name, rights: &[Right]| {
        node.access().grant(name, Pattern::all(), rights, MINUTE).await.unwrap();
    };
    grant("ann", &[Right::Admin]).await;
    grant("bob", &[Right::Read, Right::Write]).await;
    jobs(node, &own).propose(Command::Start(2)).await.unwrap();
    let command = quorate::Bytes::from(wire::Encoding::Marked.encode(&Command::Report(9)).unwrap());
    let body = (Jobs::NAME, outbox(node, &own).effects(None).await.unwrap()[0].0, command);
    let [ann, bob] = ["ann", "bob"].map(|name| node.authorizer(name).kv().unwrap());
    let refused = bob.call::<()>(&own, wire::COMPLETE_EFFECT, &body, MINUTE).await;
    assert_eq!(refused.unwrap_err().kind(), ErrorKind::Denied);

    limit(node, 1).await;
    run(&ann, handler);
    await_reports(node, &own, 2).await;

    halt(node, &tenant(true), "beside a client").await;
    sleep(MINUTE).await;
    jobs(node, &own).propose(Command::Start(48)).await.unwrap();
    timeout(10 * SECOND, await_reports(node, &own, 50)).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn refused_command_keeps_its_effect_and_repeats_no_call() {
    let cluster = start(Cluster::builder("raft", 1).register::<Unreported>()).await;
    let ([node], (handler, mut calls), own) = (nodes(&cluster), reporting(), tenant(true));
    jobs(node, &own).propose(Command::Start(2)).await.unwrap();
    let problem = run(node.kv(), handler);
    for job in [1, 2] {
        sleep(MINUTE).await;
        let (call, problem) = (calls.try_recv().unwrap(), problem.borrow().clone().unwrap());
        assert!(problem.contains("Report") && problem.contains(&call.id), "{problem}");
        assert_eq!((call.value, calls.len()), (job, 0));
        let (.., id) = wire::EffectId::parse(&call.id).unwrap();
        assert!(outbox(node, &own).drop_effect(id).await.unwrap());
    }
    sleep(MINUTE).await;
    assert_eq!(*problem.borrow(), None);
}

/// Limits the writes per second and the bytes of each namespace to this number.
async fn limit(node: &Node, number: u64) {
    let mut limit = Limit::default();
    (limit.stored_bytes, limit.writes_per_second) = (Some(number), std::num::NonZero::new(number));
    let limited = |it: &mut Policy| it.limit_namespaces(Pattern::all(), Some(limit));
    node.access().change(limited, MINUTE).await.unwrap();
}

/// A runner of release 0.1.2 takes only the main lock, and then runs the effects of all groups.
#[tokio::test(start_paused = true)]
async fn no_effect_runs_until_an_older_runner_has_lost_its_lock() {
    let cluster = cluster(1, 0).await;
    let ([node], (handler, calls)) = (nodes(&cluster), reporting());
    let options = LockOptions::default().ttl(10 * SECOND);
    let older = node.locks().acquire(&main_lock(), Jobs::NAME, options).await.unwrap();
    jobs(node, &tenant(false)).propose(Command::Start(1)).await.unwrap();
    run(node.kv(), handler);
    sleep(MINUTE).await;
    let lost = async { (older.lost().await, calls.len()).1 };
    assert_eq!(tokio::join!(async { halt(node, &tenant(true), "older").await }, lost).1, 0);
    await_reports(node, &tenant(false), 1).await;
}

#[tokio::test(start_paused = true)]
async fn calls_that_hang_hold_up_no_other_namespace_and_no_earlier_removal() {
    let cluster = cluster(1, 0).await;
    let [node] = nodes(&cluster);
    for tenant in tenants(false).take(70) {
        jobs(node, &tenant).propose(Command::Start(2)).await.unwrap();
    }
    run(
        node.kv(),
        async |it: Effect<u32>| if it.value == 1 { Ok::<_, String>(()) } else { pending().await },
    );
    sleep(10 * SECOND).await;
    for tenant in tenants(false).take(70) {
        assert_eq!(outbox(node, &tenant).effects(None).await.unwrap().len(), 1);
    }
}

#[tokio::test(start_paused = true)]
async fn pause_after_a_failure_starts_over_with_each_effect() {
    let cluster = cluster(1, 0).await;
    let ([node], failed, own) = (nodes(&cluster), Mutex::new(BTreeSet::new()), tenant(true));
    jobs(node, &own).propose(Command::Start(20)).await.unwrap();
    run(node.kv(), move |it: Effect<u32>| {
        ready(if failed.lock().unwrap().insert(it.value) { Err("once") } else { Ok(()) })
    });
    sleep(10 * SECOND).await;
    assert_eq!(outbox(node, &own).effects(None).await.unwrap(), []);
}

#[tokio::test(start_paused = true)]
async fn moved_namespace_has_a_stream_and_ids_of_its_own() {
    let cluster = cluster(1, 0).await;
    let ([node], (handler, mut calls), own) = (nodes(&cluster), reporting(), tenant(true));
    let jobs = jobs(node, &own);
    run(node.kv(), handler);
    for (moves, target) in (0..).zip([false, true, false].map(tenant)) {
        let ((), cursor) = jobs.read_with_cursor(|_| ()).await.unwrap();
        let mut commands = jobs.commands(cursor).await.unwrap();
        jobs.propose(Command::Start(1)).await.unwrap();
        let at = commands.next().await.unwrap().position;
        let id = format!("{own}/jobs/1.{}.{}.0", at.index + moves * 10_u64.pow(13), at.slot);
        assert_eq!(calls.recv().await.unwrap().id, id);
        assert_eq!(commands.next().await.unwrap().command, Command::Report(1));
        jobs.remove().await.unwrap();
        node.moves().move_to(&own, GroupId::of(&target, GROUPS), MINUTE).await.unwrap();
        assert_eq!(commands.next().await.unwrap_err().kind(), ErrorKind::Conflict);
    }
}

#[tokio::test(start_paused = true)]
async fn runner_that_is_stopped_finishes_its_call_and_its_successor_repeats_none() {
    let cluster = cluster(1, 0).await;
    let ([node], tenant) = (nodes(&cluster), tenant(true));
    jobs(node, &tenant).propose(Command::Start(2)).await.unwrap();
    let (sender, mut started) = mpsc::unbounded_channel();
    let slow = move |effect: Effect<u32>| {
        let sent = sender.send(effect.value);
        async move {
            sleep(SECOND).await;
            sent
        }
    };
    let stop = async { assert_eq!(started.recv().await, Some(1)) };
    node.run_effects_until::<Jobs>(slow, stop).await.unwrap();
    let (handler, mut calls) = reporting();
    run(node.kv(), handler);
    assert_eq!(timeout(5 * SECOND, calls.recv()).await.unwrap().unwrap().value, 2);
}

/// A command that no node can read back.
#[derive(Default, Serialize, Deserialize)]
struct Lossy(#[serde(skip_deserializing)] u32, u32);

impl Replicated for Lossy {
    const NAME: &str = "lossy";
    type Command = Option<Self>;
    type Reply = ();

    fn apply(&mut self, _: Option<Self>, context: &Context) {
        context.emit::<Self>(&()).unwrap();
    }
}

impl Emits for Lossy {
    type Effect = ();
}

#[tokio::test(start_paused = true)]
async fn command_that_cannot_be_encoded_repeats_no_call() {
    let cluster = start(Cluster::builder("raft", 1).register::<Lossy>()).await;
    let ([node], (sender, calls)) = (nodes(&cluster), mpsc::unbounded_channel());
    node.state::<Lossy>(&tenant(true)).within(MINUTE).propose(None).await.unwrap();
    let handler = move |_| ready(sender.send(()).map(|()| Some(Some(Lossy(1, 2)))));
    let running = node.run_effects::<Lossy>(WithCommand::<Lossy>::new(handler));
    timeout(MINUTE, running).await.unwrap_err();
    assert_eq!(calls.len(), 1);
    assert!(node.status().problems.iter().any(|it| it.message.contains("cannot be read back")));
}
