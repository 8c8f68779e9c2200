//! Answers a host's questions about moved namespaces.

use quorate_replicator::limits::SYSTEM_ORG;
use quorate_replicator::{Frame, FrameRole, GroupId, Route, Router, ShardKey};

use crate::Shards;
use crate::access::without_principal;
use crate::moves::action::{is_move, is_release};
use crate::store::routing::route::is_whole;

#[derive(Debug)]
pub(crate) struct ShardRouter(pub(crate) Shards);

impl Router for ShardRouter {
    fn set_home_groups(&self, groups: u32) {
        self.0.set_home_groups(groups);
    }

    fn route(&self, shard: &ShardKey) -> Option<Route> {
        self.0.route(shard)
    }

    fn admits(&self, group: GroupId, frame: &Frame) -> bool {
        // Any other frame would create a second namespace of the same name.
        self.0.placement(group, &frame.shard).is_some()
            || frame.shard.org() == SYSTEM_ORG
            || !is_operation(frame)
    }

    fn must_wait(&self, frame: &Frame) -> bool {
        let route = self.route(&frame.shard);
        matches!(route, Some(Route::Moving { .. } | Route::Behind(_))) && is_operation(frame)
    }

    fn departure(&self, group: GroupId, shard: &ShardKey, after: u64) -> Option<(u64, GroupId)> {
        let placement = self.0.placement(group, shard)?;
        let is_back = placement.role.phase.is_readable();
        placement.departure.filter(|(index, _)| *index > after || !is_back)
    }

    fn is_departure(&self, frame: &Frame) -> bool {
        is_release(&without_principal(frame).payload)
    }

    fn torn_move(&self) -> Option<ShardKey> {
        let mut roles = self.0.roles().into_iter();
        roles.find(|(shard, roles)| !is_whole(self.route(shard), roles)).map(|(shard, _)| shard)
    }
}

/// Returns whether only the group that serves the frame's namespace can apply the frame.
fn is_operation(frame: &Frame) -> bool {
    frame.role() == FrameRole::Mutation && !is_move(&without_principal(frame).payload)
}
