//! In-process clusters with the default configuration.

use std::convert::identity;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quorate_certificate::{FaultModel, Genesis, Scheme, SigningKey, Validator};
use quorate_driver_api::EngineDriver;
use quorate_driver_local::{Local, LocalConfig};
use quorate_driver_quorum::{QuorumConfig, QuorumDriver, Setup};
use quorate_driver_raft::{RaftConfig, RaftDriver};
use quorate_host::{HostConfig, Hosted};
use quorate_replicator::{
    Backend, Driver, Durability, GroupId, NodeId, Session, ShardKey, StateMachine,
};
use tempfile::TempDir;

use super::clients::{Call, Clients};
use super::contest::{Entrant, Load};
use super::counting_disk::CountingDisk;
use super::machine::Machine;
use super::network::Network;
use super::nodes::{CLUSTER, Nodes, agreed_leader};
use super::typed;

/// How many nodes a Raft cluster has.
pub(crate) const NODES: u64 = 3;

/// The size of a quorum cluster: the smallest that tolerates one Byzantine validator.
const VALIDATORS: u64 = 4;

/// The time allowed for an election, generous enough for a busy machine.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(120);

/// The driver and cluster configuration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// Three nodes that decide by majority.
    Raft,
    /// Four nodes that decide by signed votes.
    Quorum(Scheme),
    /// Four Ed25519 validators that require signed frames.
    SignedFrames,
    /// Four Ed25519 validators, one of which is down.
    OneDown,
    /// One node that decides alone.
    Local,
}

/// The parameters of a cluster.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Spec {
    pub(crate) kind: Kind,
    pub(crate) network: Network,
    pub(crate) durability: Durability,
    pub(crate) machine: Machine,
    pub(crate) groups: u32,
}

impl Spec {
    /// Returns the parameters of one group of counters, connected in memory.
    pub(crate) fn new(kind: Kind, durability: Durability) -> Self {
        let network = if kind == Kind::Local { Network::None } else { Network::Memory };
        Self { kind, network, durability, machine: Machine::Counter, groups: 1 }
    }
}

/// Returns Cargo's target directory. Unlike the system's temporary directory, it is on a disk.
pub(crate) fn target_directory() -> PathBuf {
    let target = std::env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into());
    std::fs::create_dir_all(&target).expect("a directory for the data");
    target.into()
}

/// A running cluster.
#[derive(Debug)]
pub(crate) struct Cluster {
    pub(crate) disks: Vec<Arc<CountingDisk>>,
    nodes: Vec<Arc<dyn Backend>>,
    spec: Spec,
    _directory: TempDir,
}

impl Cluster {
    /// Opens all nodes in a temporary directory below `parent`, and waits until they agree on a
    /// leader for every group.
    pub(crate) async fn open(spec: Spec, parent: &Path) -> Self {
        Self::open_with(spec, parent, || spec.machine.make()).await
    }

    /// Lets the first group accept the commands of [`Machine::Typed`].
    pub(crate) async fn activate(&self) {
        let session = Session::new(Arc::clone(&self.nodes[0])).expect("a random source");
        let shard = ShardKey::new("org", "types").expect("the shard key is valid");
        let activated = session.propose(&shard, typed::activation(), Duration::from_secs(60));
        drop(activated.await.expect("the group is available"));
    }

    /// Like [`open`](Self::open), with a machine from `make` for each node in turn.
    pub(crate) async fn open_with(
        spec: Spec,
        parent: &Path,
        make: impl FnMut() -> Box<dyn StateMachine>,
    ) -> Self {
        let validators = |scheme, change: fn(Genesis) -> Genesis| {
            (voting(scheme, change), QuorumConfig::default())
        };
        let quorum = match spec.kind {
            Kind::Raft => {
                let driver = (RaftDriver, RaftConfig::default());
                return Self::start(driver, NODES, spec, parent, make).await;
            }
            Kind::Local => {
                return Self::start((Local, LocalConfig::default()), 1, spec, parent, make).await;
            }
            Kind::Quorum(scheme) => validators(scheme, identity),
            Kind::SignedFrames => validators(Scheme::Ed25519, Genesis::with_signed_frames),
            Kind::OneDown => validators(Scheme::Ed25519, identity),
        };
        Self::start(quorum, VALIDATORS, spec, parent, make).await
    }

    async fn start<D: EngineDriver + Clone>(
        driver: (D, D::Config),
        count: u64,
        spec: Spec,
        parent: &Path,
        mut make: impl FnMut() -> Box<dyn StateMachine>,
    ) -> Self
    where
        Hosted<D>: Driver<Config = D::Config>,
    {
        let members = Vec::from_iter((1..=count).map(NodeId::new));
        let machines = Mutex::new(Vec::from_iter(members.iter().map(|_| make())).into_iter());
        let machine = move || machines.lock().unwrap().next().expect("each node starts once");
        let mut nodes = Nodes::with_driver(driver, count, spec.durability, Box::new(machine));
        nodes.directory = tempfile::tempdir_in(parent).expect("a directory for the data");
        nodes.config = HostConfig::default();
        (nodes.config.cluster, nodes.config.groups) = (Some(CLUSTER), spec.groups);
        let transports = spec.network.connect(CLUSTER, &members);
        nodes.network = Some(Box::new(move |node| transports.get(&node).cloned()));
        let mut disks = Vec::new();
        for node in members {
            let disk = Arc::new(CountingDisk::new(&nodes.path(node)));
            nodes.set_disk(node, Arc::<CountingDisk>::clone(&disk));
            disks.push(disk);
        }
        let nodes = nodes.open().await;
        let mut cluster = Self { disks, nodes: nodes.nodes(), spec, _directory: nodes.directory };
        cluster.leaders().await;
        if spec.kind == Kind::OneDown {
            let last = cluster.nodes.pop().expect("the cluster has four nodes");
            last.close().await.expect("a node closes");
        }
        cluster
    }

    /// Waits until all nodes agree on the leader of each group, and returns the leaders' indexes.
    async fn leaders(&self) -> Vec<usize> {
        let agreed = async {
            loop {
                let index = |group| Some(agreed_leader(&self.nodes, group)?.number() as usize - 1);
                match (0..self.spec.groups as usize).map(index).collect() {
                    Some(leaders) => return leaders,
                    None => tokio::time::sleep(Duration::from_millis(20)).await,
                }
            }
        };
        let elected = tokio::time::timeout(ELECTION_TIMEOUT, agreed).await;
        elected.expect("nodes that reach each other elect a leader")
    }

    /// Returns the index and the handle of the first group's leader.
    pub(crate) async fn first_leader(&self) -> (usize, Arc<dyn Backend>) {
        let index = self.leaders().await[0];
        (index, Arc::clone(&self.nodes[index]))
    }

    /// Opens `count` clients, spread over the groups. They call the node that is `after` positions
    /// past their group's leader.
    pub(crate) async fn clients(&self, after: usize, count: usize, call: Call) -> Clients {
        let target = |(group, leader): (u32, usize)| {
            let node = &self.nodes[(leader + after) % self.nodes.len()];
            (Arc::clone(node), shard_of(group, self.spec.groups))
        };
        let targets: Vec<_> = (0..).zip(self.leaders().await).map(target).collect();
        Clients::open(&targets, self.spec.machine, count, call).await
    }

    /// Opens [`clients`](Self::clients) for a contest.
    pub(crate) async fn entrant(
        &self,
        name: &'static str,
        after: usize,
        count: usize,
        call: Call,
    ) -> Entrant {
        let per_round = (count * call.count()) as u64;
        self.entrant_with(name, per_round, self.clients(after, count, call).await)
    }

    /// Enters a load on this cluster into a contest.
    pub(crate) fn entrant_with(
        &self,
        name: &'static str,
        per_round: u64,
        load: impl Load + 'static,
    ) -> Entrant {
        let node = Arc::clone(&self.nodes[0]);
        let decided = move || node.status().groups.iter().map(|group| group.committed).sum();
        Entrant {
            name,
            per_round,
            load: Box::new(load),
            disk: (self.spec.durability == Durability::Disk).then(|| Arc::clone(&self.disks[0])),
            decided: Some(Box::new(decided)),
        }
    }

    pub(crate) async fn close(self) {
        for node in self.nodes {
            node.close().await.expect("a node closes");
        }
    }
}

/// Returns a quorum driver whose validators have one vote each.
fn voting(scheme: Scheme, change: fn(Genesis) -> Genesis) -> QuorumDriver {
    let generate = |node| (node, Arc::new(SigningKey::generate(scheme).expect("a random source")));
    let keys = Vec::from_iter((1..=VALIDATORS).map(generate));
    let validators = keys.iter().map(|(node, key)| Validator {
        node: *node,
        power: 1,
        key: key.public().clone(),
    });
    let genesis =
        Genesis::new(CLUSTER.bytes(), FaultModel::Byzantine, scheme, 500, validators.collect());
    let genesis = change(genesis.expect("the genesis is valid"));
    let setup = |(node, key)| (NodeId::new(node), Setup::new(genesis.clone(), key));
    QuorumDriver::with_setups(keys.into_iter().map(setup))
}

/// Returns a shard that maps to `group`.
fn shard_of(group: u32, groups: u32) -> ShardKey {
    (0..)
        .map(|name: u64| {
            ShardKey::new("org", &format!("ns{name}")).expect("the shard key is valid")
        })
        .find(|shard| GroupId::of(shard, groups) == GroupId::new(group))
        .expect("every group has shards")
}
