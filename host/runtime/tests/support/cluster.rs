//! A cluster in one process, with real threads and files, which `quorate::testing` does not have.

#![allow(dead_code, reason = "each test and benchmark uses what it needs")]

#[path = "turn.rs"]
mod turn;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use quorate_driver_api::EngineDriver;
use quorate_host::{HostConfig, Hosted};
use quorate_replicator::{
    Backend, ClusterId, Driver, Durability, Env, MonotonicClock, NodeId, OpenError, StateMachine,
    Transport,
};
use quorate_storage::Disk;
use quorate_transport_memory::MemoryHub;
use rustix::process::{Resource, getrlimit};
use tempfile::TempDir;

/// Makes the state machine of a node.
pub(crate) type Maker = Box<dyn Fn() -> Box<dyn StateMachine> + Send + Sync>;

/// Opens the transport of a node, if it has one.
pub(crate) type Connect = Box<dyn Fn(NodeId) -> Option<Arc<dyn Transport>> + Send + Sync>;

pub(crate) const CLUSTER: ClusterId = ClusterId::new([7; 16]);

/// The open files that one test may need. macOS allows a process 256 by default.
const FILES_PER_TEST: u64 = 100;

/// Returns a configuration with the smallest log, since every new node fills its log with zeros.
pub(crate) fn host_config() -> HostConfig {
    let mut config = HostConfig::default();
    // A flush on a loaded machine must not change the health that tests assert.
    config.log.stall_timeout = Duration::from_secs(60);
    config.log.segment_bytes = 8 << 20;
    config.log.block_bytes_max = 4 << 20;
    config
}

/// Nodes 1 to n, each with a directory of its own.
pub(crate) struct Nodes<D: EngineDriver> {
    pub(crate) hub: MemoryHub,
    /// The network to use instead of `hub`.
    pub(crate) network: Option<Connect>,
    pub(crate) config: HostConfig,
    pub(crate) driver: D,
    pub(crate) driver_config: D::Config,
    pub(crate) durability: Durability,
    founders: Vec<NodeId>,
    machine: Maker,
    nodes: Mutex<Vec<Option<Arc<dyn Backend>>>>,
    /// Disks other than the real one.
    disks: Mutex<BTreeMap<NodeId, Arc<dyn Disk>>>,
    /// Weak, so that a transport ends with its node.
    transports: Mutex<BTreeMap<NodeId, Weak<dyn Transport>>>,
    pub(crate) directory: TempDir,
}

impl<D: EngineDriver> std::fmt::Debug for Nodes<D> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Nodes").field("founders", &self.founders).finish_non_exhaustive()
    }
}

impl<D: EngineDriver + Clone> Nodes<D>
where
    Hosted<D>: Driver<Config = D::Config>,
{
    pub(crate) fn with_driver(
        (driver, driver_config): (D, D::Config),
        count: u64,
        durability: Durability,
        machine: Maker,
    ) -> Self {
        if let Some(files) = getrlimit(Resource::Nofile).current {
            turn::take((files / FILES_PER_TEST).max(1) as usize);
        }
        let founders: Vec<_> = (1..=count).map(NodeId::new).collect();
        let hub = MemoryHub::new(1);
        hub.expect(founders.iter().copied());
        let mut config = host_config();
        config.cluster = Some(CLUSTER);
        Self {
            hub,
            network: None,
            config,
            driver,
            driver_config,
            durability,
            nodes: Mutex::new(founders.iter().map(|_| None).collect()),
            founders,
            machine,
            disks: Mutex::default(),
            transports: Mutex::default(),
            directory: tempfile::tempdir().unwrap(),
        }
    }

    /// Opens all founders.
    pub(crate) async fn open(self) -> Self {
        for node in self.founders.clone() {
            self.start(node).await.unwrap();
        }
        self
    }

    pub(crate) fn path(&self, node: NodeId) -> PathBuf {
        self.directory.path().join(node.to_string())
    }

    /// Starts a node from its stored data. A node that is not a founder waits to be added.
    pub(crate) async fn start(&self, node: NodeId) -> Result<Arc<dyn Backend>, OpenError> {
        let clock = Arc::new(MonotonicClock::new());
        let mut env = Env::new(node, self.path(node), clock, node.number());
        env.members.clone_from(&self.founders);
        env.durability = self.durability;
        env.transport = match &self.network {
            Some(connect) => connect(node),
            None => Some(self.hub.connect(node)),
        };
        let transport = env.transport.as_ref().map(|it| (node, Arc::downgrade(it)));
        self.transports.lock().unwrap().extend(transport);
        let mut config = self.config.clone();
        config.disk = self.disks.lock().unwrap().get(&node).cloned();
        let hosted = Hosted::new(self.driver.clone(), config);
        let opened = hosted.open(self.driver_config.clone(), env, (self.machine)()).await?;
        let mut nodes = self.nodes.lock().unwrap();
        let place = node.number() as usize - 1;
        if nodes.len() <= place {
            nodes.resize_with(place + 1, || None);
        }
        nodes[place] = Some(Arc::clone(&opened));
        Ok(opened)
    }

    /// Gives a node this disk from its next start on.
    pub(crate) fn set_disk(&self, node: NodeId, disk: Arc<dyn Disk>) {
        self.disks.lock().unwrap().insert(node, disk);
    }

    pub(crate) fn node(&self, node: NodeId) -> Arc<dyn Backend> {
        let nodes = self.nodes.lock().unwrap();
        Arc::clone(nodes[node.number() as usize - 1].as_ref().expect("it runs"))
    }

    /// Returns the transport of a running node, to send messages in its name.
    pub(crate) fn transport(&self, node: NodeId) -> Arc<dyn Transport> {
        self.transports.lock().unwrap()[&node].upgrade().expect("it runs")
    }

    /// Waits until all running nodes agree on a leader, and returns it.
    pub(crate) async fn leader(&self) -> NodeId {
        loop {
            if let Some(leader) = agreed_leader(&self.nodes(), 0) {
                return leader;
            }
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    /// Closes a node.
    pub(crate) async fn stop(&self, node: NodeId) {
        let stopped = self.nodes.lock().unwrap()[node.number() as usize - 1].take();
        if let Some(stopped) = stopped {
            let _ = stopped.close().await;
        }
    }

    /// Drops a node without closing it.
    pub(crate) fn forget(&self, node: NodeId) {
        self.nodes.lock().unwrap()[node.number() as usize - 1] = None;
    }

    /// The nodes that run, in the order of their ids.
    pub(crate) fn nodes(&self) -> Vec<Arc<dyn Backend>> {
        self.nodes.lock().unwrap().iter().flatten().cloned().collect()
    }

    /// Cuts every link, or restores all.
    pub(crate) fn cut_all(&self, cut: bool) {
        if !cut {
            return self.hub.heal();
        }
        for (place, a) in self.founders.iter().enumerate() {
            for b in &self.founders[place + 1..] {
                self.hub.cut(*a, *b);
            }
        }
    }

    pub(crate) async fn close(&self) {
        for node in self.nodes() {
            let _ = node.close().await;
        }
    }
}

/// Returns the leader of a group, if it is one of `nodes`, and they all agree on it.
pub(crate) fn agreed_leader(nodes: &[Arc<dyn Backend>], group: usize) -> Option<NodeId> {
    let statuses = Vec::from_iter(nodes.iter().map(|node| node.status()));
    let leader = statuses.first()?.groups[group].leader?;
    let is_agreed = statuses.iter().all(|it| it.groups[group].leader == Some(leader));
    (is_agreed && statuses.iter().any(|it| it.node == leader)).then_some(leader)
}
