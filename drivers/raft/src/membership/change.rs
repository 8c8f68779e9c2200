//! The steps of a membership change, as stored in the log.

use bytes::Bytes;
use quorate_driver_api::Index;
use quorate_driver_api::codec::{Malformed, Reader, Writer};
use quorate_replicator::NodeId;
use quorate_replicator::limits::MEMBER_DATA_BYTES_MAX;

use super::ids::{Incarnation, NUMBER_MAX, RaftId};

/// Maximum length of a member's address. Host names have at most 253 bytes.
pub(super) const ADDRESS_BYTES_MAX: usize = 512;

const VERSION: u8 = 1;

/// One step of a membership change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// Adds a node. Every new member starts as a learner.
    AddLearner {
        raft_id: RaftId,
        node: NodeId,
        incarnation: Incarnation,
        address: String,
        target: TargetRole,
    },
    /// Sets the role that a learner takes once it has caught up.
    SetTarget { raft_id: RaftId, target: TargetRole },
    /// Makes a learner a voter.
    Promote { raft_id: RaftId },
    /// Removes a voter or a learner.
    Remove { raft_id: RaftId },
    /// Enters the joint configuration in which the learner `new` replaces the voter `old`.
    EnterJoint { new: RaftId, old: RaftId },
    /// Leaves the joint configuration, and removes the replaced voter.
    LeaveJoint,
    /// Replaces the application's data of a member.
    SetData { raft_id: RaftId, data: Bytes },
}

/// The role that a learner takes once it has caught up.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TargetRole {
    Learner,
    Voter,
    /// Replaces the voter with this raft id.
    Replace(RaftId),
}

/// An operation on the core's configuration.
#[derive(Clone, Copy, Debug)]
pub(crate) enum ConfigOp {
    AddLearner(RaftId),
    AddVoter(RaftId),
    Remove(RaftId),
}

/// The body of a membership entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ChangeEntry {
    /// The index of the previous change. The leader had applied it, so it is committed.
    pub(crate) previous: Index,
    pub(crate) change: Change,
}

impl Change {
    /// Returns the effect on the core's configuration, or `None` if there is none.
    ///
    /// Several operations enter a joint configuration, and an empty list leaves it.
    pub(crate) fn config_ops(&self) -> Option<Vec<ConfigOp>> {
        Some(match *self {
            Self::AddLearner { raft_id, .. } => vec![ConfigOp::AddLearner(raft_id)],
            Self::SetTarget { .. } | Self::SetData { .. } => return None,
            Self::Promote { raft_id } => vec![ConfigOp::AddVoter(raft_id)],
            Self::Remove { raft_id } => vec![ConfigOp::Remove(raft_id)],
            Self::EnterJoint { new, old } => vec![ConfigOp::AddVoter(new), ConfigOp::Remove(old)],
            Self::LeaveJoint => Vec::new(),
        })
    }
}

impl TargetRole {
    pub(super) fn write(self, writer: &mut Writer) {
        match self {
            Self::Learner => writer.u64(0),
            Self::Voter => writer.u64(u64::MAX),
            Self::Replace(old) => writer.u64(old),
        };
    }

    pub(super) fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        match reader.u64()? {
            0 => Ok(Self::Learner),
            u64::MAX => Ok(Self::Voter),
            old if old < NUMBER_MAX => Ok(Self::Replace(old)),
            _ => Err(Malformed("a raft id is too large")),
        }
    }
}

pub(super) fn read_data(reader: &mut Reader<'_>) -> Result<Bytes, Malformed> {
    reader.short_bytes(MEMBER_DATA_BYTES_MAX).map(Bytes::copy_from_slice)
}

impl ChangeEntry {
    pub(crate) fn encode(&self) -> Bytes {
        let mut writer = Writer::default();
        writer.u8(VERSION).u64(self.previous);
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
            Change::SetData { raft_id, data } => {
                writer.u8(7).u64(*raft_id).short_bytes(data);
            }
        }
        writer.finish()
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes);
        if reader.u8()? != VERSION {
            return Err(Malformed("membership change has an unsupported version"));
        }
        let previous = reader.u64_up_to(NUMBER_MAX)?;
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
            7 => Change::SetData { raft_id: raft_id()?, data: read_data(&mut reader)? },
            _ => return Err(Malformed("unknown membership change kind")),
        };
        reader.finish()?;
        Ok(Self { previous, change })
    }
}
