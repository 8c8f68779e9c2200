//! Chooses the namespaces that give a group its share.

use std::collections::{BTreeMap, BTreeSet};

use quorate_replicator::limits::SYSTEM_ORG;
use quorate_replicator::{GroupId, ShardKey};

use super::location::Location;

/// Returns the namespaces to move so that `to` has one `groups`-th of all, rounded down.
///
/// Unfinished moves to that group come first. The others are taken from the fullest groups,
/// except for the `immovable` ones.
pub(super) fn plan(
    locations: Vec<Location>,
    immovable: &BTreeSet<ShardKey>,
    to: GroupId,
    groups: usize,
) -> Vec<ShardKey> {
    let share = locations.len() / groups.max(1);
    let (mut chosen, mut held) = (Vec::new(), 0);
    // For each other group, its number of namespaces and those that may move.
    let mut others: BTreeMap<GroupId, (usize, Vec<ShardKey>)> = BTreeMap::new();
    for Location { shard, group, moving_to } in locations {
        if moving_to.unwrap_or(group) == to {
            held += 1;
            chosen.extend(moving_to.map(|_| shard));
            continue;
        }
        let (count, movable) = others.entry(group).or_default();
        *count += 1;
        if moving_to.is_none() && shard.org() != SYSTEM_ORG && !immovable.contains(&shard) {
            movable.push(shard);
        }
    }
    for _ in held..share {
        let sources = others.values_mut().filter(|(_, movable)| !movable.is_empty());
        let Some((count, movable)) = sources.max_by_key(|(count, _)| *count) else { break };
        *count -= 1;
        chosen.extend(movable.pop());
    }
    chosen
}

#[cfg(test)]
mod tests {
    use super::*;

    fn locations(counts: &[u32]) -> Vec<Location> {
        let of_group = |(group, count): (u32, &u32)| {
            (0..*count).map(move |number| Location {
                shard: ShardKey::new(&format!("g{group}"), &number.to_string()).unwrap(),
                group: GroupId::new(group),
                moving_to: None,
            })
        };
        (0..).zip(counts).flat_map(of_group).collect()
    }

    fn sources(locations: Vec<Location>, groups: usize) -> Vec<String> {
        let chosen = plan(locations, &BTreeSet::new(), GroupId::new(2), groups);
        let mut sources: Vec<_> = chosen.iter().map(|shard| shard.org().to_owned()).collect();
        sources.sort();
        sources
    }

    #[test]
    fn new_group_gets_at_most_its_share_from_the_fullest_groups() {
        assert_eq!(sources(locations(&[7, 4]), 3), ["g0", "g0", "g0"]);
        assert_eq!(sources(locations(&[6, 6]), 3), ["g0", "g0", "g1", "g1"]);
        assert_eq!(sources(locations(&[6, 3, 2]), 3), ["g0"]);
        assert!(sources(locations(&[4, 4, 4]), 3).is_empty());
    }

    #[test]
    fn unfinished_move_is_part_of_the_share() {
        let mut locations = locations(&[5, 1]);
        locations[5].moving_to = Some(GroupId::new(2));
        assert_eq!(sources(locations, 3), ["g0", "g1"]);
    }
}
