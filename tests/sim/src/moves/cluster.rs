//! The nodes of a run, their network, and the faults of both.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use quorate_replicator::{GroupId, GroupStatus, Health, NodeId};
use quorate_storage::Keep;
use quorate_transport_memory::LinkFaults;

use super::node::{Node, draw_hosts};
use super::world::{Shared, lock};
use crate::hosts::Hosts;
use crate::violation::Checked;

const MS: Duration = Duration::from_millis(1);

pub(super) struct Cluster {
    world: Shared,
    rng: fastrand::Rng,
    hosts: Hosts,
    running: BTreeMap<NodeId, Node>,
}

impl Cluster {
    pub(super) fn new(shared: &Shared) -> Self {
        let mut world = lock(shared);
        let mut rng = world.rng.fork();
        let hosts = draw_hosts(&mut world, &mut rng);
        let (nodes, layout) = (hosts.founders.len(), world.layout);
        let runs = if world.has_validators { "runs with validators" } else { "runs with Raft" };
        world.cases.count(runs);
        world.log(format_args!("{runs}: {nodes} nodes, {layout:?}"));
        let cluster = Self { world: Arc::clone(shared), rng, hosts, running: BTreeMap::new() };
        cluster.set_link_faults(0.0);
        cluster
    }

    /// Sets the share of the messages that are lost, and of those that are repeated or overtaken.
    fn set_link_faults(&self, share: f64) {
        let faults = LinkFaults::none().delay(MS..=2 * MS).loss(share);
        let faults = faults.duplication(share, 50 * MS).reordering(share, 50 * MS);
        self.hosts.hub.set_faults(&faults).expect("the share is below 1");
    }

    async fn start(&mut self, id: NodeId) -> Checked {
        if !self.running.contains_key(&id) {
            let node = Node::start(&self.world, &mut self.hosts, id).await?;
            self.running.insert(id, node);
        }
        Ok(())
    }

    pub(super) async fn start_all(&mut self) -> Checked {
        for id in self.hosts.founders.clone() {
            self.start(id).await?;
        }
        Ok(())
    }

    /// Stops a node, if it runs. See [`Node::stop`].
    async fn stop(&mut self, id: NodeId, keep: Option<Keep>) -> Checked {
        if let Some(node) = self.running.remove(&id) {
            {
                let mut world = lock(&self.world);
                world.report.node_crashes += u64::from(keep.is_some());
                match keep {
                    Some(keep) => world.log(format_args!("{id} crashes, keeping {keep:?}")),
                    None => world.log(format_args!("{id} closes")),
                }
            }
            node.stop(&mut self.hosts, keep).await?;
        }
        Ok(())
    }

    /// Closes all nodes, also if one of them fails.
    pub(super) async fn stop_all(&mut self) -> Checked {
        let mut stopped = Ok(());
        for id in self.hosts.founders.clone() {
            stopped = stopped.and(self.stop(id, None).await);
        }
        stopped
    }

    /// Checks the running nodes, and stops those whose power has failed.
    pub(super) async fn check(&mut self) -> Checked {
        self.running.values_mut().try_for_each(Node::check)?;
        while let Some((&id, _)) = self.running.iter().find(|(_, node)| !node.has_power()) {
            self.note("power cuts during disk operations", format_args!("{id} lost its power"));
            self.stop(id, Some(Keep::Random)).await?;
        }
        Ok(())
    }

    /// Begins or ends a fault, or mostly does nothing.
    pub(super) async fn draw_fault(&mut self) -> Checked {
        let ids = &self.hosts.founders;
        let [id, other] = [(); 2].map(|()| ids[self.rng.usize(..ids.len())]);
        let group = lock(&self.world).any_group();
        match (self.rng.u32(..1000), self.running.get(&id)) {
            (0..200, None) => self.start(id).await?,
            (0..3, _) => self.stop(id, Some(Keep::All)).await?,
            (3..6, _) => self.stop(id, None).await?,
            (6..12, Some(node)) => node.disk.cut_at(node.disk.ops() + self.rng.u64(..30)),
            (12..14, _) => {
                self.note("blackouts", format_args!("all nodes lose their power"));
                for id in self.hosts.founders.clone() {
                    self.stop(id, Some(Keep::Random)).await?;
                }
            }
            (14..30, Some(node)) => {
                let backend = Arc::clone(&node.backend);
                tokio::spawn(async move { backend.admin().transfer(group, other, 200 * MS).await });
            }
            (30..80, Some(node)) => node.machines.shards.cool(0).expect("the file is in memory"),
            (200..206, _) => {
                self.note_partition(format_args!("{id} is cut off"));
                self.hosts.hub.split(&[&[id]]);
            }
            (206..210, _) if id != other => {
                self.note_partition(format_args!("{id} cannot send to {other}"));
                self.hosts.hub.cut_one_way(id, other);
            }
            (210..260, _) => self.hosts.hub.heal(),
            (260..275, _) => self.stall(id),
            (275..280, _) => lock(&self.world).stalled = None,
            (280..330, _) => {
                let stalled = lock(&self.world).stalled.as_ref().map(|(id, _)| *id);
                self.stall(stalled.unwrap_or(id));
            }
            (330..350, _) => {
                let share = [0.0, 0.0, 0.01, 0.05][self.rng.usize(..4)];
                self.set_link_faults(share);
            }
            _ => {}
        }
        Ok(())
    }

    /// Withholds random groups from a node. It catches up with the others, which can reveal a move
    /// into a group that it lags in.
    fn stall(&mut self, id: NodeId) {
        let all = (0..lock(&self.world).layout.groups).map(GroupId::new);
        let groups: Vec<_> = all.filter(|_| self.rng.bool()).collect();
        self.note("stalled groups", format_args!("{id} gets no packets of {groups:?}"));
        lock(&self.world).stalled = Some((id, groups));
    }

    fn note(&self, case: &'static str, line: fmt::Arguments<'_>) {
        let mut world = lock(&self.world);
        world.cases.count(case);
        world.log(line);
    }

    fn note_partition(&self, line: fmt::Arguments<'_>) {
        self.note("partitions", line);
        lock(&self.world).report.network_faults += 1;
    }

    /// Ends all faults, and starts the nodes that do not run.
    pub(super) async fn heal(&mut self) -> Checked {
        self.hosts.hub.heal();
        self.set_link_faults(0.0);
        // The last call of `draw_fault` may not have been checked.
        self.check().await?;
        self.running.values().for_each(|node| node.disk.cut_at(u64::MAX));
        {
            let mut world = lock(&self.world);
            (world.is_healed, world.stalled) = (true, None);
            world.log(format_args!("the faults end"));
        }
        self.start_all().await
    }

    /// Returns whether every group has been founded, and has a leader.
    pub(super) fn is_ready(&self) -> bool {
        self.running.values().map(|node| node.backend.status()).all(|status| {
            status.health == Health::Ready && status.groups.iter().all(GroupStatus::has_joined)
        })
    }

    /// Returns whether every node has applied each group up to its index.
    pub(super) fn has_applied(&self, indexes: &[u64]) -> bool {
        self.running.values().all(|node| {
            let groups = node.backend.status().groups;
            groups.iter().zip(indexes).all(|(group, index)| group.applied >= *index)
        })
    }
}

impl fmt::Display for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.running.iter().try_for_each(|(id, node)| {
            let status = node.backend.status();
            let applied: Vec<_> = status.groups.iter().map(|group| group.applied).collect();
            write!(f, "\n{id} has applied {applied:?}, and is {}", status.health)
        })
    }
}
