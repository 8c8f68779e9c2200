//! What two holders of the cluster's secret tell each other.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use quorate_driver_api::codec::{Malformed, Reader, Writer};
use quorate_replicator::{GroupStatus, NodeId};

use super::addresses::AddressBook;
use crate::membership::MEMBERS_MAX;

const VERSION: u8 = 1;

/// Groups can differ in their members while a change runs.
const NODES_MAX: usize = 2 * MEMBERS_MAX;

const NOTE_CHARS_MAX: usize = 400;

/// The state of a process. The answer to an introduction is an introduction, too.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Introduction {
    /// A random number, by which a process notices that it has dialled itself.
    pub process: u64,
    /// The node's id, or `None` while its data directory is empty.
    pub node: Option<NodeId>,
    /// The role that the node asks for.
    pub role: RequestedRole,
    /// The configured numbers of home groups and of added groups.
    pub groups: (u32, u32),
    /// Whether some group has yet to admit the node.
    pub is_waiting: bool,
    /// The members of its groups. A node knows them only once it has been a member itself.
    pub members: BTreeSet<NodeId>,
    /// The peers to which it is connected.
    pub connected: BTreeSet<NodeId>,
    /// The addresses of the node and of the members.
    pub addresses: AddressBook,
    /// In an answer of the leader, why the receiver does not have its role yet.
    pub note: String,
}

/// The role that a node asks for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RequestedRole {
    /// It votes.
    #[default]
    Voter,
    /// It never votes.
    Learner,
    /// It is a learner until it can replace a voter that has been silent for this long.
    Spare(Duration),
}

impl Introduction {
    /// Fills in what a running node knows.
    #[must_use]
    pub fn with_state(
        self,
        groups: &[GroupStatus],
        connected: BTreeSet<NodeId>,
        book: &AddressBook,
    ) -> Self {
        let (members, mut addresses) = (members(groups), book.clone());
        addresses.retain(|node| members.contains(&node) || Some(node) == self.node);
        let is_waiting = groups.iter().any(|group| group.members.is_empty());
        Self { is_waiting, members, connected, addresses, ..self }
    }

    /// Returns the address of the sender, if it knows it.
    pub fn address(&self) -> Option<&str> {
        self.addresses.get(self.node?)
    }

    /// Returns the nodes that the receiver should accept as peers, given its first group. Without a
    /// leader, its own list of members may be outdated or empty.
    pub fn peers_for(&self, first: &GroupStatus) -> BTreeSet<NodeId> {
        match first.leader {
            Some(_) => BTreeSet::new(),
            None if self.members.is_empty() && first.members.is_empty() => {
                self.node.into_iter().collect()
            }
            None => self.members.clone(),
        }
    }

    /// Encodes the introduction, in less than 40 KiB.
    pub fn encode(&self) -> Bytes {
        let mut writer = Writer::with_capacity(256);
        writer.u8(VERSION).u64(self.process).u64(self.node.map_or(0, NodeId::number));
        match self.role {
            RequestedRole::Voter => writer.u8(0),
            RequestedRole::Learner => writer.u8(1),
            RequestedRole::Spare(after) => {
                writer.u8(2).u64(after.as_millis().try_into().unwrap_or(u64::MAX))
            }
        };
        writer.u32(self.groups.0).u32(self.groups.1).bool(self.is_waiting);
        for nodes in [&self.members, &self.connected] {
            writer.count(nodes.len().min(NODES_MAX));
            nodes.iter().take(NODES_MAX).for_each(|node| _ = writer.node(*node));
        }
        self.addresses.write(&mut writer);
        writer.short_bytes(printable(&self.note).as_bytes()).finish()
    }

    /// Decodes an introduction. A later version may append fields, which are ignored.
    ///
    /// # Errors
    ///
    /// The bytes are malformed.
    pub fn decode(bytes: &[u8]) -> Result<Self, Malformed> {
        let mut reader = Reader::new(bytes);
        if reader.u8()? != VERSION {
            return Err(Malformed("the introduction has an unsupported version"));
        }
        let nodes = |reader: &mut Reader<'_>| {
            (0..reader.count(NODES_MAX, 8)?).map(|_| reader.node()).collect::<Result<_, _>>()
        };
        Ok(Self {
            process: reader.u64()?,
            node: Some(reader.u64()?).filter(|number| *number != 0).map(NodeId::new),
            role: match reader.u8()? {
                0 => RequestedRole::Voter,
                1 => RequestedRole::Learner,
                2 => RequestedRole::Spare(Duration::from_millis(reader.u64()?)),
                _ => return Err(Malformed("unknown role")),
            },
            groups: (reader.u32()?, reader.u32()?),
            is_waiting: reader.bool()?,
            members: nodes(&mut reader)?,
            connected: nodes(&mut reader)?,
            addresses: AddressBook::read(&mut reader)?,
            note: printable(&reader.text(4 * NOTE_CHARS_MAX)?),
        })
    }
}

/// Returns the voters and learners of all `groups`.
pub(super) fn members(groups: &[GroupStatus]) -> BTreeSet<NodeId> {
    groups.iter().flat_map(|group| group.members.iter().chain(&group.learners)).copied().collect()
}

/// Makes a note safe to log.
fn printable(note: &str) -> String {
    note.chars().filter(|it| !it.is_control()).take(NOTE_CHARS_MAX).collect()
}
