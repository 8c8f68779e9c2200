//! Divides the limit on open files between a node and its listeners.
//!
//! The node keeps what it needs for its own files and its peers. The listeners share the rest
//! equally, and one that wants less than its share leaves the difference to the others. A program
//! that embeds a node can still use up the limit, so the node also retries, and reports a problem.

use std::fs::File;

use rustix::io::Errno;
use rustix::process::{Resource, getrlimit};

use crate::Config;

/// For the connections of peers, the runtimes, and files that are open for a moment.
const MARGIN: usize = 96;

/// A group has a checkpoint, a second handle of it for the scrub, and a received snapshot.
const FILES_PER_GROUP: usize = 3;

/// The descriptors that the parts of a node can use at most.
#[derive(Clone, Copy, Debug)]
struct Demand {
    /// The margin, the spares of the log, and the files of the groups.
    fixed: usize,
    /// The segments of the log, if all groups have their longest log at once.
    segments: usize,
    /// The clients and handshakes of the transport.
    transport: usize,
    /// The connections of one port for HTTP or the etcd API, and the number of such ports.
    port: usize,
    ports: usize,
}

/// The descriptors that each listener may use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Shares {
    transport: usize,
    port: usize,
}

impl Demand {
    fn of(config: &Config) -> Self {
        let Config { shard, log, checkpoint, retain, http, etcd, .. } = config;
        let count = |number: u64| usize::try_from(number).unwrap_or(usize::MAX);
        let groups = count(u64::from(shard.groups) + u64::from(shard.added_groups));
        let log_bytes = [retain.bytes, checkpoint.log_bytes, checkpoint.effective_log_bytes_max()];
        let log_bytes = log_bytes.into_iter().fold(0, u64::saturating_add);
        Self {
            fixed: (MARGIN + FILES_PER_GROUP * groups).saturating_add(count(log.spares)),
            segments: count(log_bytes.div_ceil(log.segment_bytes.max(1))).saturating_mul(groups),
            transport: tcp::demand(config),
            // A port has a second pool for connections that are not authenticated.
            port: count(2 * u64::from(http.connections_max)),
            ports: [&http.listen, &etcd.listen].into_iter().filter(|it| !it.is_empty()).count(),
        }
    }

    fn divide(self, limit: usize) -> Shares {
        // Few nodes ever have their longest log, and even the largest must take some connections.
        let own = self.fixed.saturating_add(self.segments.min(limit / 4));
        let rest = limit.saturating_sub(own).max(limit / 8);
        let equal = rest / (self.ports + usize::from(self.transport > 0)).max(1);
        let transport = self.transport.min(rest - self.ports * self.port.min(equal));
        Shares { transport, port: (rest - transport) / self.ports.max(1) }
    }
}

fn shares(config: &Config) -> Shares {
    let limit = getrlimit(Resource::Nofile).current.and_then(|it| it.try_into().ok());
    Demand::of(config).divide(limit.unwrap_or(usize::MAX))
}

impl Config {
    /// Returns how many connections a port for HTTP or the etcd API may have open, so that the
    /// process's limit on open files leaves enough for the node.
    pub fn open_files_per_port(&self) -> usize {
        shares(self).port
    }
}

/// Returns whether the process is unable to open a further file.
pub(crate) fn are_exhausted() -> bool {
    let error = File::open("/").err();
    matches!(error.and_then(|it| Errno::from_io_error(&it)), Some(Errno::MFILE | Errno::NFILE))
}

/// The share of the transport `tcp`. All connections of `quic` use one socket.
#[cfg(feature = "quic")]
pub(crate) mod tcp {
    use super::shares;
    use crate::{Config, ConfigError, NetworkConfig};

    /// Returns `None` for an invalid table, too. Opening the transport reports that.
    fn table(config: &Config) -> Option<NetworkConfig> {
        let parse = || config.parse_table("transport", config.transport_table()).ok();
        (config.transport.kind == "tcp").then(parse).flatten()
    }

    pub(super) fn demand(config: &Config) -> usize {
        table(config).map_or(0, |it| it.limits.clients_max.saturating_add(it.limits.handshakes_max))
    }

    /// Lowers the limits on connections to the transport's share.
    pub(crate) fn lower_limits(config: &mut Config) -> Result<(), ConfigError> {
        let share = shares(config).transport;
        let Some(mut table) = table(config).filter(|_| share < demand(config)) else {
            return Ok(());
        };
        let limits = &mut table.limits;
        limits.handshakes_max = limits.handshakes_max.min(share.div_ceil(4).max(1));
        let clients_max = share.saturating_sub(limits.handshakes_max).max(1);
        limits.clients_max = limits.clients_max.min(clients_max);
        tracing::warn!(
            "the limit on open files lowers limits.clients_max to {}, and limits.handshakes_max to \
             {}; raise it with `ulimit -n` or `LimitNOFILE`",
            limits.clients_max,
            limits.handshakes_max
        );
        let name = config.transport_table().to_owned();
        config.set_table("transport", &name, &table)
    }
}

#[cfg(not(feature = "quic"))]
mod tcp {
    pub(super) const fn demand(_: &crate::Config) -> usize {
        0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn listeners_share_what_the_node_leaves() {
        let default = Demand::of(&Config::default());
        assert_eq!((default.fixed, default.segments, default.port), (101, 40, 4096));
        // The limit, the demand of the transport, the ports, and the expected shares.
        for (limit, transport, ports, expected) in [
            (1024, 0, 1, [0, 883]),
            (1024, 0, 2, [0, 441]),
            (1024, 320, 0, [320, 563]),
            (1024, 320, 1, [320, 563]),
            (1024, 320, 2, [295, 294]),
            (16_384, 20_000, 1, [12_147, 4096]),
            (256, 320, 0, [115, 0]),
            (64, 320, 1, [4, 4]),
        ] {
            let shares = Demand { transport, ports, ..default }.divide(limit);
            assert_eq!([shares.transport, shares.port], expected, "{limit} {transport} {ports}");
        }
    }

    #[test]
    fn shares_fit_beside_the_node_and_an_ample_limit_lowers_nothing() {
        let mut random = fastrand::Rng::with_seed(1);
        for _ in 0..10_000 {
            let [fixed, segments, transport, port] = [(); 4].map(|()| random.usize(..1 << 12));
            let (ports, limit) = (random.usize(..3), random.usize(..1 << 15));
            let demand = Demand { fixed, segments, transport, port, ports };
            let shares = demand.divide(limit);
            let taken = shares.transport + ports * shares.port;
            assert!(taken + fixed <= limit || taken <= limit / 8, "{demand:?} {limit}");
            if fixed + segments + transport + ports * port <= limit {
                assert_eq!(shares.transport, transport, "{demand:?} {limit}");
                assert!(ports == 0 || shares.port >= port, "{demand:?} {limit}");
            }
        }
    }
}
