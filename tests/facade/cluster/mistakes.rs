//! Mistakes in a replicated type (see `docs/state.md`) that need no operator's command.

mod upgrades;

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Barrier, LazyLock};
use std::time::Duration;

use quorate::plugin::BackupRequest;
use quorate::state::{Context, IdempotencyKey, Map, Queries, Query, Replicated, State};
use quorate::testing::{Cluster, MemoryHub};
use quorate::{Config, Consistency, ErrorKind, Health, Node, NodeBuilder, NodeId, ShardKey};
use quorate_conformance::until;
use serde::{Deserialize, Serialize};

use super::{GROUP, MINUTE, id, nodes, raft_with, shard};

#[derive(Default, Serialize, Deserialize)]
struct Tally<const IS_ODD: bool = false> {
    count: u64,
    unreadable: Map<u8, Unreadable>,
    tree: Tree,
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Unreadable {
    #[serde(rename(serialize = "written"))]
    read: u8,
}

#[derive(Default, Serialize, Deserialize)]
struct Tree(Vec<Self>);

#[derive(Serialize, Deserialize)]
enum Command {
    Add(u64),
    DifferInReply,
    DifferInValue,
    Carry(Unreadable),
    StoreUnreadable,
    Nest(u32),
}

impl<const IS_ODD: bool> Replicated for Tally<IS_ODD> {
    const NAME: &str = "tally";
    type Command = Command;
    type Reply = u64;

    fn apply(&mut self, command: Command, _: &Context) -> u64 {
        let before = self.count;
        match command {
            Command::Add(step) => self.count = before.checked_add(step).expect("it overflows"),
            Command::DifferInReply => return IS_ODD.into(),
            Command::DifferInValue => self.count += u64::from(IS_ODD),
            Command::Carry(_) => {}
            Command::StoreUnreadable => drop(self.unreadable.insert(0, Unreadable::default())),
            Command::Nest(depth) => {
                self.tree = (0..depth).fold(Tree::default(), |it, _| Tree(vec![it]))
            }
        }
        before
    }

    fn queries(queries: &mut Queries<Self>) {
        queries.add::<Report>();
    }
}

#[derive(Serialize, Deserialize)]
enum Report {
    Panicking,
    Slow,
}

static PANICS: AtomicU64 = AtomicU64::new(0);

/// The slow query and its test wait for each other here: when the query begins, and before it ends.
static MEETING: LazyLock<Barrier> = LazyLock::new(|| Barrier::new(2));

impl<const IS_ODD: bool> Query<Tally<IS_ODD>> for Report {
    const NAME: &str = "report";
    type Answer = u64;

    fn answer(self, tally: &Tally<IS_ODD>) -> u64 {
        assert!(matches!(self, Self::Slow), "no row {}", PANICS.fetch_add(1, Ordering::Relaxed));
        MEETING.wait();
        MEETING.wait();
        tally.count
    }
}

/// Starts three nodes, of which the leader is odd.
async fn raft() -> Cluster {
    let builder = Cluster::builder("raft", 3).shards(|id, shards| match id.number() {
        1 => shards.register::<Tally<true>>(),
        _ => shards.register::<Tally>(),
    });
    let cluster = raft_with(builder, "").await;
    tally(nodes::<2>(&cluster)[1]).propose(Command::Add(1)).await.unwrap();
    cluster
}

fn tally(node: &Node) -> State<Tally> {
    node.state(&shard()).within(MINUTE)
}

async fn problem(node: &Node, kind: &str) -> String {
    let find = || node.status().problems.into_iter().find(|it| it.kind == kind);
    until(kind, 2 * MINUTE, find, Option::is_some).await.unwrap().message
}

async fn fault(node: &Node) -> String {
    let has_stopped = |health: &Health| matches!(health, Health::Faulted { .. });
    until("the node stops", 2 * MINUTE, || node.status().health, has_stopped).await.to_string()
}

#[track_caller]
fn assert_says(text: impl ToString, words: &[&str]) {
    let text = text.to_string();
    assert!(words.iter().all(|word| text.contains(word)), "{words:?} in {text}");
}

#[tokio::test(start_paused = true)]
async fn command_that_is_not_read_back_is_not_sent() {
    let cluster = raft().await;
    let [_, two] = nodes(&cluster);
    let error = tally(two).propose(Command::Carry(Unreadable::default())).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Invalid);
    assert_says(error, &["was not sent", "`read`"]);
}

#[tokio::test(start_paused = true)]
async fn value_that_is_not_read_back_replaces_no_checkpoint_and_can_be_removed() {
    for (command, cause) in [(Command::StoreUnreadable, "`read`"), (Command::Nest(2100), "deep")] {
        let (mut cluster, two) = (raft().await, NodeId::new(2));
        let other = |node: &Node| node.state::<Tally>(&ShardKey::new("other", "app").unwrap());
        other(cluster.node(two)).propose(Command::Nest(520)).await.unwrap();
        tally(cluster.node(two)).propose(command).await.unwrap();
        for count in 0..2 {
            cluster.restart(two).await.unwrap();
            let node = cluster.node(two);
            assert_eq!(other(node).propose(Command::Add(1)).await.unwrap(), count);
            node.checkpoint(MINUTE).await.unwrap_err();
            let compared = node.backend().admin().compare_state(GROUP, MINUTE).await;
            assert_says(compared.unwrap_err(), &["not compared", cause]);
            let request = BackupRequest { consistency: Consistency::Local, previous: Vec::new() };
            assert_says(
                node.backend().admin().backup(request, MINUTE).await.err().unwrap(),
                &[cause],
            );
            assert_says(problem(node, "value_not_storable").await, &["tally", "acme/jobs", cause]);
            assert_says(tally(node).propose(Command::Add(1)).await.unwrap_err(), &["remove"]);
        }
        tally(cluster.node(two)).remove().await.unwrap();
        cluster.node(two).checkpoint(MINUTE).await.unwrap();
        assert_eq!(tally(cluster.node(two)).propose(Command::Add(1)).await.unwrap(), 0);
        cluster.restart(two).await.unwrap();
        assert_eq!(other(cluster.node(two)).read(|it| it.count).await.unwrap(), 2);
    }
}

#[tokio::test(start_paused = true)]
async fn leader_with_another_reply_or_value_steps_aside() {
    for (command, words) in
        [(Command::DifferInReply, "answers from g0/1/"), (Command::DifferInValue, "acme/jobs")]
    {
        let cluster = raft().await;
        let [one, two, three] = nodes(&cluster);
        tally(two).propose(command).await.unwrap();
        assert_says(fault(one).await, &["majority", words, "quorate repair"]);
        assert_eq!(tally(three).propose(Command::Add(1)).await.unwrap(), 1);
        assert_says(problem(two, "state_differs").await, &["n1"]);
    }
}

#[tokio::test(start_paused = true)]
async fn tie_pauses_the_service_until_a_third_voter_decides() {
    let cluster = raft().await;
    let [one, two, three] = nodes(&cluster);
    two.backend().admin().compare_state(GROUP, MINUTE).await.unwrap();
    cluster.partition(&[id(three)]);
    tally(two).propose(Command::DifferInReply).await.unwrap();
    assert_says(problem(two, "group_halted").await, &["n1 has", "n2 has", "n3 has not reported"]);
    tally(two).read(|it| it.count).await.unwrap_err();
    one.checkpoint(MINUTE).await.unwrap_err();
    cluster.heal();
    fault(one).await;
    two.ready(MINUTE).await.unwrap();
    assert_eq!(tally(two).propose(Command::Add(1)).await.unwrap(), 1);
}

#[tokio::test(start_paused = true)]
async fn comparison_that_a_member_has_missed_is_repeated() {
    let cluster = raft().await;
    let [_, two, three] = nodes(&cluster);
    for cut_off in [two, three] {
        cluster.partition(&[id(cut_off)]);
        let heal = async {
            tokio::time::sleep(Duration::from_secs(5)).await;
            cluster.heal();
        };
        tokio::join!(two.backend().admin().compare_state(GROUP, MINUTE), heal).0.unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn candidate_keeps_waiting_while_its_group_is_halted() {
    let cluster = raft().await;
    let [node] = nodes::<1>(&cluster);
    tally(node).propose(Command::Add(u64::MAX)).await.unwrap_err();
    problem(node, "group_halted").await;
    let election = node.locks().election(&shard(), "scheduler");
    let ran = tokio::time::timeout(MINUTE, election.run(async |_| ())).await;
    assert!(ran.is_err(), "a skip would find no candidate: {ran:?}");
}

#[tokio::test(start_paused = true)]
async fn panic_fails_its_caller_at_once_and_is_named_on_each_node() {
    let (cluster, began) = (raft().await, tokio::time::Instant::now());
    tally(nodes::<2>(&cluster)[1]).propose(Command::Add(u64::MAX)).await.unwrap_err();
    assert!(began.elapsed() < Duration::from_secs(1));
    for node in cluster.nodes() {
        assert_says(problem(node, "group_halted").await, &["tally", "acme/jobs", "g0/1/"]);
        let status = format!("{:?}", node.status());
        assert!(!status.contains("it overflows"), "every client may read: {status}");
    }
}

#[tokio::test(start_paused = true)]
async fn panicking_query_runs_once_and_fails_only_its_caller() {
    let cluster = raft().await;
    let [_, two] = nodes(&cluster);
    assert_says(tally(two).query(Report::Panicking).await.unwrap_err(), &["no row"]);
    assert_eq!(PANICS.load(Ordering::Relaxed), 1);
    assert_eq!(tally(two).propose(Command::Add(1)).await.unwrap(), 1);
}

/// Each write needs both nodes, and they share the thread of the test.
#[tokio::test]
async fn node_votes_while_its_query_runs() {
    let (directory, hub) = (tempfile::tempdir().unwrap(), MemoryHub::new(1));
    let open = async |id: u64| {
        let mut config = Config::in_dir(directory.path().join(id.to_string()));
        (config.node.id, config.node.founders, config.node.open_within) = (id, vec![1, 2], MINUTE);
        (config.driver.kind, config.log.segment_bytes) = ("raft".into(), 8 << 20);
        let builder = NodeBuilder::new(config).transport(hub.connect(NodeId::new(id)));
        builder.register::<Tally>().open().await.unwrap()
    };
    let (one, two) = &tokio::join!(open(1), open(2));
    one.backend().admin().transfer(GROUP, id(one), MINUTE).await.unwrap();
    tally(two).propose(Command::Add(1)).await.unwrap();
    let meet = async || tokio::task::spawn_blocking(|| MEETING.wait()).await.unwrap();
    let write = async {
        meet().await;
        let written =
            [tally(one).propose(Command::Add(1)).await, tally(one).propose(Command::Add(0)).await];
        let waiting = tally(two).within(Duration::from_secs(2)).propose(Command::Add(0)).await;
        let health = two.status().health;
        meet().await;
        assert!(waiting.is_err() && health == Health::Ready, "a client would leave: {health}");
        assert_eq!(written.map(Result::unwrap), [1, 2]);
    };
    let tally = tally(two);
    assert_eq!(tokio::join!(tally.query(Report::Slow), write).0.unwrap(), 1);
    assert_eq!(tally.read(|it| it.count).await.unwrap(), 2);
}

#[tokio::test(start_paused = true)]
async fn command_with_a_key_is_applied_once() {
    let cluster = raft().await;
    let [_, two, three] = nodes(&cluster);
    let (first, second) = (tally(two).with_key("first"), tally(three).with_key("first"));
    let third =
        tally(two).idempotent(IdempotencyKey::new("ann", b"third", [0; 32], MINUTE).unwrap());
    for (handle, before) in [(&first, 1), (&first, 1), (&second, 1), (&third, 11), (&third, 11)] {
        assert_eq!(handle.propose(Command::Add(10)).await.unwrap(), before);
    }
    first.propose(Command::Add(20)).await.unwrap_err();
    assert_eq!(tally(two).read(|it| it.count).await.unwrap(), 21);
}
