//! Identifiers of nodes, groups and clusters.

use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::ShardKey;

/// The permanent id of a node in a cluster. An id is never assigned to a second node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct NodeId(u64);

impl NodeId {
    /// The node with this number.
    pub const fn new(number: u64) -> Self {
        Self(number)
    }

    /// Returns the raw number.
    pub const fn number(self) -> u64 {
        self.0
    }
}

impl fmt::Display for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "n{}", self.0)
    }
}

impl fmt::Debug for NodeId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Parses exactly the [`Display`](fmt::Display) form, such as `n1`. Numbers start at 1.
impl FromStr for NodeId {
    type Err = IdError;

    fn from_str(text: &str) -> Result<Self, IdError> {
        let number = text.strip_prefix('n').and_then(|digits| digits.parse().ok()).map(Self::new);
        // Reject `n01` and `n+1`, so that each id has one spelling.
        number
            .filter(|node| node.0 > 0 && node.to_string() == text)
            .ok_or_else(|| IdError::Node { text: excerpt(text) })
    }
}

/// The id of a consensus group. The groups of a node share its log and connections.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct GroupId(u32);

impl GroupId {
    /// The group with this number; numbers run from 0.
    pub const fn new(number: u32) -> Self {
        Self(number)
    }

    /// Returns the raw number.
    pub const fn number(self) -> u32 {
        self.0
    }
}

impl GroupId {
    /// Returns the home group of `shard` in a cluster that was founded with `groups` groups.
    ///
    /// Slots are assigned round-robin. The home group never changes. If the namespace has
    /// [moved](crate::Moved), its home group refers to the next one.
    ///
    /// # Panics
    ///
    /// Panics if `groups` is zero.
    #[inline]
    pub fn of(shard: &ShardKey, groups: u32) -> Self {
        assert!(groups > 0, "a cluster has at least one group");
        // Most clusters have one group, and need no hash for it.
        Self(if groups == 1 { 0 } else { shard.slot() % groups })
    }
}

impl ShardKey {
    /// Returns this key, addressed to `group`.
    ///
    /// A [`Session`](crate::Session) does this by itself. Without one, use it to propose frames for
    /// a namespace that has [moved](crate::Moved), or to subscribe to them.
    #[must_use]
    pub fn in_group(&self, group: GroupId) -> Self {
        let mut key = self.clone();
        // No cluster has a group with the largest number.
        key.address = Some(u16::try_from(group.0).unwrap_or(u16::MAX));
        key
    }

    /// Returns the group that the key is [addressed](Self::in_group) to, if any.
    #[inline]
    pub fn address(&self) -> Option<GroupId> {
        self.address.map(|number| GroupId(number.into()))
    }

    /// Returns the group that receives frames with this key: its address, or else its
    /// [home group](GroupId::of).
    #[inline]
    pub fn destination(&self, home_groups: u32) -> GroupId {
        self.address().unwrap_or_else(|| GroupId::of(self, home_groups))
    }
}

impl fmt::Display for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "g{}", self.0)
    }
}

impl fmt::Debug for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// The id of a cluster: generated at its first start, and part of every handshake and data
/// directory.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ClusterId(#[serde(with = "serde_bytes")] [u8; 16]);

impl ClusterId {
    /// The cluster with these bytes.
    pub const fn new(bytes: [u8; 16]) -> Self {
        Self(bytes)
    }

    /// Returns the raw bytes.
    pub const fn bytes(self) -> [u8; 16] {
        self.0
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", u128::from_be_bytes(self.0))
    }
}

impl fmt::Debug for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// Parses 32 hexadecimal digits.
impl FromStr for ClusterId {
    type Err = IdError;

    fn from_str(text: &str) -> Result<Self, IdError> {
        // `from_str_radix` would accept a sign.
        let has_form = text.len() == 32 && text.bytes().all(|byte| byte.is_ascii_hexdigit());
        let number = u128::from_str_radix(text, 16).ok().filter(|_| has_form);
        let cluster = number.map(|number| Self::new(number.to_be_bytes()));
        cluster.ok_or_else(|| IdError::Cluster { text: excerpt(text) })
    }
}

/// Why an id could not be parsed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum IdError {
    /// The text is not a node id.
    #[error("{text:?} is not a valid node id; expected `n` and a positive number, as in n1")]
    Node {
        /// The input, truncated to 64 characters.
        text: String,
    },
    /// The text is not a cluster id.
    #[error("{text:?} is not a valid cluster id; expected 32 hexadecimal digits")]
    Cluster {
        /// The input, truncated to 64 characters.
        text: String,
    },
}

crate::into_error!(IdError, Invalid);

fn excerpt(text: &str) -> String {
    text.chars().take(64).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_id_has_one_spelling() {
        assert_eq!("n12".parse(), Ok(NodeId::new(12)));
        for text in ["", "n", "12", "n0", "n01", "n+1", "N1", " n1", "n99999999999999999999"] {
            let problem = text.parse::<NodeId>().unwrap_err().to_string();
            assert!(problem.contains("as in n1"), "{text}: {problem}");
        }
    }

    #[test]
    fn a_cluster_has_32_digits() {
        let cluster = ClusterId::new([0xab; 16]);
        assert_eq!(cluster.to_string().parse(), Ok(cluster));
        assert_eq!("AB".repeat(16).parse(), Ok(cluster));
        let signed = format!("+{}", "a".repeat(31));
        for text in ["", "ab", &"ab".repeat(17), &"xy".repeat(16), &signed] {
            assert!(text.parse::<ClusterId>().is_err(), "{text}");
        }
    }
}
