//! `testing::Cluster` crashes and partitions real nodes, and a seed repeats the run.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use quorate::kv::{PutOptions, ReadOptions};
use quorate::lock::LockOptions;
use quorate::state::{Context, Replicated, State};
use quorate::testing::{Cluster, LinkFaults, MemoryHub};
use quorate::{ErrorKind, Node, NodeId, RaftConfig};
use serde::{Deserialize, Serialize};
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep, timeout};

use super::{MINUTE, has_key, open, put, shard};

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
const TRANSFERS: u64 = 30;

/// The drivers for several nodes, each with a size that survives the loss of one.
const CLUSTERS: &[(&str, u64)] = &[("raft", 3), ("quorum", 4)];

#[derive(Default, Serialize, Deserialize)]
struct Bank {
    balances: BTreeMap<u64, i64>,
    /// The numbers of the applied transfers, in order.
    journal: Vec<u64>,
}

#[derive(Serialize, Deserialize)]
struct Transfer {
    number: u64,
    from: u64,
    to: u64,
}

impl Replicated for Bank {
    const NAME: &str = "bank";
    type Command = Transfer;
    /// The index in the journal, and the log time.
    type Reply = (usize, u64);

    fn apply(&mut self, transfer: Transfer, context: &Context) -> Self::Reply {
        *self.balances.entry(transfer.from).or_default() -= 1;
        *self.balances.entry(transfer.to).or_default() += 1;
        self.journal.push(transfer.number);
        (self.journal.len() - 1, context.log_time().as_ms())
    }
}

type Outcomes = Vec<(u64, Result<(usize, u64), ErrorKind>)>;

/// Starts two tellers on each running node. A teller stops at its first error.
fn load(cluster: &Cluster) -> Vec<(NodeId, JoinHandle<Outcomes>)> {
    async fn teller(bank: State<Bank>, first: u64) -> Outcomes {
        let mut outcomes = Vec::new();
        for number in first..first + TRANSFERS {
            let reply = bank.propose(Transfer { number, from: number % 3, to: number % 5 }).await;
            outcomes.push((number, reply.as_ref().copied().map_err(quorate::Error::kind)));
            if reply.is_err() {
                break;
            }
        }
        outcomes
    }
    let tellers = cluster.nodes().flat_map(|node| [node; 2]).zip(0..);
    let start = |(node, index): (&Node, u64)| {
        let bank = node.state::<Bank>(&shard()).within(MINUTE);
        (node.status().node, tokio::spawn(teller(bank, index * TRANSFERS)))
    };
    tellers.map(start).collect()
}

async fn journal(node: &Node) -> Vec<u64> {
    node.state::<Bank>(&shard()).within(MINUTE).read(|bank| bank.journal.clone()).await.unwrap()
}

/// Waits until the bank has applied a transfer on the leader, and returns the leader.
async fn busy_leader(cluster: &Cluster) -> NodeId {
    let bank = cluster.node(cluster.leader().await.unwrap()).state::<Bank>(&shard());
    while bank.read(|bank| bank.journal.is_empty()).await.unwrap() {
        sleep(MS).await;
    }
    cluster.leader().await.unwrap()
}

#[tokio::test(start_paused = true)]
async fn each_transfer_is_applied_once_when_the_leader_crashes_under_load() {
    for (&(driver, size), seed) in CLUSTERS.iter().flat_map(|it| [(it, 1), (it, 2)]) {
        let run = format!("{driver} with seed {seed}");
        let cluster = Cluster::builder(driver, size).seed(seed).register::<Bank>();
        let mut cluster = cluster.start().await.unwrap();
        let tellers = load(&cluster);
        let leader = busy_leader(&cluster).await;
        cluster.crash(leader).await;
        assert_ne!(cluster.leader().await.unwrap(), leader, "{run}");
        cluster.restart(leader).await.unwrap();

        let mut outcomes = Vec::new();
        for (node, teller) in tellers {
            let own = teller.await.unwrap();
            assert_eq!(own.last().unwrap().1.is_err(), node == leader, "{run}: {node}: {own:?}");
            outcomes.extend(own);
        }
        let applied = journal(cluster.node(leader)).await;
        let distinct: BTreeSet<_> = applied.iter().collect();
        assert_eq!(distinct.len(), applied.len(), "{run}: {applied:?}");
        for (number, outcome) in outcomes {
            match outcome {
                Ok((index, _)) => assert_eq!(applied[index], number, "{run}"),
                Err(ErrorKind::OutcomeUnknown) => {}
                Err(kind) => assert!(!distinct.contains(&number), "{run}: {number} was {kind:?}"),
            }
        }
        for node in cluster.nodes() {
            assert_eq!(journal(node).await, applied, "{run}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn power_loss_on_all_nodes_keeps_what_was_accepted() {
    for &(driver, size) in [("local", 1)].iter().chain(CLUSTERS) {
        let mut cluster = Cluster::builder(driver, size).start().await.unwrap();
        put(cluster.node(cluster.leader().await.unwrap()), PutOptions::default()).await;
        for id in cluster.ids() {
            cluster.crash(id).await;
        }
        assert_eq!(cluster.nodes().count(), 0);
        for id in cluster.ids() {
            cluster.restart(id).await.unwrap();
        }
        let node = cluster.node(cluster.leader().await.unwrap());
        assert!(has_key(node, ReadOptions::default()).await, "{driver}");
        assert!(node.metrics().recovered_from_crash, "{driver}");
    }
}

#[tokio::test(start_paused = true)]
async fn crash_loses_a_write_that_is_not_flushed() {
    let (mut cluster, id) = (Cluster::builder("local", 1).start().await.unwrap(), NodeId::new(1));
    let (kv, shard) = (cluster.node(id).kv().clone(), shard());
    kv.put(&shard, b"opens the session", b"", PutOptions::default()).await.unwrap();
    let mut write = Box::pin(kv.put(&shard, b"key", b"value", PutOptions::default()));
    timeout(Duration::ZERO, &mut write).await.unwrap_err();
    cluster.restart(id).await.unwrap();

    assert_eq!(write.await.unwrap_err().kind(), ErrorKind::OutcomeUnknown);
    assert!(!has_key(cluster.node(id), ReadOptions::default()).await);
}

#[tokio::test(start_paused = true)]
async fn partition_deposes_the_leader_until_it_heals() {
    for &(driver, size) in CLUSTERS {
        let mut cluster = Cluster::builder(driver, size).start().await.unwrap();
        let first = cluster.leader().await.unwrap();
        cluster.partition(&[first]);
        let second = cluster.leader().await.unwrap();
        assert_ne!(second, first, "{driver}");
        put(cluster.node(second), PutOptions::default()).await;
        assert!(!has_key(cluster.node(first), ReadOptions::local()).await, "{driver}");

        cluster.crash(second).await;
        let error = cluster.leader().await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Unavailable);
        assert!(error.to_string().contains(&format!("{second} has crashed")), "{error}");

        cluster.heal();
        cluster.node(first).ready(MINUTE).await.unwrap();
        assert!(has_key(cluster.node(first), ReadOptions::default()).await, "{driver}");
    }
}

#[tokio::test(start_paused = true)]
async fn impossible_cluster_is_refused() {
    for (driver, size, problem) in [
        ("ratf", 3, "available drivers: local"),
        ("raft", 0, "1 to 16 nodes, not 0"),
        ("raft", u64::MAX, "1 to 16 nodes"),
        ("local", 3, "local"),
    ] {
        let error = Cluster::builder(driver, size).start().await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Invalid, "{error}");
        assert!(error.to_string().contains(problem), "{error}");
    }
}

#[tokio::test(start_paused = true)]
async fn node_that_cannot_join_is_not_in_the_cluster() {
    let mut cluster = Cluster::builder("local", 1).start().await.unwrap();
    assert_eq!(cluster.join().await.unwrap_err().kind(), ErrorKind::Invalid);
    assert_eq!(cluster.ids(), [NodeId::new(1)]);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn runtime_with_several_threads_is_refused() {
    let error = Cluster::builder("raft", 3).start().await.unwrap_err();
    assert!(error.to_string().contains("start_paused"), "{error}");
}

/// Each remaining node is needed, so one that waited for a lost batch would hold up all.
#[tokio::test(start_paused = true)]
async fn large_batch_that_is_lost_is_not_awaited() {
    for &(driver, size) in CLUSTERS {
        let mut cluster = Cluster::builder(driver, size).seed(1).start().await.unwrap();
        cluster.crash(NodeId::new(1)).await;
        cluster.leader().await.unwrap();
        cluster.hub().set_faults(&LinkFaults::none().delay(MS..=9 * MS).loss(0.05)).unwrap();
        let options = PutOptions::default().within(8 * SECOND);
        for node in (0..15).flat_map(|_| cluster.nodes()) {
            let put = node.kv().put(&shard(), b"k", &[0; 20 << 10], options.clone()).await;
            assert_eq!(put.err().map(|it| it.kind()), None, "{driver}");
        }
    }
}

/// Runs load through lost messages, a crash, a snapshot and a partition, and describes the run.
#[tokio::main(flavor = "current_thread", start_paused = true)]
async fn story(driver: &str, size: u64, seed: u64) -> Vec<String> {
    let (began, mut story) = (Instant::now(), Vec::new());
    let cluster = Cluster::builder(driver, size).seed(seed).register::<Bank>();
    let cluster = cluster.configure(|config| {
        if config.driver.kind == "raft" {
            let mut raft = RaftConfig::default();
            raft.catch_up_bytes = 0;
            config.set_driver(&raft).unwrap();
        }
        (config.checkpoint.interval, config.retain.bytes) = (SECOND, 0);
        config.retain.age = Duration::ZERO;
    });
    let mut cluster = cluster.start().await.unwrap();
    cluster.hub().set_faults(&LinkFaults::none().delay(MS..=9 * MS).loss(0.01)).unwrap();
    let tellers = load(&cluster);
    let first = busy_leader(&cluster).await;
    cluster.crash(first).await;
    for (node, teller) in tellers {
        story.push(format!("{node}: {:?} at {:?}", teller.await.unwrap(), began.elapsed()));
    }
    let second = cluster.leader().await.unwrap();
    // The log is trimmed in pieces of 256 KiB.
    for _ in 0..8 {
        let (kv, filler) = (cluster.node(second).kv(), [0; 128 << 10]);
        kv.put(&shard(), b"filler", &filler, PutOptions::default()).await.unwrap();
    }
    let options = LockOptions::default();
    let guard = cluster.node(second).locks().acquire(&shard(), "vault", options).await.unwrap();
    sleep(MINUTE).await;
    drop(guard);
    cluster.restart(first).await.unwrap();
    story.push(format!("{:?} at {:?}", journal(cluster.node(first)).await, began.elapsed()));
    assert!(cluster.node(first).metrics().snapshots_installed > 0, "{driver}");

    cluster.partition(&[first]);
    let lonely = cluster.node(first).kv().put(&shard(), b"k", b"v", PutOptions::default()).await;
    story.push(format!("{:?} at {:?}", lonely.unwrap_err().kind(), began.elapsed()));
    cluster.heal();
    sleep(5 * SECOND).await;
    for node in cluster.nodes() {
        let group = &node.status().groups[0];
        story.push(format!("{:?}", (group.leader, group.term, group.applied, group.log_time)));
    }
    story.push(format!("{:?}", cluster.hub().totals()));
    story
}

#[test]
fn same_seed_repeats_a_run_and_another_does_not() {
    for &(driver, size) in
        CLUSTERS.iter().take(quorate_conformance::budget(1, usize::MAX, usize::MAX))
    {
        let first = story(driver, size, 1);
        assert_eq!(story(driver, size, 1), first, "{driver}");
        assert_ne!(story(driver, size, 2), first, "{driver}");
    }
}

#[test]
fn nodes_in_memory_repeat_from_the_seed_of_their_hub() {
    #[tokio::main(flavor = "current_thread", start_paused = true)]
    async fn leaders(seed: u64) -> Vec<(NodeId, Duration)> {
        let (hub, began, mut leaders) = (MemoryHub::new(seed), Instant::now(), Vec::new());
        hub.set_faults(&LinkFaults::none().delay(MS..=5 * MS)).unwrap();
        let nodes = [open(&hub, 1).await, open(&hub, 2).await, open(&hub, 3).await];
        for _ in 0..4 {
            nodes[0].ready(MINUTE).await.unwrap();
            put(&nodes[0], PutOptions::default()).await;
            let leader = nodes[0].status().groups[0].leader.unwrap();
            leaders.push((leader, began.elapsed()));
            hub.disconnect(leader);
            sleep(4 * SECOND).await;
            hub.heal();
        }
        leaders
    }
    assert_eq!(leaders(1), leaders(1));
    assert_ne!(leaders(1), leaders(2));
}

#[test]
fn node_without_threads_closes_after_its_runtime_has_ended() {
    #[tokio::main(flavor = "current_thread", start_paused = true)]
    async fn start() -> Cluster {
        Cluster::builder("raft", 1).start().await.unwrap()
    }
    let cluster = start();
    let replicator = Arc::clone(cluster.node(NodeId::new(1)).backend());
    let other = tokio::runtime::Builder::new_current_thread().build().unwrap();
    other.block_on(replicator.close()).unwrap();
}
