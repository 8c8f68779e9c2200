//! Decides where a namespace continues if a recovery has *torn* its move.
//!
//! The groups of a node lag independently. A survivor may thus have the end of a move in one group,
//! and not its beginning in the other. The namespace then has two owners, or none.

use quorate_replicator::{GroupId, ShardKey};

use crate::shards::Shards;
use crate::store::routing::placement::{Phase, Role};
use crate::store::routing::route::is_whole;

/// The role that one group takes for a namespace with a torn move.
#[derive(Debug)]
pub(crate) struct Settlement {
    pub(crate) shard: ShardKey,
    pub(crate) group: GroupId,
    pub(crate) role: Role,
}

/// Lets the newest complete copy of each such namespace serve. If there is none, the namespace
/// continues empty in its home group.
pub(crate) fn settlements(shards: &Shards) -> Vec<Settlement> {
    let (worlds, mut all) = (shards.worlds(), Vec::new());
    // A machine that lacks some groups would take the moves to them for torn ones.
    for (shard, mut roles) in shards.roles().into_iter().filter(|_| shards.has_all_groups()) {
        if is_whole(shards.route(&shard), &roles) {
            continue;
        }
        let home = shards.home(&shard);
        if roles.iter().all(|(group, _)| *group != home) {
            let exists = worlds[home.number() as usize].shard(&shard).is_some();
            let phase = if exists { Phase::Serving } else { Phase::Gone };
            roles.push((home, Role { phase, ..Role::default() }));
        }
        let copies = roles.iter().filter(|(_, role)| role.phase.is_readable());
        let newest = copies.max_by_key(|(_, role)| (role.epoch, role.phase == Phase::Serving));
        let owner = newest.map_or(home, |(group, _)| *group);
        let outcome = match newest {
            Some(_) => "with the newest copy that the node has",
            None => "EMPTY; import its keys from a backup",
        };
        tracing::warn!(
            "this node lacks a part of the move of {shard}, which continues in {owner} {outcome}"
        );
        let epoch = roles.iter().fold(0, |last, (_, role)| role.epoch.max(last)).saturating_add(1);
        let groups = roles.iter().map(|(group, _)| *group);
        let other = groups.clone().find(|group| *group != owner).unwrap_or(owner);
        all.extend(groups.map(|group| {
            let (phase, peer) =
                if group == owner { (Phase::Serving, other) } else { (Phase::Gone, owner) };
            Settlement { shard: shard.clone(), group, role: Role { epoch, phase, peer } }
        }));
    }
    all
}
