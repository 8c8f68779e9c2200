//! The drivers and transports of this build, and tools for configurations and data directories.

pub use quorate_driver_api::permit_founding;
#[cfg(feature = "hosted")]
pub use quorate_host::{
    DataDirInfo, Difference, DifferenceKind, GroupRestored, GroupSwitched, MakeMachine,
    MomentFilter, Rehearsal, RehearsalReport, ReplayedFrame, ReplayedOutcome, RestoreInput,
    RestoreReport, SwitchError, SwitchOptions, VerifyReport, data_dir_info,
};

pub use crate::revocations::store_revocations;

#[cfg(feature = "quic")]
use crate::ConfigError;
use crate::Drivers;
#[cfg(feature = "hosted")]
pub use crate::drivers::SwitchReport;
#[cfg(feature = "quic")]
use crate::network;
pub use crate::services::{offline_shards, shards};
use crate::transports::Transports;
#[cfg(feature = "quorum")]
use crate::validator::ValidatorDriver;
#[cfg(any(feature = "quic", all(feature = "quorum", feature = "audit")))]
use crate::{Config, NodeError};

/// Returns the drivers of this build, with hints on how to enable the others.
pub fn drivers() -> Drivers {
    let drivers = Drivers::new();
    #[cfg(feature = "local")]
    let drivers = drivers.with(quorate_driver_local::Local);
    #[cfg(feature = "raft")]
    let drivers = drivers.with(quorate_driver_raft::RaftDriver);
    #[cfg(feature = "quorum")]
    let drivers = drivers.with_factory(ValidatorDriver::new);
    // A hint is shown only if its driver is missing.
    let features = ["local", "raft", "quorum"];
    features.into_iter().fold(drivers, |drivers, name| drivers.without(name, missing(name)))
}

/// Returns the transports of this build, with hints on how to enable the others.
pub fn transports() -> Transports {
    let transports = Transports::new().without(
        "memory",
        "it only connects nodes within one process: connect each node to the same hub, and pass \
         the result to `NodeBuilder::transport`",
    );
    #[cfg(feature = "quic")]
    let transports = transports
        .with(network::Over::<quorate_transport_quic::Quic>::default())
        .with(network::Over::<quorate_transport_quic::tcp::Tcp>::default());
    #[cfg(not(feature = "quic"))]
    let transports = transports.without("quic", missing("quic")).without("tcp", missing("quic"));
    transports
}

/// Loads the genesis of the configured `quorum` cluster, and checks the node's signing key file.
///
/// # Errors
///
/// Fails if a file is unreadable or invalid, or if other users can read the key. The error is
/// [`OpenError::Directory`](crate::OpenError::Directory) only for a single node that will generate
/// its key and genesis, and has stored none yet.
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
    let table = config.parse_table("driver", "quorum")?;
    Ok(ValidatorDriver::new(config, None).read(&table)?)
}

/// Returns the table that the network transport reads, with its paths resolved, or the defaults if
/// there is none. Each of `quic` and `tcp` reads the table of the other if its own is absent.
///
/// # Errors
///
/// Returns the first problem in the table, with its location and the expected value.
#[cfg(feature = "quic")]
pub fn network(config: &Config) -> Result<crate::NetworkConfig, ConfigError> {
    network::settings(config)
}

/// Returns each `host:port` that may be the node's own. With a cluster's secret there can be
/// several, because the configuration does not say which node this is.
///
/// # Errors
///
/// The transport's table or the secret is invalid.
#[cfg(feature = "quic")]
pub fn own_addresses(config: &Config) -> Result<Vec<String>, NodeError> {
    #[cfg(feature = "raft")]
    if config.cluster.has_secret() {
        let settings = crate::forming::Settings::of(config)?;
        return Ok(settings.possible_addresses().cloned().collect());
    }
    Ok(network(config)?.peers.remove(&crate::NodeId::new(config.node.id)).into_iter().collect())
}

/// Returns a TLS identity for a node with a secret that still looks for its cluster.
#[cfg(feature = "quic")]
pub fn nameless_identity(config: &Config) -> Result<crate::tls::Identity, NodeError> {
    #[cfg(feature = "raft")]
    return crate::forming::Settings::of(config)?.nameless_identity();
    #[cfg(not(feature = "raft"))]
    Err(config.problem_with("cluster.secret_file", missing("raft")).into())
}

/// Returns the hint for a driver or transport that this build omits.
fn missing(feature: &str) -> String {
    format!("this program was built without it; rebuild with `--features {feature}`")
}
