//! The replicated member list.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_driver_api::Index;
use quorate_driver_api::codec::{Malformed, Reader, Writer};
use quorate_replicator::{Member, MemberRole, NodeId};

use super::change::{ADDRESS_BYTES_MAX, Change, TargetRole, read_data};
use super::ids::{Founder, Incarnation, NUMBER_MAX, RaftId};

/// Maximum number of members. More would only slow down every commit.
pub(crate) const MEMBERS_MAX: usize = 64;

/// Number of removed members that are remembered, in order to notify them.
const REMOVED_KEPT: usize = 32;

/// The members at one index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Members {
    /// Sorted by raft id.
    list: Vec<MemberEntry>,
    /// Whether commits also need a majority of the outgoing configuration.
    joint: bool,
    /// The raft id of the next new member.
    next: RaftId,
    /// The index of the last change, or 0 if there was none.
    changed_at: Index,
    /// The most recently removed members, oldest first.
    removed: Vec<Removed>,
}

/// One member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MemberEntry {
    pub(crate) raft_id: RaftId,
    pub(crate) node: NodeId,
    pub(crate) incarnation: Incarnation,
    pub(crate) address: String,
    /// Whether the member votes in the current (incoming) configuration.
    pub(crate) votes: bool,
    /// Whether the member votes in the outgoing half of a joint configuration.
    pub(crate) votes_outgoing: bool,
    pub(crate) target: TargetRole,
    /// The application's data.
    pub(crate) data: Bytes,
}

/// A former member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Removed {
    pub(crate) raft_id: RaftId,
    pub(crate) node: NodeId,
    /// The index of the entry that removed it.
    pub(crate) at: Index,
}

impl Members {
    /// Returns the founding members, with raft ids from 1 in node id order.
    pub(crate) fn founding(founders: &[Founder]) -> Self {
        let member = |(raft_id, (node, incarnation)): (RaftId, &Founder)| MemberEntry {
            raft_id,
            node: *node,
            incarnation: *incarnation,
            address: String::new(),
            votes: true,
            votes_outgoing: false,
            target: TargetRole::Learner,
            data: Bytes::new(),
        };
        let list: Vec<_> = (1..).zip(founders).map(member).collect();
        let next = list.len() as u64 + 1;
        Self { list, joint: false, next, changed_at: 0, removed: Vec::new() }
    }

    pub(crate) fn list(&self) -> &[MemberEntry] {
        &self.list
    }

    pub(crate) const fn is_joint(&self) -> bool {
        self.joint
    }

    pub(crate) const fn changed_at(&self) -> Index {
        self.changed_at
    }

    /// Returns the raft id of the next new member. All ids assigned so far are smaller.
    pub(crate) const fn next_raft_id(&self) -> RaftId {
        self.next
    }

    pub(crate) fn by_raft_id(&self, raft_id: RaftId) -> Option<&MemberEntry> {
        self.list.iter().find(|member| member.raft_id == raft_id)
    }

    pub(crate) fn by_node(&self, node: NodeId) -> Option<&MemberEntry> {
        self.list.iter().find(|member| member.node == node)
    }

    /// Returns whether this raft id was assigned once, but is no longer a member.
    pub(crate) fn was_removed(&self, raft_id: RaftId) -> bool {
        raft_id < self.next && self.by_raft_id(raft_id).is_none()
    }

    /// Returns the removed member that had this raft id, if it is still remembered.
    pub(crate) fn removed(&self, raft_id: RaftId) -> Option<Removed> {
        self.removed.iter().rev().find(|removed| removed.raft_id == raft_id).copied()
    }

    /// Returns the members removed at this index.
    pub(crate) fn removed_at(&self, at: Index) -> Vec<Removed> {
        self.removed.iter().filter(|removed| removed.at == at).copied().collect()
    }

    /// Returns whether this member is the only voter.
    pub(crate) fn is_sole_voter(&self, raft_id: RaftId) -> bool {
        !self.joint
            && self.voters().all(|member| member.raft_id == raft_id)
            && self.voters().count() == 1
    }

    /// Returns the voters, including outgoing ones.
    pub(crate) fn voters(&self) -> impl Iterator<Item = &MemberEntry> {
        self.list.iter().filter(|member| self.is_voter(member))
    }

    pub(crate) fn voter_nodes(&self) -> impl Iterator<Item = NodeId> {
        self.voters().map(|voter| voter.node)
    }

    /// Returns whether the member votes in the current or in the outgoing configuration.
    pub(crate) fn is_voter(&self, member: &MemberEntry) -> bool {
        member.votes || self.joint && member.votes_outgoing
    }

    /// Returns the learner that awaits promotion, if any.
    pub(crate) fn pending_learner(&self) -> Option<&MemberEntry> {
        self.list
            .iter()
            .find(|member| !self.is_voter(member) && member.target != TargetRole::Learner)
    }

    /// Converts the members to the public type.
    pub(crate) fn to_public(&self) -> Vec<Member> {
        let member = |member: &MemberEntry| Member {
            node: member.node,
            role: if self.is_voter(member) { MemberRole::Voter } else { MemberRole::Learner },
            address: member.address.clone(),
        };
        self.list.iter().map(member).collect()
    }

    /// Returns the application's data of the members that have any.
    pub(crate) fn data(&self) -> BTreeMap<NodeId, Bytes> {
        let with_data = self.list.iter().filter(|member| !member.data.is_empty());
        with_data.map(|member| (member.node, member.data.clone())).collect()
    }

    /// Applies a committed change. Returns `false`, and changes nothing, if it is invalid.
    pub(crate) fn apply(&mut self, index: Index, change: &Change) -> bool {
        if self.try_apply(index, change).is_none() {
            return false;
        }
        self.changed_at = index;
        true
    }

    fn try_apply(&mut self, index: Index, change: &Change) -> Option<()> {
        // `LeaveJoint` is the only valid change in a joint configuration, and invalid outside it.
        if self.joint != matches!(change, Change::LeaveJoint) {
            return None;
        }
        match change {
            Change::AddLearner { raft_id, node, incarnation, address, target } => {
                let is_invalid = self.by_node(*node).is_some() || *raft_id != self.next;
                if is_invalid || self.list.len() >= MEMBERS_MAX {
                    return None;
                }
                self.next += 1;
                self.list.push(MemberEntry {
                    raft_id: *raft_id,
                    node: *node,
                    incarnation: *incarnation,
                    address: address.clone(),
                    votes: false,
                    votes_outgoing: false,
                    target: *target,
                    data: Bytes::new(),
                });
            }
            Change::SetTarget { raft_id, target } => self.learner(*raft_id)?.target = *target,
            Change::Promote { raft_id } => {
                let member = self.learner(*raft_id)?;
                member.votes = true;
                member.target = TargetRole::Learner;
            }
            Change::Remove { raft_id } => {
                if self.by_raft_id(*raft_id)?.votes && self.voters().count() == 1 {
                    return None;
                }
                self.remove(index, |member| member.raft_id == *raft_id);
            }
            Change::EnterJoint { new, old } => {
                if !self.by_raft_id(*old)?.votes {
                    return None;
                }
                self.learner(*new)?;
                self.joint = true;
                for member in &mut self.list {
                    member.votes_outgoing = member.votes;
                    if member.raft_id == *new {
                        member.votes = true;
                        member.target = TargetRole::Learner;
                    } else if member.raft_id == *old {
                        member.votes = false;
                    }
                }
            }
            Change::SetData { raft_id, data } => {
                let member = self.list.iter_mut().find(|member| member.raft_id == *raft_id)?;
                member.data = data.clone();
            }
            Change::LeaveJoint => {
                self.joint = false;
                self.remove(index, |member| member.votes_outgoing && !member.votes);
                self.list.iter_mut().for_each(|member| member.votes_outgoing = false);
            }
        }
        Some(())
    }

    fn learner(&mut self, raft_id: RaftId) -> Option<&mut MemberEntry> {
        self.list.iter_mut().find(|member| member.raft_id == raft_id && !member.votes)
    }

    fn remove(&mut self, at: Index, leaves: impl Fn(&MemberEntry) -> bool) {
        let removed = self.list.extract_if(.., |member| leaves(member));
        self.removed.extend(removed.map(|member| Removed {
            raft_id: member.raft_id,
            node: member.node,
            at,
        }));
        let excess = self.removed.len().saturating_sub(REMOVED_KEPT);
        self.removed.drain(..excess);
        // A learner that was to replace a removed member is simply promoted.
        let known: Vec<RaftId> = self.list.iter().map(|member| member.raft_id).collect();
        for member in &mut self.list {
            if matches!(member.target, TargetRole::Replace(old) if !known.contains(&old)) {
                member.target = TargetRole::Voter;
            }
        }
    }

    pub(super) fn write(&self, writer: &mut Writer) {
        writer.bool(self.joint).u64(self.next).u64(self.changed_at).count(self.list.len());
        for member in &self.list {
            writer.u64(member.raft_id).node(member.node).raw(&member.incarnation);
            writer
                .short_bytes(member.address.as_bytes())
                .bool(member.votes)
                .bool(member.votes_outgoing);
            member.target.write(writer);
        }
        writer.count(self.removed.len());
        for removed in &self.removed {
            writer.u64(removed.raft_id).node(removed.node).u64(removed.at);
        }
        // A list without data keeps the encoding that release a58d63e reads.
        if self.list.iter().any(|member| !member.data.is_empty()) {
            for member in &self.list {
                writer.short_bytes(&member.data);
            }
        }
    }

    /// Reads a list that ends the input.
    pub(super) fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let (joint, next) = (reader.bool()?, reader.u64_up_to(NUMBER_MAX)?);
        let changed_at = reader.u64_up_to(NUMBER_MAX)?;
        let mut list: Vec<MemberEntry> = Vec::new();
        for _ in 0..reader.count(MEMBERS_MAX, 37)? {
            let member = MemberEntry {
                raft_id: reader.u64_up_to(NUMBER_MAX)?,
                node: reader.node()?,
                incarnation: reader.array()?,
                address: reader.text(ADDRESS_BYTES_MAX)?,
                votes: reader.bool()?,
                votes_outgoing: reader.bool()?,
                target: TargetRole::read(reader)?,
                data: Bytes::new(),
            };
            let previous = list.last().map_or(0, |previous| previous.raft_id);
            if member.raft_id <= previous || member.raft_id >= next {
                return Err(Malformed("members are out of order"));
            }
            if list.iter().any(|other| other.node == member.node) || member.votes_outgoing && !joint
            {
                return Err(Malformed("inconsistent member list"));
            }
            list.push(member);
        }
        let has_voters = list.iter().any(|member| member.votes);
        let has_outgoing_voters = list.iter().any(|member| member.votes_outgoing);
        if !has_voters || joint && !has_outgoing_voters {
            return Err(Malformed("there are no voters"));
        }
        let mut removed = Vec::new();
        for _ in 0..reader.count(REMOVED_KEPT, 24)? {
            let (raft_id, node) = (reader.u64_up_to(NUMBER_MAX)?, reader.node()?);
            removed.push(Removed { raft_id, node, at: reader.u64_up_to(NUMBER_MAX)? });
        }
        if !reader.is_at_end() {
            for member in &mut list {
                member.data = read_data(reader)?;
            }
            if list.iter().all(|member| member.data.is_empty()) {
                return Err(Malformed("the data of all members is empty"));
            }
        }
        Ok(Self { list, joint, next, changed_at, removed })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::fixture::{add_learner, members_after, node};

    #[test]
    fn invalid_changes_have_no_effect() {
        let invalid = [
            add_learner(1, TargetRole::Voter),
            add_learner(3, TargetRole::Voter),
            Change::Promote { raft_id: 1 },
            Change::Remove { raft_id: 1 },
            Change::LeaveJoint,
        ];
        for change in invalid {
            let mut members = members_after(1, []);
            assert!(!members.apply(1, &change), "{change:?}");
            assert_eq!(members, members_after(1, []));
        }
    }

    #[test]
    fn replaced_voter_votes_until_the_joint_configuration_is_left() {
        let add = add_learner(3, TargetRole::Replace(2));
        let mut members = members_after(2, [add, Change::EnterJoint { new: 3, old: 2 }]);
        assert!(members.voter_nodes().eq([1, 2, 3].map(node)));
        assert!(members.apply(3, &Change::LeaveJoint));
        assert!(members.voter_nodes().eq([1, 3].map(node)));
        assert_eq!(members.removed_at(3), [Removed { raft_id: 2, node: node(2), at: 3 }]);
    }
}
