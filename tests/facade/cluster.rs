//! Embedded Raft clusters in paused time, as applications test them with `quorate::testing`.

mod access;
mod backups;
mod cancelled;
mod close;
mod conformance;
mod default_timeout;
#[cfg(feature = "local")]
mod edits;
mod effects;
mod election;
mod encodings;
mod hidden_fields;
mod idempotency;
mod joining;
mod large_state;
mod leadership;
#[cfg(feature = "local")]
mod machines;
mod misdelivery;
mod mistakes;
#[cfg(feature = "watch")]
mod moves;
#[cfg(feature = "local")]
mod one_leader;
#[cfg(feature = "local")]
mod outcomes;
mod paused_time;
#[cfg(feature = "local")]
mod propose_all;
mod real_types;
mod route;
mod runner;
#[cfg(feature = "local")]
mod scripted;
mod silent_leader;
mod slow_readers;
mod stopped;
mod subscribers;
#[cfg(all(feature = "local", feature = "quic"))]
mod tenants;
mod time;
mod types;
#[cfg(feature = "watch")]
mod watch;

use std::sync::Arc;
use std::time::Duration;

use quorate::kv::{PutOptions, ReadOptions};
use quorate::status::MemberRole;
use quorate::testing::{Cluster, ClusterBuilder, LinkFaults, MemoryHub, TokioClock};
use quorate::{Config, GroupId, MemberChange, Node, NodeBuilder, NodeId, ShardKey};

const GROUP: GroupId = GroupId::new(0);
const MINUTE: Duration = Duration::from_secs(60);

fn shard() -> ShardKey {
    ShardKey::new("acme", "jobs").unwrap()
}

/// Returns the driver, the size and the seed of each run of a generated test, and prints them.
#[cfg(feature = "local")]
pub(crate) fn runs() -> impl Iterator<Item = (&'static str, u64, u64)> {
    const DRIVERS: [(&str, u64); 3] = [("local", 1), ("raft", 3), ("quorum", 4)];
    let number = |name, default| std::env::var(name).map_or(default, |it| it.parse().unwrap());
    let (first, count) = (number("QUORATE_TEST_FIRST_SEED", 0), number("QUORATE_TEST_SEEDS", 3));
    let runs =
        (first..first + count).flat_map(|seed| DRIVERS.map(|(driver, size)| (driver, size, seed)));
    runs.inspect(|(driver, _, seed)| println!("{driver}, seed {seed}"))
}

/// Describes a Raft node in memory, for a test that must own it. It does not wait for the other
/// two founders.
fn builder(hub: &MemoryHub, id: u64) -> NodeBuilder {
    let mut config = Config::in_memory();
    (config.node.id, config.node.founders) = (id, vec![1, 2, 3]);
    (config.node.open_within, config.driver.kind) = (Duration::ZERO, "raft".into());
    config.log.segment_bytes = 8 << 20;
    let builder = NodeBuilder::new(config).clock(Arc::new(TokioClock::new()));
    builder.transport(hub.connect(NodeId::new(id)))
}

async fn open(hub: &MemoryHub, id: u64) -> Node {
    builder(hub, id).open().await.unwrap()
}

/// Starts a cluster whose messages take no time.
async fn start(builder: ClusterBuilder) -> Cluster {
    let cluster = builder.start().await.unwrap();
    cluster.hub().set_faults(&LinkFaults::none()).unwrap();
    cluster
}

/// Three Raft nodes, of which the first leads all groups.
async fn raft(settings: &'static str) -> Cluster {
    raft_with(Cluster::builder("raft", 3), settings).await
}

/// Like `raft`, from this builder. `settings` is a configuration without `[node]` and `[log]`.
async fn raft_with(builder: ClusterBuilder, settings: &'static str) -> Cluster {
    let builder = builder.configure(move |config| {
        let base = std::mem::replace(config, Config::from_toml(settings).unwrap());
        (config.node, config.driver, config.log) = (base.node, base.driver, base.log);
    });
    let cluster = start(builder).await;
    let first = cluster.node(NodeId::new(1));
    for group in first.status().groups {
        first.backend().admin().transfer(group.group, id(first), MINUTE).await.unwrap();
    }
    for node in cluster.nodes() {
        node.ready(MINUTE).await.unwrap();
    }
    cluster
}

/// Returns the first `N` nodes.
fn nodes<const N: usize>(cluster: &Cluster) -> [&Node; N] {
    std::array::from_fn(|at| cluster.node(NodeId::new(at as u64 + 1)))
}

fn id(node: &Node) -> NodeId {
    node.status().node
}

async fn add(member: &Node, new: &Node) {
    let change =
        MemberChange::Add { node: id(new), address: "memory:1".into(), role: MemberRole::Voter };
    member.backend().admin().change_members(change, MINUTE).await.unwrap();
    new.ready(MINUTE).await.unwrap();
}

async fn put(node: &Node, options: PutOptions<'_>) {
    node.kv().put(&shard(), b"key", b"value", options).await.unwrap();
}

async fn has_key(node: &Node, options: ReadOptions) -> bool {
    node.kv().get(&shard(), b"key", options).await.unwrap().entry.is_some()
}
