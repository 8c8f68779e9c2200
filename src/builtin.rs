//! The drivers and transports of this build, and tools for configurations and data directories.

#[cfg(feature = "quorum")]
pub use quorate_driver_quorum::permit_founding;
#[cfg(feature = "hosted")]
#[doc(hidden)]
pub use quorate_engine::{Obstacle, Skip};
#[cfg(feature = "hosted")]
pub use quorate_host::{
    DataDirInfo, Difference, DifferenceKind, GroupRestored, GroupSwitched, MakeMachine,
    MomentFilter, Rehearsal, RehearsalReport, ReplayedFrame, ReplayedOutcome, RestoreInput,
    RestoreReport, SwitchError, SwitchOptions, VerifyReport, data_dir_info,
};
#[cfg(feature = "hosted")]
#[allow(deprecated)]
pub use quorate_host::{Held, held};
#[cfg(feature = "hosted")]
#[doc(hidden)]
pub use quorate_host::{Notes, repair, shell_word, undo_repair};

#[doc(hidden)]
pub use crate::revocations::store_revocations;
use quorate_replicator::Registry;

#[cfg(feature = "hosted")]
pub use crate::drivers::SwitchReport;
#[cfg(feature = "quic")]
use crate::network;
pub use crate::services::{offline_shards, shards};
#[cfg(feature = "quorum")]
use crate::validator::ValidatorDriver;
use crate::{Config, ConfigError, Drivers, NodeError, Transports, preflight};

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

/// Returns the drivers of this build, set up with the common settings in `config`.
///
/// For each omitted driver, the registry names the Cargo feature that enables it.
pub fn registry(config: &Config) -> Registry {
    drivers().registry(config)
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
        .with(network::Over::<quorate_transport_tcp::Tcp>::default());
    #[cfg(not(feature = "quic"))]
    let transports = transports.without("quic", missing("quic")).without("tcp", missing("quic"));
    transports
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
    preflight::check(config, &drivers(), &transports())
}

/// Like [`check`], but also checks that a node could start on this machine.
///
/// The transport must have an address for every other founder. Its files must exist and belong to
/// this node and its cluster.
///
/// # Errors
///
/// Returns the first problem and how to fix it.
pub fn check_start(config: &Config) -> Result<(), NodeError> {
    check(config)?;
    preflight::check_start(config)
}

/// Verifies the data directory of a key-value node without modifying it or starting the node.
///
/// Checks every log record and checkpoint pair, and that replaying the log reproduces the recorded
/// history hashes. Use [`verify_with`] for a custom state machine, and [`Drivers::verify`] for a
/// custom driver.
///
/// # Errors
///
/// Returns the first problem, with its location and how to fix it.
#[cfg(feature = "hosted")]
pub fn verify(config: &Config) -> Result<Vec<VerifyReport>, NodeError> {
    check_names(config)?;
    drivers().verify(config)
}

/// Like [`verify`], for a node with a custom state machine or custom shard services.
///
/// `machine` creates an empty state machine for a group.
///
/// # Errors
///
/// See [`verify`].
#[cfg(feature = "hosted")]
pub fn verify_with(
    config: &Config,
    machine: MakeMachine<'_>,
) -> Result<Vec<VerifyReport>, NodeError> {
    check_names(config)?;
    drivers().verify_with(config, machine)
}

/// Converts the data directory of a stopped key-value node to the driver `to`.
///
/// All records, revisions and sessions are preserved. The node becomes the only voting member, and
/// positions start a new epoch. The previous driver is read from the directory, regardless of
/// `driver.kind`. Use [`switch_with`] for a custom state machine, and [`Drivers::switch`] for a
/// custom driver.
///
/// The switch first backs up the directory, and compares the converted state with the original
/// before activating it. The call blocks until the switch is done. If the process is killed, the
/// directory is either unchanged or fully converted.
///
/// # Errors
///
/// After an error the directory is unchanged, unless the message says otherwise.
///
/// # Examples
///
/// ```
/// # tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
/// use quorate::builtin::{SwitchOptions, data_dir_info, switch};
/// use quorate::{Config, Node};
///
/// # let directory = tempfile::tempdir()?;
/// let mut config = Config::default();
/// config.node.data_dir = directory.path().join("n1");
/// Node::open(config.clone()).await?.close().await?;
/// # if cfg!(feature = "raft") {
/// let report = switch(&config, "raft", &SwitchOptions::default())?;
/// assert_eq!((report.from, report.to), ("local", "raft"));
/// assert_eq!(data_dir_info(&config.node.data_dir)?.unwrap().driver, "raft");
/// # }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// # })?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[cfg(feature = "hosted")]
pub fn switch(
    config: &Config,
    to: &str,
    options: &SwitchOptions,
) -> Result<SwitchReport, NodeError> {
    check_names(config)?;
    drivers().switch(config, to, options)
}

/// Like [`switch`], for a node whose types, services or rules `extend` adds to [`shards`].
///
/// Unlike [`switch_with`], it reports and compares the namespaces, and checks the access rules.
///
/// # Errors
///
/// See [`switch`].
#[cfg(feature = "hosted")]
pub fn switch_extended(
    config: &Config,
    to: &str,
    options: &SwitchOptions,
    extend: &dyn Fn(quorate_shard::ShardsBuilder) -> quorate_shard::ShardsBuilder,
) -> Result<SwitchReport, NodeError> {
    check_names(config)?;
    drivers().switch_extended(config, to, options, extend)
}

/// Like [`switch`], for a node with a custom state machine or custom shard services.
///
/// `machine` creates an empty state machine for a group.
///
/// # Errors
///
/// See [`switch`].
///
/// # Examples
///
/// ```
/// # tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
/// use quorate::builtin::{SwitchOptions, switch_with};
/// use quorate::{Config, NodeBuilder};
/// # use quorate::{Batch, CheckpointPairs, CheckpointReader, Outcomes};
/// # use quorate::{RestoreError, StateMachine};
/// #
/// # #[derive(Debug, Default)]
/// # struct Orders;
/// # impl StateMachine for Orders {
/// #     fn apply(&mut self, batch: &Batch<'_>, outcomes: &mut Outcomes) {
/// #         batch.frames.iter().for_each(|_| outcomes.answer(Vec::new()));
/// #     }
/// #     fn begin_checkpoint(&mut self) -> CheckpointPairs {
/// #         Box::new(std::iter::empty())
/// #     }
/// #     fn restore(&mut self, _: &mut dyn CheckpointReader) -> Result<(), RestoreError> {
/// #         Ok(())
/// #     }
/// # }
///
/// # let directory = tempfile::tempdir()?;
/// let mut config = Config::default();
/// config.node.data_dir = directory.path().join("n1");
/// NodeBuilder::new(config.clone()).open_with(Orders::default()).await?.close().await?;
/// # if cfg!(feature = "raft") {
/// let report =
///     switch_with(&config, "raft", &SwitchOptions::default(), &|_| Box::new(Orders::default()))?;
/// assert_eq!((report.from, report.to), ("local", "raft"));
/// # }
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// # })?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[cfg(feature = "hosted")]
pub fn switch_with(
    config: &Config,
    to: &str,
    options: &SwitchOptions,
    machine: MakeMachine<'_>,
) -> Result<SwitchReport, NodeError> {
    check_names(config)?;
    drivers().switch_with(config, to, options, machine)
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

/// Former name of [`network`](fn@network).
#[deprecated(note = "renamed to `network`")]
#[cfg(feature = "quic")]
pub fn quic(config: &Config) -> Result<crate::NetworkConfig, ConfigError> {
    network(config)
}

/// Returns each `host:port` that may be the node's own: with a cluster's secret, the configuration
/// does not tell which node it is.
///
/// # Errors
///
/// The transport's table or the secret is invalid.
#[cfg(feature = "quic")]
#[doc(hidden)]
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
#[doc(hidden)]
pub fn nameless_identity(config: &Config) -> Result<crate::tls::Identity, NodeError> {
    #[cfg(feature = "raft")]
    return crate::forming::Settings::of(config)?.nameless_identity();
    #[cfg(not(feature = "raft"))]
    Err(config.problem_with("cluster.secret_file", missing("raft")).into())
}

/// Checks the common settings, and that this build knows every driver and transport they name.
#[cfg(feature = "hosted")]
fn check_names(config: &Config) -> Result<(), ConfigError> {
    preflight::check_names(config, &registry(config), &transports())
}

/// Returns the hint for a driver or transport that this build omits.
fn missing(feature: &str) -> String {
    format!("this program was built without it; rebuild with `--features {feature}`")
}
