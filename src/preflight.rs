//! Checks a configuration against the drivers and transports of a program, without opening them.

use quorate_replicator::{NodeId, Registry};

use crate::drivers::check_driver_names;
#[cfg(feature = "quic")]
use crate::network;
use crate::transports::Transports;
use crate::{Config, ConfigError, Drivers, NodeError};

/// Checks the common settings, and that the program knows every driver and transport they name.
pub(crate) fn check_names(
    config: &Config,
    registry: &Registry,
    transports: &Transports,
) -> Result<(), ConfigError> {
    let mut config = config.clone();
    config.follow_secret();
    config.check()?;
    check_driver_names(&config, registry)?;
    transports.check_names(&config)
}

/// See [`NodeBuilder::check`](crate::NodeBuilder::check).
pub(crate) fn check(
    config: &Config,
    drivers: &Drivers,
    transports: &Transports,
) -> Result<(), ConfigError> {
    check_names(config, &drivers.registry(config), transports)?;
    drivers.check(config)?;
    #[cfg(feature = "quic")]
    ["quic", "tcp"].into_iter().try_for_each(|name| network::table(config, name).map(drop))?;
    transports.prepare(config).map(drop)
}

/// Checks the addresses and files that the built-in transports need on this machine.
pub(crate) fn check_start(config: &Config) -> Result<(), NodeError> {
    let (node, members) = (NodeId::new(config.node.id), config.node.members());
    match config.transport.kind.as_str() {
        "none" if members.iter().any(|member| *member != node) => {
            let problem = "lists other nodes, but transport.kind is none; set transport.kind to \
                           \"quic\", or list only this node";
            Err(config.problem_with("node.founders", problem).into())
        }
        #[cfg(all(feature = "raft", feature = "quic"))]
        _ if config.cluster.has_secret() => {
            check_ports(config, crate::forming::Settings::of(config)?.network.listen)
        }
        #[cfg(feature = "quic")]
        kind @ ("quic" | "tcp") => {
            let (table, cluster) = (config.transport_table(), config.node.cluster_id());
            check_ports(config, network::settings(config)?.listen)?;
            network::check(table, &network::settings(config)?, cluster, node, &members).map_err(
                |error| NodeError::Transport { kind: kind.into(), problem: error.to_string() },
            )
        }
        _ => Ok(()),
    }
}

/// Checks that no two listeners need one TCP port. The transport listens on `own`.
#[cfg(feature = "quic")]
fn check_ports(config: &Config, own: std::net::SocketAddr) -> Result<(), NodeError> {
    use std::net::SocketAddr;
    let covers = |one: SocketAddr, other: SocketAddr| {
        one.ip() == other.ip() || one.ip().is_unspecified() && (one.is_ipv6() || other.is_ipv4())
    };
    let mut taken =
        Vec::from_iter((config.transport.kind == "tcp").then_some(("the transport", own)));
    for (key, listen) in
        [("http.listen", &config.http.listen), ("etcd.listen", &config.etcd.listen)]
    {
        let Ok(address) = listen.parse() else { continue };
        for (owner, other) in &taken {
            let overlap = covers(address, *other) || covers(*other, address);
            if overlap && address.port() == other.port() && address.port() != 0 {
                return Err(config
                    .problem_with(key, format!("has the port of {owner}; choose another one"))
                    .into());
            }
        }
        taken.push((key, address));
    }
    Ok(())
}
