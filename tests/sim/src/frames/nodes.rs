//! Whole nodes with `Stateless`: starts, power cuts, driver switches, restores and recoveries.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use fastrand::Rng;
use quorate_certificate::FaultModel;
use quorate_host::{RestoreInput, SwitchOptions};
use quorate_replicator::{
    Backend, BackendExt as _, BackupChunk, BackupHead, BackupRequest, BackupSourceError,
    Consistency, GroupId, NodeId, Position, Replicator, StateMachine, Stateless,
};
use quorate_storage::Keep;
use quorate_transport_memory::LinkFaults;

use crate::hosts::{Hosts, hosted};
use crate::lockstep::validators;
use crate::simulation::Driver;
use crate::violation::{Checked, violation};
use crate::whole_nodes::PATIENCE;

/// The node that is always a member.
pub(super) const FIRST: NodeId = NodeId::new(1);

pub(super) struct Node {
    backend: Arc<dyn Backend>,
    replicator: Arc<dyn Replicator>,
}

pub(super) struct Backup {
    pub(super) head: BackupHead,
    pub(super) chunks: Vec<BackupChunk>,
}

pub(super) struct Nodes {
    pub(super) hosts: Hosts,
    pub(super) members: Vec<NodeId>,
    pub(super) running: BTreeMap<NodeId, Node>,
    last_id: u64,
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
        let mut hosts = Hosts::on_disks(driver, &members, seed);
        hosts.validators = Some(validators(&members, &[], FaultModel::Byzantine));
        let Hosts { config, raft, hub, .. } = &mut hosts;
        config.checkpoint.log_bytes = 8192 << rng.u32(..5);
        config.checkpoint.interval = Duration::from_secs(1 << rng.u32(1..4));
        (config.groups, config.snapshots.free_bytes_min) = (rng.u32(1..=2), 128 << 10);
        (raft.catch_up_bytes, raft.append_bytes_max) = (64 << 10, 128 << 10);
        let loss = [0.0, 0.02, 0.1][rng.usize(..3)];
        let faults = LinkFaults::none().delay(Duration::from_millis(1)..=Duration::from_millis(5));
        hub.set_faults(&faults.loss(loss)).expect("the faults are valid");
        Self { hosts, members, running: BTreeMap::new(), last_id: size }
    }

    pub(super) const fn new_id(&mut self) -> NodeId {
        self.last_id += 1;
        NodeId::new(self.last_id)
    }

    pub(super) fn set_volumes(&mut self, bytes: u64) {
        self.members.clone().into_iter().for_each(|id| self.hosts.disk(id).set_volume(bytes));
    }

    /// Starts a node, after cutting its power if it runs.
    pub(super) async fn start(&mut self, id: NodeId) -> Checked {
        self.crash(id).await;
        let opened = self.hosts.start(id, Box::new(Stateless)).await;
        let backend = opened.or_else(|error| violation(format!("{id} cannot start: {error}")))?;
        let replicator = <dyn Replicator>::over(Arc::clone(&backend));
        let replicator = replicator.expect("the system has random numbers");
        self.running.insert(id, Node { backend, replicator });
        Ok(())
    }

    pub(super) async fn crash(&mut self, id: NodeId) {
        self.hosts.crash(id, Keep::Random).await;
        self.running.remove(&id);
    }

    pub(super) async fn crash_all(&mut self) {
        for id in Vec::from_iter(self.running.keys().copied()) {
            self.crash(id).await;
        }
    }

    /// Makes [`FIRST`] the only member, under `driver`.
    fn continue_alone(&mut self, driver: Driver) {
        (self.hosts.driver, self.members, self.hosts.founders) = (driver, vec![FIRST], vec![FIRST]);
        self.hosts.validators = Some(validators(&self.members, &[], FaultModel::Byzantine));
    }

    /// Closes the only node, and switches its directory to the driver `to`.
    pub(super) async fn switch(&mut self, to: Driver) -> Checked {
        self.hand_over(to, SwitchOptions::default()).await
    }

    /// Cuts [`FIRST`] off from the others.
    pub(super) fn isolate_first(&self) {
        self.hosts.hub.disconnect(FIRST);
    }

    /// Destroys all other nodes, and continues from the whole log of [`FIRST`].
    pub(super) async fn recover(&mut self) -> Checked {
        for id in self.members.clone().into_iter().filter(|id| *id != FIRST) {
            self.crash(id).await;
        }
        self.hosts.disks.retain(|id, _| *id == FIRST);
        self.hosts.hub.reconnect(FIRST);
        let mut options = SwitchOptions::default();
        options.from_this_replica = true;
        self.hand_over(Driver::Local, options).await
    }

    async fn hand_over(&mut self, to: Driver, mut options: SwitchOptions) -> Checked {
        self.hosts.close(FIRST).await.or_else(|error| violation(error.to_string()))?;
        self.running.remove(&FIRST);
        let backup = tempfile::tempdir().expect("a temporary directory can be created");
        let env = self.hosts.env(FIRST);
        options.backup = Some(backup.path().to_owned());
        let left = hosted!(self.hosts, self.hosts.driver, FIRST, |hosted, config| {
            hosted.leave(&config, &env, &stateless, &options)
        });
        self.continue_alone(to);
        let switched = left.and_then(|left| {
            hosted!(self.hosts, to, FIRST, |hosted, config| {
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
        self.hosts.disks.clear();
        self.continue_alone(driver);
        let (env, mut chunks) = (self.hosts.env(FIRST), backup.chunks.into_iter().map(Ok));
        let input = RestoreInput { head: &backup.head, chunks: &mut chunks, until: None };
        let restored = hosted!(self.hosts, driver, FIRST, |hosted, config| {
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
