//! Nodes and their addresses, as the command line and `cluster.toml` write them.

use std::str::FromStr;

use quorate::NodeId;
use quorate::error::IdError;
use quorate::setup::{Address, SetupError};
use serde::{Deserialize, Serialize};

/// A node and where others reach it, as `n1=HOST:PORT`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub(crate) struct NodeAt {
    pub(crate) node: NodeId,
    pub(crate) address: Address,
}

/// Why an argument is not a valid `n1=HOST:PORT` or host name.
#[derive(Debug, thiserror::Error)]
pub(crate) enum AddressError {
    #[error("{text:?} has no `=`; write n1=HOST:PORT")]
    NoSeparator { text: String },
    /// The part before `=` is not a node id.
    #[error(transparent)]
    Node(#[from] IdError),
    /// The part after `=` is not a valid `HOST:PORT`.
    #[error(transparent)]
    Address(#[from] SetupError),
    #[error("{text:?} is not a host name; write it without a port, as in db.example")]
    HostName { text: String },
}

impl NodeAt {
    /// Formats it as a shell argument. Unquoted brackets of an IPv6 address would be a pattern.
    pub(crate) fn argument(&self) -> String {
        format!("{}={}", self.node, quorate_storage::shell_word(self.address.to_string()))
    }
}

impl From<NodeAt> for String {
    fn from(NodeAt { node, address }: NodeAt) -> Self {
        format!("{node}={address}")
    }
}

impl TryFrom<String> for NodeAt {
    type Error = AddressError;

    fn try_from(text: String) -> Result<Self, AddressError> {
        text.parse()
    }
}

impl FromStr for NodeAt {
    type Err = AddressError;

    /// Parses a node id and its address, written as `n1=HOST:PORT`.
    fn from_str(text: &str) -> Result<Self, AddressError> {
        let (node, address) =
            text.split_once('=').ok_or_else(|| AddressError::NoSeparator { text: text.into() })?;
        Ok(Self { node: node.parse()?, address: address.parse()? })
    }
}

/// Parses a host name, or an IPv4 address.
pub(crate) fn host_name(text: &str) -> Result<String, AddressError> {
    match format!("{text}:1").parse::<Address>() {
        Ok(address) if !address.host().starts_with('[') => Ok(address.host().into()),
        _ => Err(AddressError::HostName { text: text.into() }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn node_id_has_one_spelling() {
        let at: NodeAt = "n12=db.example:7410".parse().unwrap();
        assert_eq!((at.node, at.address.to_string()), (NodeId::new(12), "db.example:7410".into()));
        for text in ["n1", "1=a:1", "n0=a:1", "n01=a:1", "n+1=a:1", "N1=a:1", "=a:1", "node=a:1"] {
            let problem = text.parse::<NodeAt>().unwrap_err().to_string();
            assert!(problem.contains("n1"), "{text}: {problem}");
        }
    }
}
