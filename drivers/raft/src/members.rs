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
    pub(crate) raft: u64,
    pub(crate) node: NodeId,
    pub(crate) incarnation: Incarnation,
    pub(crate) address: String,
    /// Whether the member votes in the current (incoming) configuration.
    pub(crate) votes: bool,
    /// Whether the member votes in the outgoing half of a joint configuration.
    pub(crate) voted: bool,
    pub(crate) intent: Intent,
}

/// The role that a learner takes once it has caught up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Intent {
    Stay,
    Vote,
    /// Replaces the voter with this raft id.
    Replace(u64),
}

/// A former member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Removed {
    pub(crate) raft: u64,
    pub(crate) node: NodeId,
    pub(crate) at: Index,
}

/// One step of a membership change, as stored in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    AddLearner {
        raft: u64,
        node: NodeId,
        incarnation: Incarnation,
        address: String,
        intent: Intent,
    },
    Intend {
        raft: u64,
        intent: Intent,
    },
    Promote {
        raft: u64,
    },
    Remove {
        raft: u64,
    },
    /// Enters the joint configuration.
    Swap {
        new: u64,
        old: u64,
    },
    /// Leaves the joint configuration.
    Leave,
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
        let member = |(raft, (node, incarnation)): (u64, &(NodeId, Incarnation))| MemberEntry {
            raft,
            node: *node,
            incarnation: *incarnation,
            address: String::new(),
            votes: true,
            voted: false,
            intent: Intent::Stay,
        };
        let list: Vec<_> = (1..).zip(founders).map(member).collect();
        let next = list.len() as u64 + 1;
        Self { list, joint: false, next, changed_at: 0, removed: Vec::new() }
    }

    pub(crate) fn list(&self) -> &[MemberEntry] {
        &self.list
    }

    pub(crate) const fn joint(&self) -> bool {
        self.joint
    }

    pub(crate) const fn changed_at(&self) -> Index {
        self.changed_at
    }

    /// Returns the raft id of the next new member. All ids assigned so far are smaller.
    pub(crate) const fn next(&self) -> u64 {
        self.next
    }

    pub(crate) fn by_raft(&self, raft: u64) -> Option<&MemberEntry> {
        self.list.iter().find(|member| member.raft == raft)
    }

    pub(crate) fn by_node(&self, node: NodeId) -> Option<&MemberEntry> {
        self.list.iter().find(|member| member.node == node)
    }

    /// Returns the removed member that had this raft id.
    pub(crate) fn removed(&self, raft: u64) -> Option<Removed> {
        let known = self.removed.iter().rev().find(|removed| removed.raft == raft);
        known.copied()
    }

    /// Returns the members removed at this index.
    pub(crate) fn removed_at(&self, at: Index) -> Vec<Removed> {
        self.removed.iter().filter(|removed| removed.at == at).copied().collect()
    }

    /// Returns whether this member is the only voter.
    pub(crate) fn decides_alone(&self, raft: u64) -> bool {
        !self.joint && self.voters().all(|member| member.raft == raft) && self.voters().count() == 1
    }

    /// Returns the voters, including outgoing ones.
    pub(crate) fn voters(&self) -> impl Iterator<Item = &MemberEntry> {
        self.list.iter().filter(|member| self.is_voter(member))
    }

    pub(crate) fn is_voter(&self, member: &MemberEntry) -> bool {
        member.votes || self.joint && member.voted
    }

    /// Returns the learner that awaits promotion, if any.
    pub(crate) fn pending_learner(&self) -> Option<&MemberEntry> {
        self.list.iter().find(|member| !self.is_voter(member) && member.intent != Intent::Stay)
    }

    /// Converts the members to the public type.
    pub(crate) fn public(&self) -> Vec<Member> {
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
        if self.joint != matches!(change, Change::Leave) {
            return None;
        }
        match change {
            Change::AddLearner { raft, node, incarnation, address, intent } => {
                let taken = self.by_node(*node).is_some() || *raft != self.next;
                if taken || self.list.len() >= MEMBERS_MAX {
                    return None;
                }
                self.next += 1;
                self.list.push(MemberEntry {
                    raft: *raft,
                    node: *node,
                    incarnation: *incarnation,
                    address: address.clone(),
                    votes: false,
                    voted: false,
                    intent: *intent,
                });
            }
            Change::Intend { raft, intent } => self.learner(*raft)?.intent = *intent,
            Change::Promote { raft } => {
                let member = self.learner(*raft)?;
                member.votes = true;
                member.intent = Intent::Stay;
            }
            Change::Remove { raft } => {
                let voters = self.voters().count();
                if voters == usize::from(self.by_raft(*raft)?.votes) {
                    return None;
                }
                self.remove(index, |member| member.raft == *raft);
            }
            Change::Swap { new, old } => {
                if !self.by_raft(*old)?.votes {
                    return None;
                }
                self.learner(*new)?;
                self.joint = true;
                for member in &mut self.list {
                    member.voted = member.votes;
                    if member.raft == *new {
                        member.votes = true;
                        member.intent = Intent::Stay;
                    } else if member.raft == *old {
                        member.votes = false;
                    }
                }
            }
            Change::Leave => {
                self.joint = false;
                self.remove(index, |member| member.voted && !member.votes);
                self.list.iter_mut().for_each(|member| member.voted = false);
            }
        }
        Some(())
    }

    fn learner(&mut self, raft: u64) -> Option<&mut MemberEntry> {
        self.list.iter_mut().find(|member| member.raft == raft && !member.votes)
    }

    fn remove(&mut self, at: Index, leaves: impl Fn(&MemberEntry) -> bool) {
        let gone = self.list.extract_if(.., |member| leaves(member));
        self.removed.extend(gone.map(|member| Removed {
            raft: member.raft,
            node: member.node,
            at,
        }));
        let over = self.removed.len().saturating_sub(REMOVED_KEPT);
        self.removed.drain(..over);
        // A learner that was to replace a removed member is simply promoted.
        let known: Vec<u64> = self.list.iter().map(|member| member.raft).collect();
        for member in &mut self.list {
            if matches!(member.intent, Intent::Replace(old) if !known.contains(&old)) {
                member.intent = Intent::Vote;
            }
        }
    }

    fn write(&self, writer: &mut Writer) {
        writer.bool(self.joint).u64(self.next).u64(self.changed_at).count(self.list.len());
        for member in &self.list {
            writer.u64(member.raft).node(member.node).raw(&member.incarnation);
            writer.short_bytes(member.address.as_bytes()).bool(member.votes).bool(member.voted);
            member.intent.write(writer);
        }
        writer.count(self.removed.len());
        for removed in &self.removed {
            writer.u64(removed.raft).node(removed.node).u64(removed.at);
        }
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let (joint, next) = (reader.bool()?, reader.u64_up_to(NUMBER_MAX)?);
        let changed_at = reader.u64_up_to(NUMBER_MAX)?;
        let mut list: Vec<MemberEntry> = Vec::new();
        for _ in 0..reader.count(MEMBERS_MAX, 37)? {
            let member = MemberEntry {
                raft: reader.u64_up_to(NUMBER_MAX)?,
                node: reader.node()?,
                incarnation: reader.array()?,
                address: reader.text(ADDRESS_BYTES_MAX)?,
                votes: reader.bool()?,
                voted: reader.bool()?,
                intent: Intent::read(reader)?,
            };
            let before = list.last().map_or(0, |before| before.raft);
            if member.raft <= before || member.raft >= next {
                return Err(Malformed("members are out of order"));
            }
            if list.iter().any(|other| other.node == member.node) || member.voted && !joint {
                return Err(Malformed("inconsistent member list"));
            }
            list.push(member);
        }
        let voters = |before: bool| {
            list.iter().any(|member| if before { member.voted } else { member.votes })
        };
        if !voters(false) || joint && !voters(true) {
            return Err(Malformed("there are no voters"));
        }
        let mut removed = Vec::new();
        for _ in 0..reader.count(REMOVED_KEPT, 24)? {
            let (raft, node) = (reader.u64_up_to(NUMBER_MAX)?, reader.node()?);
            removed.push(Removed { raft, node, at: reader.u64_up_to(NUMBER_MAX)? });
        }
        Ok(Self { list, joint, next, changed_at, removed })
    }
}

impl Intent {
    fn write(self, writer: &mut Writer) {
        match self {
            Self::Stay => writer.u64(0),
            Self::Vote => writer.u64(u64::MAX),
            Self::Replace(old) => writer.u64(old),
        };
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        match reader.u64()? {
            0 => Ok(Self::Stay),
            u64::MAX => Ok(Self::Vote),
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
            Change::AddLearner { raft, node, incarnation, address, intent } => {
                writer.u8(1).u64(*raft).node(*node).raw(incarnation);
                writer.short_bytes(address.as_bytes());
                intent.write(&mut writer);
            }
            Change::Intend { raft, intent } => {
                writer.u8(2).u64(*raft);
                intent.write(&mut writer);
            }
            Change::Promote { raft } => {
                writer.u8(3).u64(*raft);
            }
            Change::Remove { raft } => {
                writer.u8(4).u64(*raft);
            }
            Change::Swap { new, old } => {
                writer.u8(5).u64(*new).u64(*old);
            }
            Change::Leave => {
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
        let mut raft = || reader.u64_up_to(NUMBER_MAX);
        let change = match kind {
            1 => Change::AddLearner {
                raft: raft()?,
                node: reader.node()?,
                incarnation: reader.array()?,
                address: reader.text(ADDRESS_BYTES_MAX)?,
                intent: Intent::read(&mut reader)?,
            },
            2 => Change::Intend { raft: raft()?, intent: Intent::read(&mut reader)? },
            3 => Change::Promote { raft: raft()? },
            4 => Change::Remove { raft: raft()? },
            5 => Change::Swap { new: raft()?, old: raft()? },
            6 => Change::Leave,
            _ => return Err(Malformed("unknown membership change kind")),
        };
        reader.finish()?;
        Ok(Self { after, change })
    }
}
