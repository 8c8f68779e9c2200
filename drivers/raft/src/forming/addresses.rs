//! The last known address of each node.
//!
//! It is not replicated through the log, because nodes that have moved must find each other before
//! they can commit. Only a node itself raises the version of its address.

use std::collections::BTreeMap;
use std::fmt;

use quorate_driver_api::codec::{Malformed, Reader, Writer};
use quorate_replicator::NodeId;

use crate::membership::{MEMBERS_MAX, NUMBER_MAX};

/// Enough for all members, and for as many nodes again that are joining or have left.
const NODES_MAX: usize = 2 * MEMBERS_MAX;

/// A host name, a colon and a port.
const ADDRESS_BYTES_MAX: usize = 253 + 6;

/// The addresses that a node knows. The text form has a line `NODE VERSION ADDRESS` for each.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AddressBook(BTreeMap<NodeId, (u64, String)>);

impl AddressBook {
    /// Reads the text form, and skips the lines that are malformed.
    pub fn parse(text: &str) -> Self {
        let mut book = Self::default();
        for line in text.lines() {
            if let [node, version, address] = line.split(' ').collect::<Vec<_>>()[..]
                && let (Ok(node), Ok(version)) = (node.parse(), version.parse())
            {
                book.insert(node, version, address);
            }
        }
        book
    }

    /// Returns the book of founders with these addresses, the first of which is `n1`.
    pub fn of_founders(addresses: &[String]) -> Self {
        let mut book = Self::default();
        (1..).zip(addresses).for_each(|(id, address)| book.assume(NodeId::new(id), address));
        book
    }

    /// Returns the address of `node`.
    pub fn get(&self, node: NodeId) -> Option<&str> {
        self.0.get(&node).map(|(_, address)| address.as_str())
    }

    /// Returns all nodes with their addresses.
    pub fn iter(&self) -> impl Iterator<Item = (NodeId, &str)> {
        self.0.iter().map(|(node, (_, address))| (*node, address.as_str()))
    }

    /// Returns whether some node has this address.
    pub fn lists(&self, address: &str) -> bool {
        self.iter().any(|(_, listed)| listed == address)
    }

    /// Adds an address from the configuration, unless the node has one.
    pub fn assume(&mut self, node: NodeId, address: &str) {
        self.insert(node, 0, address);
    }

    /// Sets the address of the local node.
    pub fn set_own(&mut self, own: NodeId, address: &str) {
        if self.get(own) != Some(address) {
            self.insert(own, self.0.get(&own).map_or(1, |(version, _)| version + 1), address);
        }
    }

    /// Takes the addresses of `other` that are newer.
    pub fn merge(&mut self, own: Option<NodeId>, other: &Self) {
        for (node, (version, address)) in &other.0 {
            match self.0.get_mut(node) {
                // This node has lost its book, so its address must outrank what the others have.
                Some((known, mine)) if own == Some(*node) => {
                    if mine != address && *known <= *version {
                        *known = (version + 1).min(NUMBER_MAX);
                    }
                }
                _ => self.insert(*node, *version, address),
            }
        }
    }

    /// Keeps only the nodes that `keep` selects.
    pub fn retain(&mut self, keep: impl Fn(NodeId) -> bool) {
        self.0.retain(|node, _| keep(*node));
    }

    fn insert(&mut self, node: NodeId, version: u64, address: &str) {
        let is_newer = match self.0.get(&node) {
            Some((known, _)) => version > *known,
            None => self.0.len() < NODES_MAX,
        };
        if is_newer && version <= NUMBER_MAX && is_valid(address) {
            self.0.insert(node, (version, address.into()));
        }
    }

    pub(super) fn write(&self, writer: &mut Writer) {
        writer.count(self.0.len());
        for (node, (version, address)) in &self.0 {
            writer.node(*node).u64(*version).short_bytes(address.as_bytes());
        }
    }

    pub(super) fn read(reader: &mut Reader<'_>) -> Result<Self, Malformed> {
        let mut book = Self::default();
        for _ in 0..reader.count(NODES_MAX, 18)? {
            let (node, version) = (reader.node()?, reader.u64_up_to(NUMBER_MAX)?);
            let address = reader.text(ADDRESS_BYTES_MAX)?;
            if !is_valid(&address) || book.0.last_key_value().is_some_and(|(last, _)| *last >= node)
            {
                return Err(Malformed("an address is invalid or out of order"));
            }
            book.0.insert(node, (version, address));
        }
        Ok(book)
    }
}

impl fmt::Display for AddressBook {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.iter().try_for_each(|(node, (version, at))| writeln!(f, "{node} {version} {at}"))
    }
}

fn is_valid(address: &str) -> bool {
    (1..=ADDRESS_BYTES_MAX).contains(&address.len())
        && address.bytes().all(|byte| byte.is_ascii_graphic())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::fixture::node;

    #[test]
    fn a_moved_node_outranks_its_old_address_also_after_losing_its_book() {
        let mut peer = AddressBook::parse("n1 0 a:1\nn2 7 b:1\nn3 x c:1\n");
        let mut moved = AddressBook::default();
        moved.set_own(node(2), "new:1");
        moved.merge(Some(node(2)), &peer);
        peer.merge(Some(node(1)), &moved);
        peer.assume(node(2), "b:1");
        assert_eq!(peer.to_string(), "n1 0 a:1\nn2 8 new:1\n");
        assert_eq!(moved, peer);
    }
}
