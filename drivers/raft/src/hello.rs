//! Message heads, and the hellos that nodes exchange with non-members.

use bytes::Bytes;
use quorate_driver_api::codec::{Malformed, Reader, Writer};
use quorate_replicator::NodeId;
use quorate_storage::Index;

use crate::membership::{Incarnation, MEMBERS_MAX, NUMBER_MAX};
use crate::state_record::{read_founding, write_founding};

/// The sender's durable identity.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Hello {
    /// The id of the sender's data directory.
    pub(crate) incarnation: Incarnation,
    /// The founders in the sender's configuration.
    pub(crate) founders: Vec<NodeId>,
    /// The founders and their directories as the sender stored them; empty until then.
    pub(crate) stored: Vec<(NodeId, Incarnation)>,
    /// Whether all founders are known to have stored the same.
    pub(crate) active: bool,
    /// The sender's raft id, or 0 if it has none.
    pub(crate) raft_id: u64,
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
    pub(crate) fn write(&self, writer: &mut Writer) {
        writer.raw(&self.incarnation).count(self.founders.len());
        for node in &self.founders {
            writer.node(*node);
        }
        write_founding(writer, &self.stored);
        writer.bool(self.active).u64(self.raft_id).bool(self.wants_reply);
        match self.receiver_view {
            ReceiverView::Unknown => writer.u8(0),
            ReceiverView::Member(incarnation) => writer.u8(1).raw(&incarnation),
            ReceiverView::NotMember => writer.u8(2),
            ReceiverView::Removed(at) => writer.u8(3).u64(at),
        };
    }

    pub(crate) fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let incarnation = reader.array()?;
        let mut founders: Vec<NodeId> = Vec::new();
        for _ in 0..reader.count(MEMBERS_MAX, 8)? {
            founders.push(reader.node()?);
        }
        if !founders.is_sorted_by(|a, b| a < b) {
            return Err(Malformed("founding members are out of order"));
        }
        Ok(Self {
            incarnation,
            founders,
            stored: read_founding(reader)?,
            active: reader.bool()?,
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

/// The first byte of every message and snapshot header.
const VERSION: u8 = 0x71;

const HELLO: u8 = 1;
const RAFT: u8 = 2;
const SNAPSHOT: u8 = 3;
const SLEEP: u8 = 4;

/// The raft ids and directories of a message's sender and receiver.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Envelope {
    pub(crate) from_id: u64,
    pub(crate) from: Incarnation,
    pub(crate) to_id: u64,
    pub(crate) to: Incarnation,
}

/// The decoded start of a message head.
#[derive(Debug)]
pub(crate) enum Head<'a> {
    Hello(Hello),
    /// This many core messages follow.
    Raft(Envelope, usize, Reader<'a>),
    /// The leader of this term is idle, and its log ends at this index.
    Sleep(Envelope, u64, Index),
    /// A snapshot header follows.
    Snapshot(Envelope, Reader<'a>),
}

/// Maximum number of core messages packed into one message.
pub(crate) const MESSAGES_MAX: usize = 1024;

impl Envelope {
    fn write(&self, writer: &mut Writer) {
        writer.u64(self.from_id).raw(&self.from);
        writer.u64(self.to_id).raw(&self.to);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let (from_id, from) = (reader.u64_up_to(NUMBER_MAX)?, reader.array()?);
        let (to_id, to) = (reader.u64_up_to(NUMBER_MAX)?, reader.array()?);
        if from_id == 0 || to_id == 0 || from_id == to_id {
            return Err(Malformed("invalid sender or receiver id"));
        }
        Ok(Self { from_id, from, to_id, to })
    }

    /// Starts a head. The caller appends `count` core messages.
    pub(crate) fn begin(&self, count: usize) -> Writer {
        let mut writer = Writer::default();
        writer.u8(VERSION).u8(RAFT);
        self.write(&mut writer);
        writer.count(count);
        writer
    }

    /// Encodes the message that puts a follower to sleep.
    pub(crate) fn sleep(&self, term: u64, last: Index) -> Bytes {
        let mut writer = Writer::default();
        writer.u8(VERSION).u8(SLEEP);
        self.write(&mut writer);
        writer.u64(term).u64(last);
        writer.finish()
    }

    /// Starts a head. The caller appends the snapshot header.
    pub(crate) fn begin_snapshot(&self) -> Writer {
        let mut writer = Writer::default();
        writer.u8(VERSION).u8(SNAPSHOT);
        self.write(&mut writer);
        writer
    }
}

impl Hello {
    pub(crate) fn encode(&self) -> Bytes {
        let mut writer = Writer::default();
        writer.u8(VERSION).u8(HELLO);
        self.write(&mut writer);
        writer.finish()
    }
}

impl<'a> Head<'a> {
    pub(crate) fn read(bytes: &'a [u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes);
        if reader.u8()? != VERSION {
            return Err(Malformed("message has an unsupported version or driver"));
        }
        match reader.u8()? {
            HELLO => {
                let hello = Hello::read(&mut reader)?;
                reader.finish()?;
                Ok(Self::Hello(hello))
            }
            RAFT => {
                let envelope = Envelope::read(&mut reader)?;
                let count = reader.count(MESSAGES_MAX, 2)?;
                Ok(Self::Raft(envelope, count, reader))
            }
            SLEEP => {
                let envelope = Envelope::read(&mut reader)?;
                let (term, last) = (reader.u64_up_to(NUMBER_MAX)?, reader.u64_up_to(NUMBER_MAX)?);
                reader.finish()?;
                Ok(Self::Sleep(envelope, term, last))
            }
            SNAPSHOT => Ok(Self::Snapshot(Envelope::read(&mut reader)?, reader)),
            _ => Err(Malformed("unknown message kind")),
        }
    }
}
