//! A cluster of real hosts in paused time, on simulated disks and a network in memory.
//!
//! It starts, closes and crashes nodes. Each scenario adds its state machines, load and checks.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use quorate_driver_quorum::QuorumDriver;
use quorate_driver_raft::RaftConfig;
use quorate_host::{HostConfig, LogConfig, Retain};
use quorate_replicator::{
    Backend, CloseError, ClusterId, Driver as _, Durability, Env, NodeId, OpenError, StateMachine,
    Transport,
};
use quorate_storage::{Keep, SimDisk};
use quorate_transport_memory::{MemoryHub, MemoryTransport};
use tokio::time::Instant;

use crate::lockstep::ProcessClock;
use crate::node::CLUSTER;
use crate::simulation::Driver;

/// Evaluates an expression with the hosted driver `$driver` of the node `$id`, and its settings.
macro_rules! hosted {
    ($hosts:expr, $driver:expr, $id:expr, |$hosted:ident, $config:ident| $done:expr) => {{
        use quorate_driver_local::{Local, LocalConfig};
        use quorate_driver_quorum::QuorumConfig;
        use quorate_driver_raft::RaftDriver;
        use quorate_host::Hosted;

        let host = $hosts.config_of($id);
        match $driver {
            Driver::Raft => {
                let ($hosted, $config) = (Hosted::new(RaftDriver, host), $hosts.raft.clone());
                $done
            }
            Driver::Quorum => {
                let validators = $hosts.validators.clone().expect("the scenario has set them");
                let ($hosted, $config) = (Hosted::new(validators, host), QuorumConfig::default());
                $done
            }
            Driver::Local => {
                let ($hosted, $config) = (Hosted::new(Local, host), LocalConfig::default());
                $done
            }
        }
    }};
}

pub(crate) use hosted;

/// The public fields apply to each node from its next start on.
pub(crate) struct Hosts {
    pub(crate) driver: Driver,
    pub(crate) founders: Vec<NodeId>,
    pub(crate) config: HostConfig,
    pub(crate) raft: RaftConfig,
    /// The keys and the genesis, which driver `quorum` needs.
    pub(crate) validators: Option<QuorumDriver>,
    pub(crate) durability: Durability,
    pub(crate) hub: MemoryHub,
    /// A node without a disk gets an empty one.
    pub(crate) disks: BTreeMap<NodeId, SimDisk>,
    running: BTreeMap<NodeId, Process>,
    seed: u64,
    began: Instant,
}

struct Process {
    backend: Arc<dyn Backend>,
    transport: Arc<MemoryTransport>,
}

impl Hosts {
    /// Returns a cluster in memory with the default settings, of which no node runs yet.
    pub(crate) fn in_memory(driver: Driver, founders: &[NodeId], hub: MemoryHub) -> Self {
        let mut config = HostConfig::default();
        config.cluster = Some(ClusterId::new(CLUSTER));
        Self {
            driver,
            founders: founders.to_vec(),
            config,
            raft: RaftConfig::default(),
            validators: None,
            durability: Durability::Memory,
            hub,
            disks: BTreeMap::new(),
            running: BTreeMap::new(),
            seed: 0,
            began: Instant::now(),
        }
    }

    /// Returns a durable cluster that elects quickly, and keeps so little log that a short run
    /// trims it and needs snapshots.
    pub(crate) fn on_disks(driver: Driver, founders: &[NodeId], seed: u64) -> Self {
        let mut hosts = Self::in_memory(driver, founders, MemoryHub::new(seed));
        (hosts.durability, hosts.seed) = (Durability::Disk, seed);
        let Self { config, raft, .. } = &mut hosts;
        config.is_disk_simulated = true;
        (config.log, config.checkpoint_cache_bytes) = (LogConfig::small(), 64 << 10);
        config.log.segment_bytes = 512 << 10;
        config.retain = Retain { bytes: 0, age: Duration::ZERO };
        raft.election_timeout = Duration::from_millis(200);
        raft.heartbeat_interval = Duration::from_millis(50);
        hosts
    }

    /// Returns the virtual time since the cluster was made.
    pub(crate) fn elapsed(&self) -> Duration {
        self.began.elapsed()
    }

    pub(crate) fn disk(&mut self, id: NodeId) -> SimDisk {
        self.disks.entry(id).or_insert_with(|| SimDisk::new(self.seed)).clone()
    }

    pub(crate) fn config_of(&mut self, id: NodeId) -> HostConfig {
        let mut config = self.config.clone();
        if self.durability == Durability::Disk {
            config.disk = Some(Arc::new(self.disk(id)));
        }
        config
    }

    /// Returns the environment of a new process, without a transport.
    pub(crate) fn env(&self, id: NodeId) -> Env {
        let clock = ProcessClock { began: Instant::now(), calendar: UNIX_EPOCH + self.elapsed() };
        let mut env = Env::new(id, "sim", Arc::new(clock), 0);
        (env.members, env.durability) = (self.founders.clone(), self.durability);
        env
    }

    /// Returns the end of the network that a running node has, to send messages in its name.
    pub(crate) fn transport(&self, id: NodeId) -> &MemoryTransport {
        &self.running[&id].transport
    }

    /// Starts a node that does not run.
    pub(crate) async fn start(
        &mut self,
        id: NodeId,
        machine: Box<dyn StateMachine>,
    ) -> Result<Arc<dyn Backend>, OpenError> {
        self.start_behind(id, machine, |transport| transport).await
    }

    /// Like [`start`](Self::start). The node uses the transport that `wrap` makes of its own.
    pub(crate) async fn start_behind(
        &mut self,
        id: NodeId,
        machine: Box<dyn StateMachine>,
        wrap: impl FnOnce(Arc<MemoryTransport>) -> Arc<dyn Transport>,
    ) -> Result<Arc<dyn Backend>, OpenError> {
        let (mut env, transport) = (self.env(id), self.hub.connect(id));
        env.transport = Some(wrap(Arc::clone(&transport)));
        let opened = hosted!(self, self.driver, id, |hosted, config| {
            hosted.open(config, env, machine).await
        });
        match &opened {
            Ok(backend) => {
                self.running.insert(id, Process { backend: Arc::clone(backend), transport });
            }
            Err(_) => transport.close().await,
        }
        opened
    }

    /// Closes a running node in good order.
    pub(crate) async fn close(&mut self, id: NodeId) -> Result<(), CloseError> {
        let process = self.running.remove(&id).expect("the node runs");
        let closed = process.backend.close().await;
        process.transport.close().await;
        closed
    }

    /// Cuts the power of a node, if it runs. `keep` selects the unflushed data that survives.
    pub(crate) async fn crash(&mut self, id: NodeId, keep: Keep) {
        let Some(process) = self.running.remove(&id) else { return };
        let dead = self.disk(id);
        self.disks.insert(id, dead.fork(keep));
        // The node winds down on a dead disk and network, so it cannot accept anything more.
        dead.cut_at(dead.ops());
        process.transport.close().await;
        let _ = process.backend.close().await;
    }
}
