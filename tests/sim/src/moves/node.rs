//! One process of a node: the real host in lockstep, on a simulated disk.

use std::sync::Arc;
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use quorate_certificate::FaultModel;
use quorate_replicator::{Backend, Event, EventStream, GroupId, NodeId};
use quorate_storage::{Disk, Keep, SimDisk};

use super::machines::Machines;
use super::network::StallingTransport;
use super::recorded::Recorded;
use super::world::{Endpoint, Shared, World, lock};
use crate::hosts::Hosts;
use crate::lockstep::validators;
use crate::simulation::Driver;
use crate::violation::{Checked, violation};

/// Draws limits that are so small that a run rotates its log and needs snapshots.
pub(super) fn draw_hosts(world: &mut World, seeds: &mut fastrand::Rng) -> Hosts {
    let World { rng, layout, has_validators, .. } = world;
    let size = if rng.u32(..4) == 0 { 4 + u64::from(!*has_validators) } else { 3 };
    let ids: Vec<_> = (1..=size).map(NodeId::new).collect();
    let disks = ids.iter().map(|id| (*id, SimDisk::new(seeds.u64(..)))).collect();
    let driver = if *has_validators { Driver::Quorum } else { Driver::Raft };
    let mut hosts = Hosts::on_disks(driver, &ids, seeds.u64(..));
    // Fewer than four can tolerate only crashes.
    let model = if ids.len() < 4 { FaultModel::Crash } else { FaultModel::Byzantine };
    (hosts.disks, hosts.validators) = (disks, has_validators.then(|| validators(&ids, &[], model)));
    let Hosts { config, raft, .. } = &mut hosts;
    (config.groups, config.added_groups) = (layout.home_groups, layout.groups - layout.home_groups);
    config.checkpoint.log_bytes = 8192 << rng.u32(..4);
    raft.election_timeout = Duration::from_millis(100);
    raft.heartbeat_interval = Duration::from_millis(25);
    raft.catch_up_bytes = if rng.bool() { 0 } else { 8 << 10 };
    hosts
}

pub(super) struct Node {
    id: NodeId,
    world: Shared,
    pub(super) backend: Arc<dyn Backend>,
    pub(super) machines: Arc<Machines>,
    pub(super) disk: SimDisk,
    events: EventStream,
}

impl Node {
    pub(super) async fn start(world: &Shared, hosts: &mut Hosts, id: NodeId) -> Checked<Self> {
        let machines = {
            let mut world = lock(world);
            world.log(format_args!("{id} starts"));
            let history_bytes = if world.rng.bool() { 0 } else { 8 << 10 };
            Arc::new(Machines::new(world.layout, history_bytes))
        };
        let machine = Box::new(Recorded {
            world: Arc::clone(world),
            machines: Arc::clone(&machines),
            node: id,
            group: GroupId::new(0),
        });
        let stalling = |inner| Arc::new(StallingTransport { world: Arc::clone(world), inner }) as _;
        let opened = hosts.start_behind(id, machine, stalling).await;
        let backend = opened.or_else(|error| violation(format!("{id} cannot start: {error}")))?;
        let endpoint = Endpoint { backend: Arc::clone(&backend), shards: machines.shards.clone() };
        lock(world).running.insert(id, endpoint);
        let (events, disk) = (backend.admin().events(), hosts.disk(id));
        Ok(Self { id, world: Arc::clone(world), backend, machines, disk, events })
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

    /// Ends the process. With `keep`, it crashes, and that part of its unflushed data survives.
    pub(super) async fn stop(self, hosts: &mut Hosts, keep: Option<Keep>) -> Checked {
        let id = self.id;
        lock(&self.world).running.remove(&id);
        if let Some(keep) = keep {
            hosts.crash(id, keep).await;
            return Ok(());
        }
        let closed = hosts.close(id).await;
        // A planned power cut must not reach the next process.
        hosts.disks.insert(id, self.disk.fork(Keep::Random));
        match closed {
            Err(error) if self.has_power() => violation(format!("{id}: {error}")),
            _ => Ok(()),
        }
    }
}
