//! The specification of a consumer group. The service chooses which member gets which partition.

use std::collections::BTreeMap;

use quorate_services::events::limits::PARTITIONS;
use quorate_services::events::protocol::{self, Assignment, GroupSync, SyncStep};
use quorate_services::events::{Filter, Place};

use super::stream::selects_stream;
use crate::services::replay::Step;
use crate::services::wire::check_equal;
use crate::violation::{Checked, violation};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Group {
    pub(super) created: u64,
    filter: Filter,
    /// The end of each member's lease.
    pub(super) members: BTreeMap<u64, u64>,
    /// The owner of each partition that has one.
    pub(super) owners: BTreeMap<u8, u64>,
    /// The position of each partition.
    pub(super) handled: Vec<Place>,
}

impl Group {
    pub(super) fn new(created: u64, filter: Filter, start: Place) -> Self {
        let (members, owners) = (BTreeMap::new(), BTreeMap::new());
        Self { created, filter, members, owners, handled: vec![start; PARTITIONS] }
    }

    /// Returns the position after which the group still needs the events of `stream`.
    pub(super) fn position(&self, stream: &str) -> Place {
        match selects_stream(&self.filter, stream) {
            true => self.handled[usize::from(protocol::partition(stream))],
            false => Place::END,
        }
    }

    pub(super) fn expire(&mut self, step: &mut Step<'_>) {
        for _ in self.members.extract_if(.., |_, until| *until <= step.now) {
            step.coverage.count("expired members");
        }
        self.owners.retain(|_, owner| self.members.contains_key(owner));
    }

    /// Applies a member's request, and checks the partitions that a node has assigned to it.
    pub(super) fn sync(&mut self, request: &GroupSync, found: &Assignment, now: u64) -> Checked {
        let member = request.member;
        for (partition, place) in &request.handled {
            let handled = &mut self.handled[usize::from(*partition)];
            *handled = (*place).max(*handled);
        }
        let was_member = match request.step {
            SyncStep::Leave => self.members.remove(&member),
            _ => self.members.insert(member, now + request.lease_ms),
        };
        check_equal("the group", found.created, self.created)?;
        check_equal("the membership", found.was_member, was_member.is_some())?;

        let before = self.owners.extract_if(.., |_, owner| *owner == member);
        let before: Vec<_> = before.map(|(partition, _)| partition).collect();
        let available = PARTITIONS - self.owners.len();
        for (partition, place) in &found.partitions {
            if let Some(owner) = self.owners.insert(*partition, member) {
                return violation(format!(
                    "members {owner} and {member} own partition {partition}"
                ));
            }
            check_equal("a partition's position", *place, self.handled[usize::from(*partition)])?;
        }
        let after: Vec<_> = found.partitions.iter().map(|(partition, _)| *partition).collect();
        match request.step {
            SyncStep::Leave => check_equal("the assignment", after, Vec::new()),
            SyncStep::Renew => check_equal("the assignment", after, before),
            SyncStep::Join { .. } | SyncStep::Rebalance => {
                let members = self.members.len();
                let fair = available.min(PARTITIONS / members)..=PARTITIONS.div_ceil(members);
                if fair.contains(&after.len()) {
                    return Ok(());
                }
                violation(format!(
                    "member {member} has {} partitions, expected {fair:?}",
                    after.len()
                ))
            }
        }
    }
}
