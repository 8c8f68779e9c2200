//! The message with which two holders of the cluster's secret exchange ids, roles and addresses.

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::Bytes;
use quorate_driver_api::codec::{Malformed, Reader, Writer};
use quorate_replicator::{GroupStatus, NodeId, Timeline};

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
    /// The random id from the founding of the cluster that the node belongs to, or is joining.
    pub founding: Option<u64>,
    /// The index of the last change of the first group's members, if the node is among them.
    pub listed_at: Option<u64>,
    /// The nodes that answered when the sender last dialled their addresses.
    pub dialled: Option<BTreeSet<NodeId>>,
    /// Whether the process has begun with an empty directory.
    pub is_new: bool,
    /// Whether the node's data was restored or recovered. It may then be a test copy of a live
    /// cluster.
    pub is_fork: bool,
    /// If set, and the node cannot reach some voter, it replaces that voter after this much silence
    /// instead of joining as an additional one.
    pub replace_after: Option<Duration>,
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
        let first = groups.first().map(|group| group.membership).unwrap_or_default();
        let (founding, listed_at) = (first.founding.or(self.founding), first.listed_at);
        let is_fork = groups.first().is_some_and(|group| group.timeline != Timeline::FIRST);
        Self { is_waiting, is_fork, members, connected, addresses, founding, listed_at, ..self }
    }

    /// Returns a minimal introduction, without ids or addresses of nodes, to find out who listens
    /// at an address.
    #[must_use]
    pub fn probe(&self) -> Self {
        Self {
            process: self.process,
            groups: self.groups,
            founding: self.founding,
            ..Self::default()
        }
    }

    /// Returns whether the two nodes are known to belong to different foundings.
    pub fn is_foreign_to(&self, other: &Self) -> bool {
        self.founding.zip(other.founding).is_some_and(|(one, other)| one != other)
    }

    /// Returns whether this node may use the introduction `theirs`, which it must not if that comes
    /// from another founding.
    pub fn believes(&self, theirs: &Self) -> bool {
        // The sender names no founding id, so judge by its member list. If this node is a member,
        // and that list lacks it, the sender belongs to another cluster.
        let is_stranger = theirs.founding.is_none()
            && self.listed_at.is_some()
            && !theirs.members.is_empty()
            && self.node.is_some_and(|node| !theirs.members.contains(&node));
        !self.is_foreign_to(theirs) && !is_stranger
    }

    /// Returns whether this node has founded a cluster of its own at an address where the sender's
    /// cluster expects one of its members.
    pub fn is_in_place_of_member(&self, theirs: &Self) -> bool {
        let is_here = |(node, at)| Some(at) == self.address() && Some(node) != theirs.node;
        let are_originals = self.is_foreign_to(theirs) && !self.is_fork && !theirs.is_fork;
        are_originals
            && self.members.len() == 1
            && theirs.listed_at.is_some()
            && theirs.addresses.iter().any(is_here)
    }

    /// Returns whether the other node has a later list of members, which lacks this one.
    pub fn is_removed_according_to(&self, theirs: &Self) -> bool {
        self.founding == theirs.founding
            && self.listed_at.is_some_and(|own| Some(own) < theirs.listed_at)
            && self.node.is_some_and(|node| !theirs.members.contains(&node))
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
        write_nodes(&mut writer, &self.members);
        write_nodes(&mut writer, &self.connected);
        self.addresses.write(&mut writer);
        writer.short_bytes(printable(&self.note).as_bytes());
        let after = self.replace_after.map(|it| it.as_millis().try_into().unwrap_or(u64::MAX));
        for number in [self.founding, self.listed_at, after] {
            writer.bool(number.is_some()).u64(number.unwrap_or(0));
        }
        writer.bool(self.is_new).bool(self.is_fork).bool(self.dialled.is_some());
        self.dialled.iter().for_each(|nodes| write_nodes(&mut writer, nodes));
        writer.finish()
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
        let number = |reader: &mut Reader<'_>| Ok(reader.bool()?.then_some(reader.u64()?));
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
            founding: number(&mut reader)?,
            listed_at: number(&mut reader)?,
            replace_after: number(&mut reader)?.map(Duration::from_millis),
            is_new: reader.bool()?,
            is_fork: reader.bool()?,
            dialled: reader.bool()?.then(|| nodes(&mut reader)).transpose()?,
        })
    }
}

/// Returns the voters and learners of all `groups`.
pub(super) fn members(groups: &[GroupStatus]) -> BTreeSet<NodeId> {
    groups.iter().flat_map(|group| group.members.iter().chain(&group.learners)).copied().collect()
}

fn write_nodes(writer: &mut Writer, nodes: &BTreeSet<NodeId>) {
    writer.count(nodes.len().min(NODES_MAX));
    nodes.iter().take(NODES_MAX).for_each(|node| _ = writer.node(*node));
}

/// Makes a note safe to log.
fn printable(note: &str) -> String {
    note.chars().filter(|it| !it.is_control()).take(NOTE_CHARS_MAX).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(node: u64, founding: u64, book: &str) -> Introduction {
        let addresses = AddressBook::parse(book);
        Introduction {
            node: Some(NodeId::new(node)),
            members: addresses.iter().map(|(node, _)| node).collect(),
            founding: Some(founding),
            listed_at: Some(0),
            addresses,
            ..Introduction::default()
        }
    }

    #[test]
    fn drill_with_the_address_of_production_is_no_reason_to_stop_that() {
        let (alone, first) = (member(1, 7, "n1 0 a:1"), member(2, 8, "n1 0 a:1\nn2 0 b:1"));
        assert!(alone.is_in_place_of_member(&first) && !first.is_in_place_of_member(&alone));
        let drill =
            Introduction::decode(&Introduction { is_fork: true, ..first }.encode()).unwrap();
        assert!(!alone.is_in_place_of_member(&drill) && !alone.believes(&drill));
    }

    #[test]
    fn sender_without_a_founding_is_believed_only_by_its_members() {
        let own = member(1, 7, "n1 0 a:1\nn2 0 b:1");
        for (book, is_believed) in [("n1 0 a:1\nn2 0 b:1", true), ("n2 1 c:1", false)] {
            let theirs = Introduction { founding: None, ..member(2, 8, book) };
            assert_eq!(own.believes(&theirs), is_believed);
        }
    }
}
