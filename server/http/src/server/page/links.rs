//! The addresses of the other nodes' pages.
//!
//! Nodes know only each other's transport address. A link assumes that the HTTP port of every node
//! is equally far from its transport port. That holds if all nodes use the same ports, and for
//! `dev`. In the server of an application, it also assumes that all nodes use the same prefix.

use quorate::HttpTls;
use quorate::config::HttpConfig;
use quorate_replicator::support::host_port;

use crate::server::location::Location;
use crate::server::observation::Observation;

/// Derives the address of a peer's page from its transport address.
#[derive(Clone, Copy, Debug)]
pub(super) struct Links<'a> {
    /// With its colon, or empty for that of the page.
    scheme: &'static str,
    port_offset: i32,
    path: &'a str,
}

impl<'a> Links<'a> {
    /// Returns `None` without a network transport, and behind a proxy, whose addresses the node
    /// does not know.
    pub(super) fn new(
        config: &HttpConfig,
        mounted: Option<&'a Location>,
        observed: &Observation,
    ) -> Option<Self> {
        let scheme = match config.tls {
            HttpTls::On => "https:",
            HttpTls::Off => "http:",
            _ => return None,
        };
        let (scheme, http, path) = match mounted {
            Some(location) => ("", location.port?, &*location.path),
            None => (scheme, config.address()?.port(), "/"),
        };
        let network = observed.network.as_ref()?.listens_on.port();
        Some(Self { scheme, port_offset: i32::from(http) - i32::from(network), path })
    }

    pub(super) fn url(self, network_address: &str) -> Option<String> {
        let (host, port) = host_port::split(network_address).ok()?;
        let port = u16::try_from(i32::from(port) + self.port_offset).ok()?;
        Some(format!("{}//{host}:{port}{}", self.scheme, self.path))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn link_keeps_the_host_and_shifts_the_port() {
        let links = Links { scheme: "https:", port_offset: 70, path: "/" };
        assert_eq!(links.url("[2001:db8::2]:7410").unwrap(), "https://[2001:db8::2]:7480/");
        assert_eq!([links.url("b.example:65500"), links.url("b.example")], [None, None]);
        let mounted = Links { scheme: "", path: "/db", ..links };
        assert_eq!(mounted.url("b.example:7410").unwrap(), "//b.example:7480/db");
    }
}
