//! Where a namespace is.

use quorate_replicator::{GroupId, ShardKey};

use crate::store::routing::placement::{Phase, Role};

/// The group of a namespace.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Location {
    /// The namespace.
    pub shard: ShardKey,
    /// The group that has its current state.
    pub group: GroupId,
    /// The target of a move that is running or was interrupted. Moving the namespace there finishes
    /// it. If this equals `group`, writes are served, and only an old copy remains to be removed.
    pub moving_to: Option<GroupId>,
}

impl Location {
    /// Combines the roles of the groups that have a placement of the namespace.
    pub(super) fn from_roles(shard: ShardKey, home: GroupId, roles: &[(GroupId, Role)]) -> Self {
        let readable = roles.iter().filter(|(_, role)| role.phase.is_readable());
        let newest = readable.max_by_key(|(_, role)| (role.epoch, role.phase == Phase::Serving));
        let (group, role) = newest.copied().unwrap_or_else(|| (home, Role::default()));
        let is_at_rest = |(_, role): &(_, Role)| matches!(role.phase, Phase::Serving | Phase::Gone);
        let target = if role.phase == Phase::Leaving { role.peer } else { group };
        Self { shard, group, moving_to: (!roles.iter().all(is_at_rest)).then_some(target) }
    }
}
