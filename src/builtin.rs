//! The drivers and transports of this build, and tools for configurations and data directories.

#[cfg(feature = "hosted")]
mod switch;

use quorate_events::Events;
use quorate_lock::LockExtension;
use quorate_replicator::{NodeId, Registry};
use quorate_shard::{Shards, ShardsBuilder};

use crate::node;
use crate::transports::Transports;
use crate::{Config, ConfigError, NodeError};

#[cfg(feature = "hosted")]
pub use hosted::{VerifyReport, verify, verify_with};
#[cfg(feature = "quorum")]
pub use quorate_driver_quorum::permit_founding;
#[cfg(feature = "hosted")]
pub use quorate_host::MakeMachine;
#[cfg(feature = "hosted")]
#[doc(hidden)]
pub use quorate_host::shell_word;
#[cfg(feature = "hosted")]
#[allow(deprecated)]
pub use quorate_host::{Held, held};
#[cfg(feature = "hosted")]
pub use switch::{
    DataDirInfo, GroupSwitched, SwitchError, SwitchOptions, SwitchReport, data_dir_info, switch,
    switch_with,
};

/// Returns the drivers of this build, set up with the common settings in `config`.
///
/// For each omitted driver, the registry names the Cargo feature that enables it.
#[cfg_attr(not(feature = "hosted"), allow(unused_variables, reason = "no driver is built in"))]
pub fn registry(config: &Config) -> Registry {
    let registry = Registry::new();
    #[cfg(feature = "local")]
    let registry = registry.with(hosted::local(config));
    #[cfg(not(feature = "local"))]
    let registry = registry.without("local", missing("local"));
    #[cfg(feature = "raft")]
    let registry = registry.with(hosted::raft(config));
    #[cfg(not(feature = "raft"))]
    let registry = registry.without("raft", missing("raft"));
    #[cfg(feature = "quorum")]
    let registry = registry.with(hosted::quorum(config));
    #[cfg(not(feature = "quorum"))]
    let registry = registry.without("quorum", missing("quorum"));
    registry
}

/// Returns the transports of this build, with hints on how to enable the others.
pub fn transports() -> Transports {
    let transports = Transports::new().without(
        "memory",
        "it only connects nodes within one process: connect each node to the same hub, and pass \
         the result to `NodeBuilder::transport`",
    );
    #[cfg(feature = "quic")]
    let transports = transports.with(crate::quic::Quic);
    #[cfg(not(feature = "quic"))]
    let transports = transports.without("quic", missing("quic"));
    transports
}

/// Returns a builder with the standard services: the key-value store, [locks](quorate_lock) and the
/// [event store](quorate_events).
pub fn shards() -> ShardsBuilder {
    Shards::builder().extension(LockExtension).extension(Events)
}

/// Validates a configuration against this build without opening anything.
///
/// Checks names, values, and the tables of all drivers and transports. The files that they refer to
/// need not exist; see [`check_start`].
///
/// # Errors
///
/// Returns the first problem, with its location and the expected value.
pub fn check(config: &Config) -> Result<(), ConfigError> {
    config.check()?;
    node::check_names(config, &registry(config), &transports())?;
    #[cfg(feature = "local")]
    hosted::check_table(&hosted::local(config), config)?;
    #[cfg(feature = "raft")]
    hosted::check_table(&hosted::raft(config), config)?;
    #[cfg(feature = "quorum")]
    hosted::check_table(&hosted::quorum(config), config)?;
    #[cfg(feature = "quic")]
    quic(config)?;
    Ok(())
}

/// Like [`check`], but also checks that a node could start on this machine.
///
/// The transport must have an address for every other founder. Its files must exist and belong to
/// this node.
///
/// # Errors
///
/// Returns the first problem and how to fix it.
pub fn check_start(config: &Config) -> Result<(), NodeError> {
    check(config)?;
    let (node, members) = (NodeId::new(config.node.id), config.node.members());
    match config.transport.kind.as_str() {
        "none" if members.iter().any(|member| *member != node) => {
            let problem = "names other nodes, and transport.kind is none, so they are \
                           unreachable; set it to \"quic\", or list only this node";
            Err(config.problem_with("node.founders", problem).into())
        }
        #[cfg(feature = "quic")]
        "quic" => crate::quic::check(&quic(config)?, node, &members)
            .map_err(|problem| NodeError::Transport { kind: "quic".into(), problem }),
        _ => Ok(()),
    }
}

/// Loads the genesis of the configured `quorum` cluster, and checks the node's signing key file.
///
/// # Errors
///
/// Fails if a file is unreadable or invalid, or if other users can read the key.
#[cfg(all(feature = "quorum", feature = "audit"))]
pub fn genesis(config: &Config) -> Result<quorate_certificate::Genesis, NodeError> {
    validator(config).map(|(setup, _)| setup.genesis)
}

/// Loads the genesis and signing keys of a `quorum` node. Also returns the path of its next key.
///
/// # Errors
///
/// See [`genesis`].
#[cfg(all(feature = "quorum", feature = "audit"))]
pub fn validator(
    config: &Config,
) -> Result<(quorate_driver_quorum::Setup, std::path::PathBuf), NodeError> {
    let table = hosted::table_of(&hosted::quorum(config), config)?;
    let directory = config.directory().unwrap_or_else(|| std::path::Path::new(""));
    let setup = quorate_driver_quorum::Setup::read(directory, &table);
    let setup = setup.map_err(|problem| quorate_replicator::OpenError::Config { problem })?;
    Ok((setup, directory.join(&table.next_key_file)))
}

/// Returns `[transport.quic]` with its paths resolved, or the defaults if the table is absent.
///
/// # Errors
///
/// Returns the first problem in the table, with its location and the expected value.
#[cfg(feature = "quic")]
pub fn quic(config: &Config) -> Result<quorate_transport_quic::QuicConfig, ConfigError> {
    use crate::TransportKind as _;

    let mut quic = config.parse_table("transport", "quic")?;
    if let Some(directory) = config.directory() {
        crate::quic::Quic::resolve(&mut quic, directory);
    }
    Ok(quic)
}

/// Returns the hint for a driver or transport that this build omits.
#[cfg(not(all(feature = "local", feature = "raft", feature = "quorum", feature = "quic")))]
fn missing(feature: &str) -> String {
    format!("this program was built without it; rebuild with `--features {feature}`")
}

/// Code shared by the drivers that run as engines under the host.
#[cfg(feature = "hosted")]
mod hosted {
    use std::sync::Arc;

    use quorate_engine::engine::EngineDriver;
    pub use quorate_host::VerifyReport;
    use quorate_host::{CheckpointPolicy, HostConfig, Hosted, LogConfig, MakeMachine, Retain};
    use quorate_replicator::{Driver, Env, MonotonicClock, NodeId};
    use serde::Deserialize as _;

    use crate::node::check_names;
    use crate::{Config, ConfigError, NodeError};

    #[cfg(feature = "local")]
    pub(super) fn local(config: &Config) -> Hosted<quorate_driver_local::Local> {
        Hosted::new(quorate_driver_local::Local, host_config(config))
    }

    #[cfg(feature = "raft")]
    pub(super) fn raft(config: &Config) -> Hosted<quorate_driver_raft::RaftDriver> {
        Hosted::new(quorate_driver_raft::RaftDriver, host_config(config))
    }

    #[cfg(feature = "quorum")]
    pub(super) fn quorum(config: &Config) -> Hosted<quorate_driver_quorum::QuorumDriver> {
        let driver = match config.directory() {
            Some(directory) => quorate_driver_quorum::QuorumDriver::in_directory(directory),
            None => quorate_driver_quorum::QuorumDriver::default(),
        };
        Hosted::new(driver, host_config(config))
    }

    /// Verifies the data directory of a key-value node without modifying it or starting the node.
    ///
    /// Checks every log record and checkpoint pair, and that replaying the log reproduces the
    /// recorded history hashes. Use [`verify_with`] for a custom state machine.
    ///
    /// # Errors
    ///
    /// Returns the first problem, with its location and how to fix it.
    pub fn verify(config: &Config) -> Result<Vec<VerifyReport>, NodeError> {
        verify_with(config, &|_| Box::new(super::shards().build().0))
    }

    /// Like [`verify`], for a node with a custom state machine or custom shard services.
    ///
    /// `machine` creates an empty state machine for a group.
    ///
    /// # Errors
    ///
    /// See [`verify`].
    pub fn verify_with(
        config: &Config,
        machine: MakeMachine<'_>,
    ) -> Result<Vec<VerifyReport>, NodeError> {
        config.check()?;
        check_names(config, &super::registry(config), &super::transports())?;
        match config.driver.kind.as_str() {
            #[cfg(feature = "local")]
            "local" => verify_driver(&local(config), config, machine),
            #[cfg(feature = "raft")]
            "raft" => verify_driver(&raft(config), config, machine),
            #[cfg(feature = "quorum")]
            "quorum" => verify_driver(&quorum(config), config, machine),
            other => unreachable!("driver {other:?} is registered but has no match arm"),
        }
    }

    fn verify_driver<D: EngineDriver>(
        driver: &Hosted<D>,
        config: &Config,
        machine: MakeMachine<'_>,
    ) -> Result<Vec<VerifyReport>, NodeError> {
        let table = table_of(driver, config)?;
        let env = env(config, config.node.members());
        Ok(driver.verify(&table, &env, machine)?)
    }

    /// Returns an environment for working on a stopped node's directory.
    pub(super) fn env(config: &Config, members: Vec<NodeId>) -> Env {
        let node = NodeId::new(config.node.id);
        let mut env = Env::new(node, &config.node.data_dir, Arc::new(MonotonicClock::new()), 0);
        env.durability = config.node.durability;
        env.members = members;
        env
    }

    /// Parses a driver's table in the same way as opening the driver does.
    pub(super) fn table_of<D: EngineDriver>(
        _driver: &Hosted<D>,
        config: &Config,
    ) -> Result<D::Config, ConfigError>
    where
        Hosted<D>: Driver<Config = D::Config>,
    {
        let Some(table) = config.plugged_table("driver", <Hosted<D> as Driver>::NAME) else {
            return Ok(D::Config::default());
        };
        let location = table.location();
        D::Config::deserialize(table)
            .map_err(|error| config.problem_at(location.span(), error.message()))
    }

    /// Parses a driver's table and has the driver validate it.
    pub(super) fn check_table<D: EngineDriver>(
        driver: &Hosted<D>,
        config: &Config,
    ) -> Result<(), ConfigError>
    where
        Hosted<D>: Driver<Config = D::Config>,
    {
        let checked = driver.check(&table_of(driver, config)?);
        checked.map_err(|problem| match config.plugged_table("driver", D::NAME) {
            Some(table) => config.problem_at(table.location().span(), problem),
            None => config.problem_with("driver.kind", problem),
        })
    }

    fn host_config(config: &Config) -> HostConfig {
        let Config { node, shard, limits, checkpoint, snapshot, log, retain, .. } = config;
        let mut host = HostConfig::default();
        host.cluster = node.cluster_id();
        host.groups = shard.groups;
        host.forward = node.forward;
        host.create_if_missing = node.create_if_missing;
        host.requests_max = count(limits.requests_max);
        host.frames_in_flight_max = count(limits.frames_in_flight_max);
        host.bytes_in_flight_max = count(limits.bytes_in_flight_max);
        host.reads_max = count(limits.reads_in_flight_max);
        host.subscriptions_max = count(limits.subscriptions_max);
        host.log_time_drift_max = limits.log_time_drift_max;
        host.checkpoint = CheckpointPolicy {
            log_bytes: checkpoint.log_bytes,
            interval: checkpoint.interval,
            ..CheckpointPolicy::default()
        };
        host.snapshots.bytes_per_second =
            Some(snapshot.bytes_per_second).filter(|bytes| *bytes > 0);
        host.snapshots.sends_max = count(snapshot.sends_max);
        host.snapshots.bytes_max = snapshot.bytes_max;
        host.retain = Retain { bytes: retain.bytes, age: retain.age };
        host.trim_on_low_space = retain.trim_on_low_space;
        host.log = log_config(log);
        host
    }

    fn log_config(log: &crate::LogConfig) -> LogConfig {
        let mut config = LogConfig::default();
        config.segment_bytes = log.segment_bytes;
        config.tail_cache_bytes = count(log.tail_cache_bytes);
        config.block_bytes_max = count(log.block_bytes_max.min(log.segment_bytes / 2));
        config.queue_bytes_max = config.queue_bytes_max.max(2 * config.block_bytes_max);
        config.spares = count(log.spares);
        config.pinned_bytes_max = log.pinned_bytes_max;
        config.stall_timeout = log.stall_timeout;
        config
    }

    /// Converts a limit to `usize`, saturating: a larger limit is unreachable on this machine.
    fn count(number: u64) -> usize {
        usize::try_from(number).unwrap_or(usize::MAX)
    }
}
