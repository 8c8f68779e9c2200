//! Members, their raft ids, and membership changes. This state is replicated, and in every mark.
//!
//! A raft id belongs to one data directory and is never reused. Node ids are reused, after a disk
//! loss or a removal, and a leader must not mistake the old member's progress for the new one's.
//!
//! ```text
//!   add:      learner (intends to vote) --caught up--> voter
//!   replace:  learner (to replace 2) --caught up--> joint {1 2 3} and {1 3 4} --> {1 3 4}
//!   remove:   voter or learner --> gone, and remembered for a while
//! ```

use bytes::Bytes;
use quorate_driver_api::codec::{Malformed, Reader, Writer};
use quorate_replicator::{Member, MemberRole, NodeId};
use quorate_storage::Index;

/// The random id of a data directory.
pub(crate) type Incarnation = [u8; 16];

/// Maximum length of a member's address. Host names have at most 253 bytes.
pub(crate) const ADDRESS_BYTES_MAX: usize = 512;

/// Maximum number of members. More would only slow down every commit.
pub(crate) const MEMBERS_MAX: usize = 64;

/// Number of removed members that are remembered, in order to notify them.
const REMOVED_KEPT: usize = 32;

/// Upper bound of raft ids, terms and indexes, so that no sum of two overflows.
pub(crate) const NUMBER_MAX: u64 = 1 << 60;

/// The members at one index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Members {
    /// Sorted by raft id.
    list: Vec<MemberEntry>,
    /// Whether commits also need a majority of the outgoing configuration.
    joint: bool,
    /// The raft id of the next new member.
    next: u64,
    /// The index of the last change; 0 at the founding.
    changed_at: Index,
    /// The most recently removed members, oldest first.
    removed: Vec<Removed>,
}

/// One member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MemberEntry {
    pub(crate) raft_id: u64,
    pub(crate) node: NodeId,
    pub(crate) incarnation: Incarnation,
    pub(crate) address: String,
    /// Whether the member votes in the current (incoming) configuration.
    pub(crate) votes: bool,
    /// Whether the member votes in the outgoing half of a joint configuration.
    pub(crate) votes_outgoing: bool,
    pub(crate) target: TargetRole,
}

/// The role that a learner takes once it has caught up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TargetRole {
    Learner,
    Voter,
    /// Replaces the voter with this raft id.
    Replace(u64),
}

/// A former member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Removed {
    pub(crate) raft_id: u64,
    pub(crate) node: NodeId,
    pub(crate) at: Index,
}

/// One step of a membership change, as stored in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    AddLearner {
        raft_id: u64,
        node: NodeId,
        incarnation: Incarnation,
        address: String,
        target: TargetRole,
    },
    SetTarget {
        raft_id: u64,
        target: TargetRole,
    },
    Promote {
        raft_id: u64,
    },
    Remove {
        raft_id: u64,
    },
    /// Enters the joint configuration.
    EnterJoint {
        new: u64,
        old: u64,
    },
    /// Leaves the joint configuration.
    LeaveJoint,
}

/// A change, with the index of the previous one. The proposer had applied that one, which proves it
/// committed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ChangeEntry {
    pub(crate) after: Index,
    pub(crate) change: Change,
}

impl Members {
    /// Returns the founding members, with raft ids from 1 in node id order.
    pub(crate) fn founding(founders: &[(NodeId, Incarnation)]) -> Self {
        let member = |(raft_id, (node, incarnation)): (u64, &(NodeId, Incarnation))| MemberEntry {
            raft_id,
            node: *node,
            incarnation: *incarnation,
            address: String::new(),
            votes: true,
            votes_outgoing: false,
            target: TargetRole::Learner,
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
    pub(crate) const fn next_raft_id(&self) -> u64 {
        self.next
    }

    pub(crate) fn by_raft_id(&self, raft_id: u64) -> Option<&MemberEntry> {
        self.list.iter().find(|member| member.raft_id == raft_id)
    }

    pub(crate) fn by_node(&self, node: NodeId) -> Option<&MemberEntry> {
        self.list.iter().find(|member| member.node == node)
    }

    /// Returns the removed member that had this raft id.
    pub(crate) fn removed(&self, raft_id: u64) -> Option<Removed> {
        let known = self.removed.iter().rev().find(|removed| removed.raft_id == raft_id);
        known.copied()
    }

    /// Returns the members removed at this index.
    pub(crate) fn removed_at(&self, at: Index) -> Vec<Removed> {
        self.removed.iter().filter(|removed| removed.at == at).copied().collect()
    }

    /// Returns whether this member is the only voter.
    pub(crate) fn is_sole_voter(&self, raft_id: u64) -> bool {
        !self.joint
            && self.voters().all(|member| member.raft_id == raft_id)
            && self.voters().count() == 1
    }

    /// Returns the voters, including outgoing ones.
    pub(crate) fn voters(&self) -> impl Iterator<Item = &MemberEntry> {
        self.list.iter().filter(|member| self.is_voter(member))
    }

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

    /// Applies a committed change. Every node ignores an invalid change, and returns `false`.
    pub(crate) fn apply(&mut self, index: Index, entry: &ChangeEntry) -> bool {
        if self.try_apply(index, &entry.change).is_none() {
            return false;
        }
        self.changed_at = index;
        true
    }

    fn try_apply(&mut self, index: Index, change: &Change) -> Option<()> {
        if self.joint != matches!(change, Change::LeaveJoint) {
            return None;
        }
        match change {
            Change::AddLearner { raft_id, node, incarnation, address, target } => {
                let taken = self.by_node(*node).is_some() || *raft_id != self.next;
                if taken || self.list.len() >= MEMBERS_MAX {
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
                });
            }
            Change::SetTarget { raft_id, target } => self.learner(*raft_id)?.target = *target,
            Change::Promote { raft_id } => {
                let member = self.learner(*raft_id)?;
                member.votes = true;
                member.target = TargetRole::Learner;
            }
            Change::Remove { raft_id } => {
                let voters = self.voters().count();
                if voters == usize::from(self.by_raft_id(*raft_id)?.votes) {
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
            Change::LeaveJoint => {
                self.joint = false;
                self.remove(index, |member| member.votes_outgoing && !member.votes);
                self.list.iter_mut().for_each(|member| member.votes_outgoing = false);
            }
        }
        Some(())
    }

    fn learner(&mut self, raft_id: u64) -> Option<&mut MemberEntry> {
        self.list.iter_mut().find(|member| member.raft_id == raft_id && !member.votes)
    }

    fn remove(&mut self, at: Index, leaves: impl Fn(&MemberEntry) -> bool) {
        let gone = self.list.extract_if(.., |member| leaves(member));
        self.removed.extend(gone.map(|member| Removed {
            raft_id: member.raft_id,
            node: member.node,
            at,
        }));
        let over = self.removed.len().saturating_sub(REMOVED_KEPT);
        self.removed.drain(..over);
        // A learner that was to replace a removed member is simply promoted.
        let known: Vec<u64> = self.list.iter().map(|member| member.raft_id).collect();
        for member in &mut self.list {
            if matches!(member.target, TargetRole::Replace(old) if !known.contains(&old)) {
                member.target = TargetRole::Voter;
            }
        }
    }

    fn write(&self, writer: &mut Writer) {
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
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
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
            };
            let before = list.last().map_or(0, |before| before.raft_id);
            if member.raft_id <= before || member.raft_id >= next {
                return Err(Malformed("members are out of order"));
            }
            if list.iter().any(|other| other.node == member.node) || member.votes_outgoing && !joint
            {
                return Err(Malformed("inconsistent member list"));
            }
            list.push(member);
        }
        let voters = |before: bool| {
            list.iter().any(|member| if before { member.votes_outgoing } else { member.votes })
        };
        if !voters(false) || joint && !voters(true) {
            return Err(Malformed("there are no voters"));
        }
        let mut removed = Vec::new();
        for _ in 0..reader.count(REMOVED_KEPT, 24)? {
            let (raft_id, node) = (reader.u64_up_to(NUMBER_MAX)?, reader.node()?);
            removed.push(Removed { raft_id, node, at: reader.u64_up_to(NUMBER_MAX)? });
        }
        Ok(Self { list, joint, next, changed_at, removed })
    }
}

impl TargetRole {
    fn write(self, writer: &mut Writer) {
        match self {
            Self::Learner => writer.u64(0),
            Self::Voter => writer.u64(u64::MAX),
            Self::Replace(old) => writer.u64(old),
        };
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        match reader.u64()? {
            0 => Ok(Self::Learner),
            u64::MAX => Ok(Self::Voter),
            old if old < NUMBER_MAX => Ok(Self::Replace(old)),
            _ => Err(Malformed("a raft id is too large")),
        }
    }
}

const MARK_VERSION: u8 = 1;

/// The driver's part of a checkpoint: the term and the members at its last entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Mark {
    pub(crate) term: u64,
    pub(crate) members: Members,
}

impl Mark {
    pub(crate) fn encode(&self) -> Bytes {
        let mut writer = Writer::default();
        writer.u8(MARK_VERSION).u64(self.term);
        self.members.write(&mut writer);
        writer.finish()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes);
        if reader.u8()? != MARK_VERSION {
            return Err(Malformed("mark has an unsupported version or driver"));
        }
        let (term, members) = (reader.u64_up_to(NUMBER_MAX)?, Members::read(&mut reader)?);
        reader.finish()?;
        Ok(Self { term, members })
    }
}

const CHANGE_VERSION: u8 = 1;

impl ChangeEntry {
    pub(crate) fn encode(&self) -> Bytes {
        let mut writer = Writer::default();
        writer.u8(CHANGE_VERSION).u64(self.after);
        match &self.change {
            Change::AddLearner { raft_id, node, incarnation, address, target } => {
                writer.u8(1).u64(*raft_id).node(*node).raw(incarnation);
                writer.short_bytes(address.as_bytes());
                target.write(&mut writer);
            }
            Change::SetTarget { raft_id, target } => {
                writer.u8(2).u64(*raft_id);
                target.write(&mut writer);
            }
            Change::Promote { raft_id } => {
                writer.u8(3).u64(*raft_id);
            }
            Change::Remove { raft_id } => {
                writer.u8(4).u64(*raft_id);
            }
            Change::EnterJoint { new, old } => {
                writer.u8(5).u64(*new).u64(*old);
            }
            Change::LeaveJoint => {
                writer.u8(6);
            }
        }
        writer.finish()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes);
        if reader.u8()? != CHANGE_VERSION {
            return Err(Malformed("membership change has an unsupported version"));
        }
        let after = reader.u64_up_to(NUMBER_MAX)?;
        let kind = reader.u8()?;
        let mut raft_id = || reader.u64_up_to(NUMBER_MAX);
        let change = match kind {
            1 => Change::AddLearner {
                raft_id: raft_id()?,
                node: reader.node()?,
                incarnation: reader.array()?,
                address: reader.text(ADDRESS_BYTES_MAX)?,
                target: TargetRole::read(&mut reader)?,
            },
            2 => Change::SetTarget { raft_id: raft_id()?, target: TargetRole::read(&mut reader)? },
            3 => Change::Promote { raft_id: raft_id()? },
            4 => Change::Remove { raft_id: raft_id()? },
            5 => Change::EnterJoint { new: raft_id()?, old: raft_id()? },
            6 => Change::LeaveJoint,
            _ => return Err(Malformed("unknown membership change kind")),
        };
        reader.finish()?;
        Ok(Self { after, change })
    }
}
