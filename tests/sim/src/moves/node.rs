//! One process of a node: the real host in lockstep, on a simulated disk.

use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::{Duration, UNIX_EPOCH};

use quorate_certificate::FaultModel;
use quorate_driver_quorum::{QuorumConfig, QuorumDriver};
use quorate_driver_raft::{RaftConfig, RaftDriver};
use quorate_host::{HostConfig, Hosted, LogConfig, Retain};
use quorate_replicator::{
    Backend, ClusterId, Driver, Durability, Env, Event, EventStream, GroupId, NodeId, Transport,
};
use quorate_storage::{Disk, Keep, SimDisk};
use quorate_transport_memory::{MemoryHub, MemoryTransport};
use tokio::time::Instant;

use super::machines::Machines;
use super::network::StallingTransport;
use super::recorded::Recorded;
use super::world::{Endpoint, Shared, World, lock};
use crate::lockstep::{ProcessClock, validators};
use crate::node::CLUSTER;
use crate::violation::{Checked, violation};

/// The configuration that all nodes of a run share.
pub(super) struct Settings {
    pub(super) ids: Vec<NodeId>,
    host: HostConfig,
    raft: RaftConfig,
    /// Takes the place of Raft if the run has validators.
    quorum: Option<QuorumDriver>,
}

impl Settings {
    /// Draws limits that are so small that a run rotates its log and needs snapshots.
    pub(super) fn draw(world: &mut World) -> Self {
        let World { rng, layout, has_validators, .. } = world;
        let size = if rng.u32(..4) == 0 { 4 + u64::from(!*has_validators) } else { 3 };
        let ids: Vec<_> = (1..=size).map(NodeId::new).collect();
        let mut host = HostConfig::default();
        (host.cluster, host.is_disk_simulated) = (Some(ClusterId::new(CLUSTER)), true);
        (host.groups, host.added_groups) = (layout.home_groups, layout.groups - layout.home_groups);
        (host.log, host.checkpoint_cache_bytes) = (LogConfig::small(), 64 << 10);
        host.log.segment_bytes = 512 << 10;
        host.checkpoint.log_bytes = 8192 << rng.u32(..4);
        host.retain = Retain { bytes: 0, age: Duration::ZERO };
        let mut raft = RaftConfig::default();
        raft.election_timeout = Duration::from_millis(100);
        raft.heartbeat_interval = Duration::from_millis(25);
        raft.catch_up_bytes = if rng.bool() { 0 } else { 8 << 10 };
        // Fewer than four can tolerate only crashes.
        let model = if ids.len() < 4 { FaultModel::Crash } else { FaultModel::Byzantine };
        let quorum = has_validators.then(|| validators(&ids, &[], model));
        Self { ids, host, raft, quorum }
    }
}

pub(super) struct Node {
    id: NodeId,
    world: Shared,
    pub(super) backend: Arc<dyn Backend>,
    pub(super) machines: Arc<Machines>,
    pub(super) disk: SimDisk,
    transport: Arc<MemoryTransport>,
    events: EventStream,
}

impl Node {
    pub(super) async fn start(
        world: &Shared,
        settings: &Settings,
        (id, disk): (NodeId, SimDisk),
        hub: &MemoryHub,
    ) -> Checked<Self> {
        let (machines, calendar) = {
            let mut world = lock(world);
            world.log(format_args!("{id} starts"));
            let history_bytes = if world.rng.bool() { 0 } else { 8 << 10 };
            (Arc::new(Machines::new(world.layout, history_bytes)), UNIX_EPOCH + world.elapsed())
        };
        let transport = hub.connect(id);
        let clock = Arc::new(ProcessClock { began: Instant::now(), calendar });
        let mut env = Env::new(id, "sim", clock, 0);
        (env.members, env.durability) = (settings.ids.clone(), Durability::Disk);
        let stalling =
            StallingTransport { world: Arc::clone(world), inner: Arc::clone(&transport) };
        env.transport = Some(Arc::new(stalling));
        let mut host = settings.host.clone();
        host.disk = Some(Arc::new(disk.clone()));
        let machine = Box::new(Recorded {
            world: Arc::clone(world),
            machines: Arc::clone(&machines),
            node: id,
            group: GroupId::new(0),
        });
        let opened = match settings.quorum.clone() {
            Some(it) => Hosted::new(it, host).open(QuorumConfig::default(), env, machine).await,
            None => Hosted::new(RaftDriver, host).open(settings.raft.clone(), env, machine).await,
        };
        let backend = opened.or_else(|error| violation(format!("{id} cannot start: {error}")))?;
        let endpoint = Endpoint { backend: Arc::clone(&backend), shards: machines.shards.clone() };
        lock(world).running.insert(id, endpoint);
        let events = backend.admin().events();
        Ok(Self { id, world: Arc::clone(world), backend, machines, disk, transport, events })
    }

    /// Returns whether a planned power cut has not happened yet.
    pub(super) fn has_power(&self) -> bool {
        self.disk.list("").is_ok()
    }

    /// Checks that no group has stopped on a working disk, and that a backup would be whole.
    pub(super) fn check(&mut self) -> Checked {
        let (id, mut context) = (self.id, Context::from_waker(Waker::noop()));
        let has_power = self.has_power();
        let mut world = lock(&self.world);
        while let Poll::Ready(Some(event)) = self.events.as_mut().poll_next(&mut context) {
            match event {
                Event::Faulted { group, cause } if has_power => {
                    return violation(format!("{group} stopped on {id}: {cause}"));
                }
                Event::Leader { group, leader: Some(leader) } if leader == id => {
                    world.cases.count("leaders");
                    world.log(format_args!("{id} leads {group}"));
                }
                Event::Checkpoint { .. } => world.cases.count("checkpoints"),
                _ => {}
            }
        }
        world.history.oracles.iter().try_for_each(|it| self.machines.check_backup(&it.shard))
    }

    /// Ends the process, and returns its disk. With `keep`, it crashes, and that part of its
    /// unflushed data survives.
    pub(super) async fn stop(self, keep: Option<Keep>) -> Checked<SimDisk> {
        let Self { id, world, backend, disk, transport, .. } = &self;
        let is_orderly = keep.is_none();
        lock(world).running.remove(id);
        let kept = keep.map(|keep| disk.fork(keep));
        if !is_orderly {
            // The node winds down on a dead disk and network, so it cannot accept anything more.
            disk.cut_at(disk.ops());
            transport.close().await;
        }
        match backend.close().await {
            Err(error) if self.has_power() && is_orderly => violation(format!("{id}: {error}")),
            // A planned power cut must not reach the next process.
            _ => Ok(kept.unwrap_or_else(|| disk.fork(Keep::Random))),
        }
    }
}
