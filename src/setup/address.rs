//! The address at which peers and clients reach a node.

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::str::FromStr;

use quorate_replicator::support::host_port;

use crate::setup::error::{NodeListError, SetupError};

/// A node's address as `HOST:PORT`. The host is a name, an IPv4 address, or an IPv6 address in
/// brackets.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Address {
    host: String,
    port: u16,
}

impl Address {
    /// Parses addresses, and replaces each port 0 with another free UDP port of this machine.
    ///
    /// # Errors
    ///
    /// An address is invalid, or has port 0 and belongs to another machine.
    pub fn choose_ports(texts: &[&str]) -> Result<Vec<Self>, SetupError> {
        // Keep all sockets open, so that the ports are distinct.
        let mut sockets = Vec::new();
        let parse = |text: &&str| {
            let Ok((host, 0)) = host_port::split(text) else { return text.parse() };
            let address: Self = format!("{host}:1").parse().or_else(|_| text.parse())?;
            let failed = |error| NodeListError::NoFreePort((*text).into(), error);
            let socket = UdpSocket::bind(text).map_err(failed)?;
            let port = socket.local_addr().map_err(failed)?.port();
            sockets.push(socket);
            Ok(Self { port, ..address })
        };
        texts.iter().map(parse).collect()
    }

    /// Returns whether [`choose_ports`](Self::choose_ports) can turn `text` into this address.
    pub fn matches(&self, text: &str) -> bool {
        host_port::split(text)
            .is_ok_and(|(host, port)| host == self.host && [0, self.port].contains(&port))
    }

    /// Returns the host, with its brackets.
    pub fn host(&self) -> &str {
        &self.host
    }

    /// Returns the port.
    pub const fn port(&self) -> u16 {
        self.port
    }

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
}

impl FromStr for Address {
    type Err = SetupError;

    fn from_str(text: &str) -> Result<Self, SetupError> {
        let (host, port) = host_port::parse(text)
            .map_err(|problem| NodeListError::Address(text.into(), problem))?;
        Ok(Self { host: host.into(), port })
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}", self.host, self.port)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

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
            let problem = text.parse::<Address>().unwrap_err().to_string();
            assert!(problem.contains(fragment), "{text}: {problem}");
        }
    }
}
