//! Embedded Raft clusters in paused time, as applications test them with `quorate::testing`.

mod access;
mod cancelled;
mod close;
mod conformance;
mod election;
mod idempotency;
mod joining;
mod leadership;
#[cfg(feature = "watch")]
mod moves;
mod paused_time;
#[cfg(feature = "local")]
mod scripted;
mod stopped;
mod time;
mod types;
#[cfg(feature = "watch")]
mod watch;

use std::sync::Arc;
use std::time::Duration;

use quorate::kv::{PutOptions, ReadOptions};
use quorate::testing::{MemoryHub, TokioClock};
use quorate::{
    Clock, Config, GroupId, MemberChange, MemberRole, Node, NodeBuilder, NodeId, Registry, ShardKey,
};
use quorate_certificate::{FaultModel, Genesis, Scheme, SigningKey, Validator};
use quorate_driver_quorum::{QuorumDriver, Setup};
use quorate_host::{HostConfig, Hosted};

const GROUP: GroupId = GroupId::new(0);
const MINUTE: Duration = Duration::from_secs(60);

fn shard() -> ShardKey {
    ShardKey::new("acme", "jobs").unwrap()
}

/// Configures a node of the cluster that n1, n2 and n3 found, which does not wait for the others.
fn config(id: u64, settings: &str) -> Config {
    let config = Config::from_toml(&format!(
        "node = {{ id = {id}, founders = [1, 2, 3], durability = 'memory', open_within = '0s' }}
         driver.kind = 'raft'
         log.segment_bytes = 8388608
         {settings}"
    ));
    config.unwrap()
}

async fn open(hub: &MemoryHub, id: u64, settings: &str) -> Node {
    let builder = NodeBuilder::new(config(id, settings)).clock(Arc::new(TokioClock::new()));
    builder.transport(hub.connect(NodeId::new(id))).open().await.unwrap()
}

/// Three nodes, of which the first leads all groups.
async fn cluster(settings: &str) -> (MemoryHub, [Node; 3]) {
    let hub = MemoryHub::new(1);
    let open = |id| open(&hub, id, settings);
    let nodes = [open(1).await, open(2).await, open(3).await];
    nodes[0].ready(MINUTE).await.unwrap();
    for group in nodes[0].status().groups {
        nodes[0].replicator().transfer(group.group, id(&nodes[0]), MINUTE).await.unwrap();
    }
    for node in &nodes {
        node.ready(MINUTE).await.unwrap();
    }
    (hub, nodes)
}

/// Two validators that tolerate no lies.
async fn validators() -> (MemoryHub, [Node; 2]) {
    validators_with(FaultModel::Crash, [(); 2].map(|()| Arc::new(TokioClock::new()) as _)).await
}

/// One validator for each clock.
async fn validators_with<const N: usize>(
    fault_model: FaultModel,
    clocks: [Arc<dyn Clock>; N],
) -> (MemoryHub, [Node; N]) {
    let keys = [(); N].map(|()| Arc::new(SigningKey::generate(Scheme::Ed25519).unwrap()));
    let validators =
        (1..).zip(&keys).map(|(node, key)| Validator { node, power: 1, key: key.public().clone() });
    let genesis =
        Genesis::new([7; 16], fault_model, Scheme::Ed25519, 500, validators.collect()).unwrap();
    let hub = MemoryHub::new(1);
    let mut nodes = Vec::new();
    for (number, (key, clock)) in (1..).zip(keys.into_iter().zip(clocks)) {
        let id = NodeId::new(number);
        let driver = QuorumDriver::with_setups([(id, Setup::new(genesis.clone(), key))]);
        let mut config = Config::in_memory();
        (config.node.id, config.node.founders) = (number, (1..=N as u64).collect());
        (config.node.open_within, config.driver.kind) = (Duration::ZERO, "quorum".into());
        let builder = NodeBuilder::new(config)
            .registry(Registry::new().with(Hosted::new(driver, HostConfig::default())))
            .transport(hub.connect(id))
            .clock(clock);
        nodes.push(builder.open().await.unwrap());
    }
    for node in &nodes {
        node.ready(MINUTE).await.unwrap();
    }
    (hub, nodes.try_into().unwrap())
}

fn id(node: &Node) -> NodeId {
    node.status().node
}

async fn add(member: &Node, new: &Node) {
    let change =
        MemberChange::Add { node: id(new), address: "memory:1".into(), role: MemberRole::Voter };
    member.replicator().change_members(change, MINUTE).await.unwrap();
    new.ready(MINUTE).await.unwrap();
}

async fn put(node: &Node, options: PutOptions<'_>) {
    node.kv().put(&shard(), b"key", b"value", options).await.unwrap();
}

async fn has_key(node: &Node, options: ReadOptions) -> bool {
    node.kv().get(&shard(), b"key", options).await.unwrap().entry.is_some()
}
