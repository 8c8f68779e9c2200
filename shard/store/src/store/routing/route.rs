//! Follows a namespace from its home group through the placements of one node.

use quorate_replicator::{GroupId, Route};

use crate::store::routing::placement::{Phase, Role};

/// Returns where a namespace is, or `None` if its home group knows of no move.
///
/// `role_in` returns the role of a group as far as this node has applied it. Groups lag
/// independently, so each reference is checked against the epoch of the group that made it.
pub(crate) fn route(
    home: GroupId,
    groups: usize,
    role_in: impl Fn(GroupId) -> Option<Role>,
) -> Option<Route> {
    let (mut group, mut role) = (home, role_in(home)?);
    // Epochs never fall along a route, so only concurrent moves can lead back to a group.
    for _ in 0..2 * groups {
        if role.phase == Phase::Serving {
            return Some(Route::Settled(group));
        }
        // A target has a role before the source is fenced.
        let Some(next) = role_in(role.peer) else { return Some(Route::Behind(role.peer)) };
        if role.phase == Phase::Leaving && !next.has_taken_over(role.epoch) {
            return Some(Route::Moving { from: group, to: role.peer });
        }
        if next.epoch < role.epoch || next.epoch == role.epoch && next.phase == Phase::Arriving {
            return Some(Route::Behind(role.peer));
        }
        (group, role) = (role.peer, next);
    }
    Some(Route::Behind(group))
}

/// Returns whether the groups could continue from these roles, if none applied anything more.
pub(crate) fn is_whole(route: Option<Route>, roles: &[(GroupId, Role)]) -> bool {
    let (owner, target) = match route {
        // Targets may have been prepared.
        None => return roles.iter().all(|(_, role)| role.epoch == 0),
        Some(Route::Settled(group)) => (group, None),
        Some(Route::Moving { from, to }) => (from, Some(to)),
        Some(Route::Behind(_)) => return false,
    };
    let epoch = roles.iter().find(|(group, _)| *group == owner).map_or(0, |(_, role)| role.epoch);
    let fits = |(group, role): &(GroupId, Role)| match role.phase {
        Phase::Serving => *group == owner,
        Phase::Arriving => Some(*group) == target && role.epoch == epoch,
        // A mover releases a source before it fences the namespace again.
        Phase::Leaving => *group == owner || target.is_none() && role.epoch == epoch,
        Phase::Clearing | Phase::Gone => role.epoch <= epoch,
    };
    roles.iter().all(fits)
}
