//! Finds the values that exceed a limit, and the effects that do not run.
//!
//! The results depend on this node's checkpoints and clock, so they are only reported, and never
//! cause a refusal.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_replicator::{GroupId, ShardKey};

use super::catalog::{GroupTypes, ValueId, describe};
use crate::access::Policy;

/// An outbox that has not advanced for this long is stuck.
const PATIENCE: Duration = Duration::from_secs(60);

/// Describes a limit that the values of a group exceed. `room` is the part of the group's state
/// limit that its rows leave free.
pub(crate) fn oversized(
    (group, types): (GroupId, &GroupTypes),
    policy: &Policy,
    room: u64,
) -> Option<String> {
    let stored = types.stored_bytes();
    let large = types.large();
    if stored > room {
        let largest = largest(&large, &|_| true).unwrap_or_default();
        return Some(format!(
            "the values of {group} take {stored} bytes, and its state limit leaves {room}{largest}"
        ));
    }
    policy.namespace_limits().next()?;
    let mut by_namespace = BTreeMap::<&ShardKey, u64>::new();
    large.iter().for_each(|((shard, _), bytes)| *by_namespace.entry(shard).or_default() += bytes);
    let over = |name: &str, limit: u64, bytes: u64, holds: &dyn Fn(&ShardKey) -> bool| {
        let largest = (bytes > limit).then(|| largest(&large, holds))??;
        Some(format!("the values in {name} take {bytes} bytes, and its limit is {limit}{largest}"))
    };
    let of_namespace = by_namespace.iter().find_map(|(shard, bytes)| {
        over(shard.as_str(), policy.quota_of(shard)?, *bytes, &|it| it == *shard)
    });
    of_namespace.or_else(|| {
        policy.namespace_limits().find_map(|(pattern, limit)| {
            let limit = limit.total_bytes?;
            let bytes = by_namespace.iter().filter(|it| pattern.matches(it.0)).map(|it| it.1).sum();
            over(pattern.as_str(), limit, bytes, &|it| pattern.matches(it))
        })
    })
}

fn largest(values: &BTreeMap<ValueId, u64>, holds: &dyn Fn(&ShardKey) -> bool) -> Option<String> {
    let (id, bytes) = values.iter().filter(|(id, _)| holds(&id.0)).max_by_key(|(_, it)| **it)?;
    Some(format!("; {} has {bytes}", describe(id)))
}

/// Describes the outbox of a group that has waited longest, if that is held or stuck.
pub(crate) fn waiting_effects(types: &GroupTypes, is_held: bool) -> Option<String> {
    let outboxes = types.outboxes();
    let ((name, shard), since) = outboxes.iter().min_by_key(|(_, since)| **since)?;
    let why = match is_held {
        true => "are held, because this cluster is a restored or recovered copy",
        false if since.elapsed() > PATIENCE => "have waited for their handler for over a minute",
        false => return None,
    };
    Some(format!("the effects of `{name}` in {shard} {why}"))
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::*;

    #[test]
    fn outbox_is_stuck_after_a_minute_without_progress_but_not_right_after_its_release() {
        let types = GroupTypes::default();
        let outbox = |name| ("desk", ShardKey::new("acme", name).unwrap());
        types.outboxes().insert(outbox("new"), Instant::now());
        assert_eq!(waiting_effects(&types, false), None);
        types.outboxes().insert(outbox("old"), Instant::now() - 2 * PATIENCE);
        assert!(waiting_effects(&types, false).unwrap().contains("acme/old have waited"));
        types.release_effects();
        assert_eq!(waiting_effects(&types, false), None);
    }
}
