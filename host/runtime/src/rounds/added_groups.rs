//! Keeps the protocol version of the added groups at or below that of the first group.
//!
//! The voters found an added group, and its learners join later. On its own, the group could rise
//! to a version that a learner cannot read.

use quorate_driver_api::ProtocolVersion;

use crate::rounds::group_slot::GroupSlot;
use crate::rounds::schedule::Schedule;

#[derive(Debug)]
pub(crate) struct AddedGroups {
    home_groups: usize,
    /// The limit that their cores have.
    limit: ProtocolVersion,
}

impl AddedGroups {
    pub(crate) fn new(home_groups: u32) -> Self {
        Self { home_groups: home_groups as usize, limit: ProtocolVersion::NEWEST }
    }

    /// Passes on the version of the first group, which has just had a turn.
    pub(crate) fn follow_first(&mut self, groups: &mut [GroupSlot], schedule: &mut Schedule) {
        let Some(([first, ..], added @ [_, ..])) = groups.split_at_mut_checked(self.home_groups)
        else {
            return;
        };
        let limit = first.core.agreed_protocol();
        if std::mem::replace(&mut self.limit, limit) != limit {
            for (group, slot) in (self.home_groups..).zip(added) {
                slot.core.limit_protocol(limit);
                schedule.wake(group);
            }
        }
    }
}
