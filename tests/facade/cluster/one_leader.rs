//! Under every driver, one node leads, and one candidate runs the task of an election.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate::lock::{Election, LockOptions};
use quorate::testing::Cluster;
use quorate::{ErrorKind, GroupId, Node, NodeId};
use tokio::time::{Instant, sleep, timeout};

use super::{GROUP, MINUTE, id, put, runs, shard};

const SECOND: Duration = Duration::from_secs(1);

/// How long after the last fault the leadership must be true.
const SETTLED: Duration = Duration::from_secs(10);

fn leaders(cluster: &Cluster, group: GroupId) -> Vec<NodeId> {
    let leads = |node: &&Node| node.watch_leadership(group).unwrap().current().is_leader;
    cluster.nodes().filter(leads).map(id).collect()
}

/// Ends the previous fault, and causes one that leaves a quorum. Returns the nodes without one.
async fn next_fault(cluster: &mut Cluster, random: &mut fastrand::Rng) -> Vec<NodeId> {
    let (all, leader) = (cluster.ids(), leaders(cluster, GROUP).pop());
    cluster.heal();
    let running = Vec::from_iter(cluster.nodes().map(id));
    for down in all.iter().filter(|node| !running.contains(node)) {
        cluster.restart(*down).await.unwrap();
    }
    // A node that has never run, or only briefly, has not seen every peer.
    sleep(Duration::from_millis(random.u64(..3000))).await;
    let victim = leader.filter(|_| random.bool()).unwrap_or_else(|| all[random.usize(..all.len())]);
    match random.u8(..5) {
        _ if all.len() == 1 => cluster.restart(victim).await.unwrap(),
        0 => cluster.crash(victim).await,
        1 => {
            cluster.node(victim).close().await.unwrap();
            cluster.crash(victim).await;
        }
        2 => {
            for node in &all {
                cluster.crash(*node).await;
            }
            for node in all.iter().filter(|node| **node != victim) {
                cluster.restart(*node).await.unwrap();
            }
        }
        kind => {
            cluster.partition(&[victim]);
            if kind == 3 {
                cluster.restart(victim).await.unwrap();
            }
            return vec![victim];
        }
    }
    Vec::new()
}

#[tokio::test(start_paused = true)]
async fn exactly_one_connected_node_leads_soon_after_a_fault() {
    for (driver, size, seed) in runs() {
        let builder = Cluster::builder(driver, size).seed(seed);
        let mut cluster = builder.configure(|it| it.shard.groups = 2).start().await.unwrap();
        let mut random = fastrand::Rng::with_seed(seed);
        for step in 0..6 {
            let cut_off = next_fault(&mut cluster, &mut random).await;
            let connected = || cluster.nodes().filter(|node| !cut_off.contains(&id(node)));
            if random.u8(..4) == 0 {
                let node = connected().next().unwrap();
                put(node, quorate::kv::PutOptions::default().within(MINUTE)).await;
            }
            sleep(SETTLED).await;
            for group in [0, 1].map(GroupId::new) {
                let leaders = leaders(&cluster, group);
                assert_eq!(leaders.len(), 1, "step {step}, {group}: {leaders:?}");
                for node in cluster.nodes() {
                    let expected = (!cut_off.contains(&id(node))).then_some(leaders[0]);
                    let named = node.watch_leadership(group).unwrap().current().leader;
                    assert_eq!(named, expected, "step {step}, {group} at {}", id(node));
                }
            }
        }
    }
}

#[tokio::test(start_paused = true)]
async fn watch_of_an_idle_validator_names_a_successor_within_two_seconds_of_a_close() {
    let cluster = Cluster::builder("quorum", 4).start().await.unwrap();
    let first = cluster.leader().await.unwrap();
    let other = cluster.nodes().find(|node| id(node) != first).unwrap();
    let mut watch = other.watch_leadership(GROUP).unwrap();
    cluster.node(first).close().await.unwrap();
    let successor =
        async { while watch.next().await.unwrap().leader.is_none_or(|it| it == first) {} };
    timeout(2 * SECOND, successor).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn idle_validators_decide_little_while_one_link_is_cut_and_nothing_otherwise() {
    let cluster = Cluster::builder("quorum", 4).start().await.unwrap();
    let proposer = cluster.leader().await.unwrap();
    let height = || cluster.node(proposer).status().groups[0].committed;
    sleep(SETTLED).await;
    let formed = height();
    sleep(MINUTE).await;
    assert_eq!(height(), formed);
    cluster.hub().cut(proposer, cluster.nodes().map(id).find(|it| *it != proposer).unwrap());
    sleep(2 * MINUTE).await;
    assert!(height() <= formed + 8, "{} heights", height());
    assert_eq!(leaders(&cluster, GROUP).len(), 1);
}

/// The tokens in the order in which their tasks began, and whether each task still runs.
type Runs = Arc<Mutex<Vec<(u64, bool)>>>;

struct Running(Runs, usize);

impl Drop for Running {
    fn drop(&mut self) {
        self.0.lock().unwrap()[self.1].1 = false;
    }
}

async fn run_for_ever(runs: &Runs, token: u64) {
    let _running = {
        let mut all = runs.lock().unwrap();
        all.push((token, true));
        Running(Arc::clone(runs), all.len() - 1)
    };
    std::future::pending().await
}

fn election(node: &Node) -> Election {
    node.locks().election(&shard(), "scheduler")
}

#[tokio::test(start_paused = true)]
async fn task_runs_on_one_node_and_its_tokens_only_rise() {
    for (driver, size, seed) in runs() {
        let mut cluster = Cluster::builder(driver, size).seed(seed).start().await.unwrap();
        let (mut random, runs) = (fastrand::Rng::with_seed(seed), Runs::default());
        let mut candidates = BTreeMap::<_, (Arc<Node>, tokio::task::JoinHandle<_>)>::new();
        for step in 0..5 {
            next_fault(&mut cluster, &mut random).await;
            // A task ends with the process of its node.
            let nodes = Vec::from_iter(cluster.nodes().map(|it| cluster.shared_node(id(it))));
            let is_gone = |node: &Arc<Node>| !nodes.iter().any(|it| Arc::ptr_eq(it, node));
            candidates.extract_if(.., |_, it| is_gone(&it.0)).for_each(|(_, it)| it.1.abort());
            for node in nodes {
                candidates.entry(id(&node)).or_insert_with(|| {
                    let (election, runs) = (election(&node), Arc::clone(&runs));
                    let task = async move |token| run_for_ever(&runs, token).await;
                    (node, tokio::spawn(async move { election.run(task).await }))
                });
            }
            let running = || runs.lock().unwrap().iter().filter(|(_, runs)| *runs).count();
            for _ in 0..250 {
                sleep(SECOND / 10).await;
                assert!(running() <= 1, "step {step}: {runs:?}");
            }
            assert_eq!(running(), 1, "step {step}: {runs:?}");
            assert!(candidates.values().all(|it| !it.1.is_finished()), "step {step}");
        }
        candidates.values().for_each(|it| it.1.abort());
        let runs = runs.lock().unwrap().clone();
        assert!(runs.is_sorted_by(|a, b| a.0 < b.0), "{runs:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn deposed_candidate_runs_again_with_a_new_token_even_under_a_name() {
    let cluster = Cluster::builder("raft", 3).start().await.unwrap();
    let (node, mut tokens) = (cluster.node(NodeId::new(1)), Vec::new());
    let task = async |token| {
        tokens.push(token);
        if tokens.len() == 1 {
            cluster.partition(&[id(node)]);
            std::future::pending().await
        }
    };
    // The guard is lost after eight seconds, and the lock expires after ten.
    let heal = async {
        sleep(9 * SECOND).await;
        cluster.heal();
    };
    let (election, named) = (election(node), LockOptions::default().holder("n1"));
    let (ran, ()) = tokio::join!(timeout(MINUTE, election.run_with("", named, task)), heal);
    ran.unwrap().unwrap();
    assert!(tokens[0] < tokens[1], "{tokens:?}");
}

#[tokio::test(start_paused = true)]
async fn next_candidate_starts_at_once_when_a_task_returns_or_is_cancelled() {
    let cluster = Cluster::builder("raft", 3).start().await.unwrap();
    let [one, two] = [1, 2].map(|node| election(cluster.node(NodeId::new(node))));
    assert_eq!(one.run(async |_| "done").await.unwrap(), "done");
    let (began, runs) = (Instant::now(), Runs::default());
    timeout(SECOND, two.run(async |token| run_for_ever(&runs, token).await)).await.unwrap_err();
    let token = one.run(async |token| token).await.unwrap();
    assert!(matches!(runs.lock().unwrap()[..], [(earlier, false)] if earlier < token));
    assert!(began.elapsed() < 2 * SECOND, "{:?}", began.elapsed());
}

#[tokio::test(start_paused = true)]
async fn run_ends_with_its_lease_or_node_and_at_a_lasting_refusal() {
    let cluster = Cluster::builder("local", 1).start().await.unwrap();
    let (node, runs) = (cluster.node(NodeId::new(1)), Runs::default());
    let run = async |election: Election| {
        let ran = election.run(async |token| run_for_ever(&runs, token).await);
        timeout(MINUTE, ran).await.unwrap().unwrap_err().kind()
    };
    assert_eq!(run(node.locks().election(&shard(), "")).await, ErrorKind::Invalid);

    let lease = node.locks().grant_lease(&shard(), 5 * SECOND, "").await.unwrap();
    let (kind, _) = tokio::join!(run(lease.election("a")), async {
        sleep(SECOND).await;
        lease.revoke().await.unwrap()
    });
    assert_eq!(kind, ErrorKind::Closed);

    let (leader, waiter, ()) = tokio::join!(run(election(node)), run(election(node)), async {
        sleep(SECOND).await;
        node.close().await.unwrap();
    });
    assert_eq!([leader, waiter], [ErrorKind::Closed; 2]);
    assert_eq!(Vec::from_iter(runs.lock().unwrap().iter().map(|it| it.1)), [false; 2]);
}
