//! Whole nodes with `Stateless`: starts, power cuts, driver switches, restores and recoveries.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use fastrand::Rng;
use quorate_certificate::FaultModel;
use quorate_driver_local::{Local, LocalConfig};
use quorate_driver_quorum::{QuorumConfig, QuorumDriver};
use quorate_driver_raft::{RaftConfig, RaftDriver};
use quorate_host::{HostConfig, Hosted, LogConfig, RestoreInput, Retain, SwitchOptions};
use quorate_replicator::{
    Backend, BackendExt as _, BackupChunk, BackupHead, BackupRequest, BackupSourceError, ClusterId,
    Consistency, Driver as _, Env, GroupId, NodeId, Position, Replicator, StateMachine, Stateless,
    Transport as _,
};
use quorate_storage::{Keep, SimDisk};
use quorate_transport_memory::{LinkFaults, MemoryHub, MemoryTransport};
use tokio::time::Instant;

use crate::lockstep::{ProcessClock, validators};
use crate::node::CLUSTER;
use crate::simulation::Driver;
use crate::violation::{Checked, violation};
use crate::whole_nodes::PATIENCE;

/// The node that is always a member.
pub(super) const FIRST: NodeId = NodeId::new(1);

pub(super) struct Node {
    backend: Arc<dyn Backend>,
    replicator: Arc<dyn Replicator>,
    transport: Arc<MemoryTransport>,
}

pub(super) struct Backup {
    pub(super) head: BackupHead,
    pub(super) chunks: Vec<BackupChunk>,
}

pub(super) struct Nodes {
    pub(super) driver: Driver,
    pub(super) members: Vec<NodeId>,
    pub(super) running: BTreeMap<NodeId, Node>,
    pub(super) host: HostConfig,
    founders: Vec<NodeId>,
    last_id: u64,
    disks: BTreeMap<NodeId, SimDisk>,
    hub: MemoryHub,
    raft: RaftConfig,
    quorum: QuorumDriver,
    seed: u64,
    began: Instant,
}

/// Evaluates an expression with the hosted driver `$driver` of the node `$id`, and its settings.
macro_rules! hosted {
    ($nodes:expr, $driver:expr, $id:expr, |$hosted:ident, $config:ident| $done:expr) => {{
        let host = $nodes.host_of($id);
        match $driver {
            Driver::Raft => {
                let ($hosted, $config) = (Hosted::new(RaftDriver, host), $nodes.raft.clone());
                $done
            }
            Driver::Quorum => {
                let $hosted = Hosted::new($nodes.quorum.clone(), host);
                let $config = QuorumConfig::default();
                $done
            }
            Driver::Local => {
                let ($hosted, $config) = (Hosted::new(Local, host), LocalConfig::default());
                $done
            }
        }
    }};
}

fn stateless(_: GroupId) -> Box<dyn StateMachine> {
    Box::new(Stateless)
}

impl Nodes {
    pub(super) fn draw(driver: Driver, rng: &mut Rng) -> Self {
        let size = match driver {
            Driver::Raft if rng.u8(..4) > 0 => 3,
            Driver::Quorum if rng.u8(..4) > 0 => 4,
            _ => 1,
        };
        let (members, seed) = (Vec::from_iter((1..=size).map(NodeId::new)), rng.u64(..));
        let mut host = HostConfig::default();
        (host.cluster, host.is_disk_simulated) = (Some(ClusterId::new(CLUSTER)), true);
        (host.log, host.checkpoint_cache_bytes) = (LogConfig::small(), 64 << 10);
        (host.log.segment_bytes, host.checkpoint.log_bytes) = (512 << 10, 8192 << rng.u32(..5));
        host.checkpoint.interval = Duration::from_secs(1 << rng.u32(1..4));
        host.retain = Retain { bytes: 0, age: Duration::ZERO };
        (host.groups, host.snapshots.free_bytes_min) = (rng.u32(1..=2), 128 << 10);
        let mut raft = RaftConfig::default();
        (raft.election_timeout, raft.heartbeat_interval) =
            (Duration::from_millis(200), Duration::from_millis(50));
        (raft.catch_up_bytes, raft.append_bytes_max) = (64 << 10, 128 << 10);
        let (hub, loss) = (MemoryHub::new(seed), [0.0, 0.02, 0.1][rng.usize(..3)]);
        let faults = LinkFaults::none().delay(Duration::from_millis(1)..=Duration::from_millis(5));
        hub.set_faults(&faults.loss(loss)).expect("the faults are valid");
        Self {
            quorum: validators(&members, &[], FaultModel::Byzantine),
            founders: members.clone(),
            last_id: size,
            running: BTreeMap::new(),
            disks: BTreeMap::new(),
            began: Instant::now(),
            driver,
            members,
            host,
            hub,
            raft,
            seed,
        }
    }

    pub(super) const fn new_id(&mut self) -> NodeId {
        self.last_id += 1;
        NodeId::new(self.last_id)
    }

    fn disk(&mut self, id: NodeId) -> SimDisk {
        self.disks.entry(id).or_insert_with(|| SimDisk::new(self.seed)).clone()
    }

    pub(super) fn set_volumes(&mut self, bytes: u64) {
        self.members.clone().into_iter().for_each(|id| self.disk(id).set_volume(bytes));
    }

    fn host_of(&mut self, id: NodeId) -> HostConfig {
        let mut host = self.host.clone();
        host.disk = Some(Arc::new(self.disk(id)));
        host
    }

    fn env(&self, id: NodeId) -> Env {
        let clock =
            ProcessClock { began: Instant::now(), calendar: UNIX_EPOCH + self.began.elapsed() };
        let mut env = Env::new(id, "sim", Arc::new(clock), 0);
        env.members = self.founders.clone();
        env
    }

    /// Starts a node, after cutting its power if it runs.
    pub(super) async fn start(&mut self, id: NodeId) -> Checked {
        self.crash(id).await;
        let (mut env, transport) = (self.env(id), self.hub.connect(id));
        env.transport = Some(Arc::clone(&transport) as _);
        let opened = hosted!(self, self.driver, id, |hosted, config| {
            hosted.open(config, env, Box::new(Stateless)).await
        });
        let backend = opened.or_else(|error| violation(format!("{id} cannot start: {error}")))?;
        let replicator = <dyn Replicator>::over(Arc::clone(&backend));
        let replicator = replicator.expect("the system has random numbers");
        self.running.insert(id, Node { backend, replicator, transport });
        Ok(())
    }

    pub(super) async fn crash(&mut self, id: NodeId) {
        let Some(node) = self.running.remove(&id) else { return };
        let kept = self.disks[&id].fork(Keep::Random);
        // The node winds down on a dead disk and network, so it cannot accept anything more.
        self.disks.insert(id, kept).into_iter().for_each(|dead| dead.cut_at(dead.ops()));
        node.transport.close().await;
        let _ = node.backend.close().await;
    }

    pub(super) async fn crash_all(&mut self) {
        for id in Vec::from_iter(self.running.keys().copied()) {
            self.crash(id).await;
        }
    }

    /// Makes [`FIRST`] the only member, under `driver`.
    fn continue_alone(&mut self, driver: Driver) {
        (self.driver, self.members, self.founders) = (driver, vec![FIRST], vec![FIRST]);
        self.quorum = validators(&self.members, &[], FaultModel::Byzantine);
    }

    /// Closes the only node, and switches its directory to the driver `to`.
    pub(super) async fn switch(&mut self, to: Driver) -> Checked {
        self.hand_over(to, SwitchOptions::default()).await
    }

    /// Cuts [`FIRST`] off from the others.
    pub(super) fn isolate_first(&self) {
        self.hub.disconnect(FIRST);
    }

    /// Destroys all other nodes, and continues from the whole log of [`FIRST`].
    pub(super) async fn recover(&mut self) -> Checked {
        for id in self.members.clone().into_iter().filter(|id| *id != FIRST) {
            self.crash(id).await;
        }
        self.disks.retain(|id, _| *id == FIRST);
        self.hub.reconnect(FIRST);
        let mut options = SwitchOptions::default();
        options.from_this_replica = true;
        self.hand_over(Driver::Local, options).await
    }

    async fn hand_over(&mut self, to: Driver, mut options: SwitchOptions) -> Checked {
        let node = self.running.remove(&FIRST).expect("the only node runs");
        node.backend.close().await.or_else(|error| violation(error.to_string()))?;
        node.transport.close().await;
        let backup = tempfile::tempdir().expect("a temporary directory can be created");
        let env = self.env(FIRST);
        options.backup = Some(backup.path().to_owned());
        let left = hosted!(self, self.driver, FIRST, |hosted, config| {
            hosted.leave(&config, &env, &stateless, &options)
        });
        self.continue_alone(to);
        let switched = left.and_then(|left| {
            hosted!(self, to, FIRST, |hosted, config| {
                hosted.take_over(&config, &env, &stateless, left, &|| Ok(()))
            })
        });
        switched.map(drop).or_else(|error| violation(format!("the switch fails: {error}")))
    }

    pub(super) async fn backup(&self, id: NodeId, consistency: Consistency) -> Checked<Backup> {
        let request = BackupRequest { consistency, previous: Vec::new() };
        let read = async {
            let mut source = self.running[&id].backend.admin().backup(request, PATIENCE).await?;
            let mut backup = Backup { head: source.head().clone(), chunks: Vec::new() };
            while let Some(chunk) = source.next().await? {
                backup.chunks.push(chunk);
            }
            backup.chunks.sort_by_key(|chunk| (chunk.group, chunk.part));
            Ok::<_, BackupSourceError>(backup)
        };
        read.await.or_else(|error| violation(format!("{id} makes no backup: {error}")))
    }

    /// Destroys all nodes, and restores the backup for [`FIRST`].
    pub(super) async fn restore(&mut self, backup: Backup, driver: Driver) -> Checked {
        self.crash_all().await;
        self.disks.clear();
        self.continue_alone(driver);
        let (env, mut chunks) = (self.env(FIRST), backup.chunks.into_iter().map(Ok));
        let input = RestoreInput { head: &backup.head, chunks: &mut chunks, until: None };
        let restored = hosted!(self, driver, FIRST, |hosted, config| {
            hosted.restore(&config, &env, &stateless, input, None)
        });
        restored.map(drop).or_else(|error| violation(format!("the restore fails: {error}")))
    }

    pub(super) fn replicator(&self, id: NodeId) -> Arc<dyn Replicator> {
        Arc::clone(&self.running[&id].replicator)
    }

    /// Returns the position of each group, once `id` has applied all that is decided.
    pub(super) async fn barriers(&self, id: NodeId) -> Checked<Vec<Position>> {
        let (backend, mut positions) = (&self.running[&id].backend, Vec::new());
        for shard in backend.shard_of_each_group() {
            match backend.read_barrier(&shard, Consistency::Linearizable, PATIENCE).await {
                Ok(position) => positions.push(position),
                Err(error) => return violation(format!("{id} lags: {error}{}", self.describe())),
            }
        }
        Ok(positions)
    }

    pub(super) fn kept_bytes(&self, id: NodeId) -> u64 {
        self.running[&id].backend.admin().metrics().groups.iter().map(|it| it.kept_bytes).sum()
    }

    pub(super) fn is_any_full(&self) -> bool {
        self.running.values().any(|it| it.backend.admin().metrics().space.missing_bytes > 0)
    }

    pub(super) fn describe(&self) -> String {
        let describe = |(id, node): (&NodeId, &Node)| {
            let space = node.backend.admin().metrics().space;
            format!("; {id} is {}, with {space:?}", node.backend.health())
        };
        self.running.iter().map(describe).collect()
    }
}
