//! The state machines of all groups of one node.

use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use quorate_replicator::{
    Frame, FrameId, GroupId, Route, Router, SessionId, ShardKey, StateMachine,
};
use quorate_services::events::Events;
use quorate_services::lock::LockExtension;
use quorate_shard::kv::Op;
use quorate_shard::{ColdLimits, Shards, ShardsBuilder};

use crate::violation::{Checked, violation};

/// Short enough that the change lists lose entries between two moves.
const CHANGES_MAX: u32 = 12;

/// The groups of a cluster.
#[derive(Clone, Copy, Debug)]
pub(super) struct Layout {
    pub(super) groups: u32,
    /// The groups in which namespaces begin. The others are added groups.
    pub(super) home_groups: u32,
}

/// Returns the configuration that all machines of a run share.
pub(super) fn builder() -> ShardsBuilder {
    let builder = Shards::builder().extension(LockExtension).extension(Events);
    builder.limit(|limits| limits.changes_max = CHANGES_MAX)
}

#[derive(Debug)]
pub(super) struct Machines {
    pub(super) shards: Shards,
    pub(super) router: Arc<dyn Router>,
    groups: Vec<Mutex<Box<dyn StateMachine>>>,
    home_groups: u32,
}

impl Machines {
    pub(super) fn new(Layout { groups, home_groups }: Layout, history_bytes: u64) -> Self {
        let builder = builder().history_bytes(history_bytes);
        let (first, shards) =
            builder.cold(std::sync::Mutex::new(Vec::new()), ColdLimits::default()).build();
        let router = first.router().expect("the shard machine has a router");
        let mut machines: Vec<Box<dyn StateMachine>> = vec![Box::new(first)];
        for number in 1..groups {
            let sibling = machines[0].sibling(GroupId::new(number));
            machines.push(sibling.expect("the shard machine has siblings"));
        }
        Self { shards, router, groups: machines.into_iter().map(Mutex::new).collect(), home_groups }
    }

    pub(super) fn of(&self, group: GroupId) -> MutexGuard<'_, Box<dyn StateMachine>> {
        self.groups[group.number() as usize].lock()
    }

    pub(super) fn route(&self, shard: &ShardKey) -> Route {
        let home = GroupId::of(shard, self.home_groups);
        self.router.route(shard).unwrap_or(Route::Settled(home))
    }

    /// Returns whether `group` would decide and apply `frame`.
    pub(super) fn accepts(&self, group: GroupId, frame: &Frame) -> bool {
        (GroupId::of(&frame.shard, self.home_groups) == group || self.router.admits(group, frame))
            && self.of(group).validate(frame).is_ok()
    }

    /// Returns the groups that would apply an operation on `shard`.
    pub(super) fn serving(&self, shard: &ShardKey) -> Vec<GroupId> {
        let id = FrameId { session: SessionId::new([0; 16]), serial: 1 };
        let probe = Frame::new(id, shard.clone(), Op::delete(b"probe").encode());
        let groups = (0..self.groups.len() as u32).map(GroupId::new);
        groups.filter(|group| self.accepts(*group, &probe)).collect()
    }

    /// Checks that a backup would have the namespace once, unless the node refuses to make one.
    pub(super) fn check_backup(&self, shard: &ShardKey) -> Checked {
        match (self.route(shard), &self.serving(shard)[..]) {
            (Route::Settled(group), [serving]) if group == *serving => Ok(()),
            (Route::Moving { .. }, []) => Ok(()),
            _ if self.router.torn_move().is_some() => Ok(()),
            found => violation(format!("a backup would have {shard} as {found:?}")),
        }
    }
}
