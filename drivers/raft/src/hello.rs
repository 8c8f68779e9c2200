//! The hello: the only message that a node can send or receive without a raft id.
//!
//! Nodes use hellos to found a group, to identify a joining node, and to report a removal.

use quorate_driver_api::Index;
use quorate_driver_api::codec::{Malformed, Reader, Writer};
use quorate_replicator::NodeId;

use crate::membership::{Founder, Incarnation, MEMBERS_MAX, NUMBER_MAX, RaftId};
use crate::state_record::{read_founders, write_founders};

/// The sender's identity, as far as it is durable, and its view of the receiver.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Hello {
    /// The id of the sender's data directory.
    pub(crate) incarnation: Incarnation,
    /// The founders in the sender's configuration.
    pub(crate) configured_founders: Vec<NodeId>,
    /// The founder list that the sender has stored, or an empty one.
    pub(crate) stored_founders: Vec<Founder>,
    /// Whether the sender has become a member, so that its founder list is final.
    pub(crate) is_member: bool,
    /// The sender's raft id, or 0 if it has none.
    pub(crate) raft_id: RaftId,
    /// Whether the sender requests a reply.
    pub(crate) wants_reply: bool,
    pub(crate) receiver_view: ReceiverView,
}

/// The sender's view of the receiver's membership.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReceiverView {
    /// The sender is not a member itself.
    Unknown,
    /// The receiver is a member, with this directory.
    Member(Incarnation),
    /// The receiver is not a member.
    NotMember,
    /// The receiver was removed at this index.
    Removed(Index),
}

impl Hello {
    /// Returns the index of the receiver's removal, if the sender is a member and reports one.
    pub(crate) const fn receiver_removed_at(&self) -> Option<Index> {
        match self.receiver_view {
            ReceiverView::Removed(index) if self.is_member => Some(index),
            _ => None,
        }
    }

    pub(crate) fn write(&self, writer: &mut Writer) {
        writer.raw(&self.incarnation).count(self.configured_founders.len());
        for node in &self.configured_founders {
            writer.node(*node);
        }
        write_founders(writer, &self.stored_founders);
        writer.bool(self.is_member).u64(self.raft_id).bool(self.wants_reply);
        match self.receiver_view {
            ReceiverView::Unknown => writer.u8(0),
            ReceiverView::Member(incarnation) => writer.u8(1).raw(&incarnation),
            ReceiverView::NotMember => writer.u8(2),
            ReceiverView::Removed(at) => writer.u8(3).u64(at),
        };
    }

    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let incarnation = reader.array()?;
        let mut configured_founders: Vec<NodeId> = Vec::new();
        for _ in 0..reader.count(MEMBERS_MAX, 8)? {
            configured_founders.push(reader.node()?);
        }
        if !configured_founders.is_sorted_by(|a, b| a < b) {
            return Err(Malformed("founding members are out of order"));
        }
        Ok(Self {
            incarnation,
            configured_founders,
            stored_founders: read_founders(reader)?,
            is_member: reader.bool()?,
            raft_id: reader.u64_up_to(NUMBER_MAX)?,
            wants_reply: reader.bool()?,
            receiver_view: match reader.u8()? {
                0 => ReceiverView::Unknown,
                1 => ReceiverView::Member(reader.array()?),
                2 => ReceiverView::NotMember,
                3 => ReceiverView::Removed(reader.u64_up_to(NUMBER_MAX)?),
                _ => return Err(Malformed("unknown receiver view")),
            },
        })
    }
}
