//! Nodes and their addresses, as the command line and `cluster.toml` write them.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::str::FromStr;

use quorate::{IdError, NodeId, builtin, host_port};
use serde::{Deserialize, Serialize};

/// A node and where others reach it, as `n1=HOST:PORT`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub(crate) struct NodeAt {
    pub(crate) node: NodeId,
    pub(crate) address: Address,
}

impl NodeAt {
    /// Formats it as a shell argument. Unquoted brackets of an IPv6 address would be a pattern.
    pub(crate) fn argument(&self) -> String {
        format!("{}={}", self.node, builtin::shell_word(self.address.to_string()))
    }
}

impl From<NodeAt> for String {
    fn from(NodeAt { node, address }: NodeAt) -> Self {
        format!("{node}={address}")
    }
}

impl TryFrom<String> for NodeAt {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        text.parse()
    }
}

impl FromStr for NodeAt {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (node, address) = text
            .split_once('=')
            .ok_or_else(|| format!("{text:?} has no `=`; write n1=HOST:PORT"))?;
        let node = node.parse().map_err(|error: IdError| error.to_string())?;
        Ok(Self { node, address: address.parse()? })
    }
}

/// A node's address as `HOST:PORT`. The host is a name, an IPv4 address, or an IPv6 address in
/// brackets.
#[derive(Clone, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct Address {
    host: String,
    port: u16,
}

impl Address {
    /// Returns the address to bind: loopback if peers use loopback, and otherwise the wildcard,
    /// because the advertised address may belong to a NAT or proxy.
    pub(crate) fn listen(&self) -> SocketAddr {
        let ip = match self.host.trim_matches(['[', ']']).parse() {
            Ok(IpAddr::V4(ip)) if ip.is_loopback() => IpAddr::V4(ip),
            Ok(IpAddr::V6(ip)) if ip.is_loopback() => IpAddr::V6(ip),
            Ok(IpAddr::V6(_)) => IpAddr::V6(Ipv6Addr::UNSPECIFIED),
            _ if self.host == "localhost" => IpAddr::V4(Ipv4Addr::LOCALHOST),
            _ => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
        };
        SocketAddr::new(ip, self.port)
    }

    pub(crate) fn host(&self) -> &str {
        &self.host
    }

    pub(crate) fn port(&self) -> u16 {
        self.port
    }
}

/// Parses a host name, or an IPv4 address.
pub(crate) fn host_name(text: &str) -> Result<String, String> {
    match format!("{text}:1").parse::<Address>() {
        Ok(Address { host, .. }) if !host.starts_with('[') => Ok(host),
        _ => Err(format!("{text:?} is not a host name; write it without a port, as in db.example")),
    }
}

impl FromStr for Address {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (host, port) = host_port::parse(text).map_err(|problem| {
            format!(
                "{text:?} is not a valid address: {problem}; write HOST:PORT, as in 10.0.0.1:7410"
            )
        })?;
        Ok(Self { host: host.into(), port })
    }
}

impl std::fmt::Display for Address {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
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
            let problem = text.parse::<NodeAt>().unwrap_err();
            assert!(problem.contains("n1"), "{text}: {problem}");
        }
    }

    #[test]
    fn an_address_has_a_host_and_a_port() {
        for (text, listen) in [
            ("10.0.0.1:7410", "0.0.0.0:7410"),
            ("db-1.example:1", "0.0.0.0:1"),
            ("127.0.0.1:65535", "127.0.0.1:65535"),
            ("localhost:7410", "127.0.0.1:7410"),
            ("[::1]:7410", "[::1]:7410"),
            ("[2001:db8::1]:7410", "[::]:7410"),
        ] {
            let address: Address = text.parse().unwrap();
            assert_eq!(
                (address.to_string(), address.listen().to_string()),
                (text.into(), listen.into())
            );
        }
        for (text, fragment) in [
            ("host", "it has no port"),
            (":7410", "neither a name nor an IP address"),
            ("host:0", "other nodes cannot connect to port 0"),
            ("host:65536", "not a number from 1 to 65535"),
            ("::1:7410", "must be in brackets"),
            ("[host]:7410", "neither a name nor an IP address"),
            ("a\"b:7410", "neither a name nor an IP address"),
        ] {
            let problem = text.parse::<Address>().unwrap_err();
            assert!(problem.contains(fragment), "{text}: {problem}");
        }
    }
}
