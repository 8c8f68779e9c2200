//! The configuration of the transport.

use std::collections::BTreeMap;
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use quorate_replicator::NodeId;
use quorate_replicator::support::host_port;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::Limits;

/// The configuration of a [`NetworkTransport`](crate::NetworkTransport).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct NetworkConfig {
    /// The address to listen on. Port 0 selects a free port.
    pub listen: SocketAddr,
    /// The PEM certificate of the cluster's authority. Only certificates that it signed are
    /// trusted. While the authority is being replaced, the file contains both the old and the new
    /// one.
    pub authority_file: PathBuf,
    /// This node's PEM certificate, which contains the cluster id and the node id.
    pub certificate_file: PathBuf,
    /// The certificate's private key in PEM format. Refused if other users can read the file.
    pub key_file: PathBuf,
    /// The `host:port` of each other node, by node id. An unlisted node is refused even with a
    /// valid certificate. This node's own entry is ignored, so all nodes can share one table.
    #[serde(with = "peer_table")]
    pub peers: BTreeMap<NodeId, String>,
    /// Resource limits and timeouts.
    pub limits: Limits,
}

impl Default for NetworkConfig {
    fn default() -> Self {
        Self {
            listen: SocketAddr::from((Ipv4Addr::UNSPECIFIED, 7410)),
            authority_file: "authority.pem".into(),
            certificate_file: "node.pem".into(),
            key_file: "node.key".into(),
            peers: BTreeMap::new(),
            limits: Limits::default(),
        }
    }
}

impl NetworkConfig {
    /// Returns the default configuration with the given listen address.
    pub fn listening(listen: SocketAddr) -> Self {
        Self { listen, ..Self::default() }
    }
}

/// Serializes a node table with string keys, as TOML requires. Use it as `#[serde(with =
/// "peer_table")]`.
pub mod peer_table {
    use super::*;

    /// Writes the node ids as strings.
    ///
    /// # Errors
    ///
    /// Returns any error of the serializer.
    pub fn serialize<S: Serializer>(
        peers: &BTreeMap<NodeId, String>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        serializer.collect_map(peers.iter().map(|(node, at)| (node.number().to_string(), at)))
    }

    /// Reads a node table. The keys `2` and `n2` name the same node.
    ///
    /// # Errors
    ///
    /// A key is not a node id, a node is listed twice, or an address is not `host:port`.
    pub fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<BTreeMap<NodeId, String>, D::Error> {
        let table = BTreeMap::<String, String>::deserialize(deserializer)?;
        let mut peers = BTreeMap::new();
        for (key, address) in table {
            let digits = key.strip_prefix('n').unwrap_or(&key);
            if host_port::split(&address).is_err() {
                return Err(D::Error::custom(format!(
                    "{address:?} is not a valid address for node {digits}: write host:port, as in \
                     `{digits} = \"host:7410\"`"
                )));
            }
            let number: u64 = digits.parse().map_err(|_| {
                D::Error::custom(format!(
                    "{key:?} is not a node id; use a number, as in `2 = \"host:7410\"`"
                ))
            })?;
            if peers.insert(NodeId::new(number), address).is_some() {
                return Err(D::Error::custom(format!("node {number} is listed twice")));
            }
        }
        Ok(peers)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peers_are_read_by_number() {
        let config: NetworkConfig = toml::from_str(
            "listen = \"127.0.0.1:0\"\n[peers]\n2 = \"b.example:7410\"\nn3 = \"c.example:7410\"\n\
             [limits]\nidle_timeout = \"3s\"\n",
        )
        .unwrap();
        assert_eq!(config.peers[&NodeId::new(2)], "b.example:7410");
        assert_eq!(config.peers[&NodeId::new(3)], "c.example:7410");
        assert_eq!(config.limits.idle_timeout, std::time::Duration::from_secs(3));
    }

    #[test]
    fn error_names_the_invalid_entry() {
        let error = toml::from_str::<NetworkConfig>("[peers]\nfirst = \"a:1\"").unwrap_err();
        assert!(error.to_string().contains("\"first\" is not a node id"), "{error}");
        let error =
            toml::from_str::<NetworkConfig>("[peers]\n1 = \"a:1\"\nn1 = \"a:1\"").unwrap_err();
        assert!(error.to_string().contains("twice"), "{error}");
        for portless in ["127.0.0.1", "a:", ":7410", "a:port"] {
            let text = format!("[peers]\n2 = {portless:?}");
            let error = toml::from_str::<NetworkConfig>(&text).unwrap_err();
            assert!(error.to_string().contains("is not a valid address for node 2"), "{error}");
        }
        let error = toml::from_str::<NetworkConfig>("plaintext = true").unwrap_err();
        assert!(error.to_string().contains("unknown field `plaintext`"), "{error}");
    }
}
