//! Opens a node: its transport first, then its driver.
//!
//! The *driver* is the consensus protocol, and a *backend* is a running driver with its state
//! machine. `Shards` is the built-in store, which also holds the access rules. *Forming* is how
//! nodes that share a secret find each other and create or join their cluster.

use std::sync::Arc;
use std::time::Duration;

use quorate_replicator::{
    Backend, Clock, Durability, Env, Health, MonotonicClock, NodeId, OpenError, ReadError,
    Registry, RegistryError, SessionId, StateMachine, Transport,
};
use quorate_shard::state::Replicated;
use quorate_shard::{Shards, ShardsBuilder};
#[cfg(feature = "quic")]
use quorate_transport_quic::Renewals;

use crate::administrators::Administrators;
use crate::cold::{self, Cooler};
use crate::node::{Opened, wait_for_replay};
use crate::problems::Reports;
use crate::revocations::Revocations;
use crate::services::with_verifier;
#[cfg(feature = "quic")]
use crate::stage_task::StageTask;
use crate::tasks::Tasks;
use crate::transports::Transports;
use crate::unstarted::Unstarted;
use crate::{Config, ConfigError, Drivers, Node, NodeError, builtin, dropped_nodes, preflight};

/// Builds a node with custom drivers, transports, shard services or a custom clock.
#[derive(Debug)]
pub struct NodeBuilder {
    config: Config,
    drivers: Drivers,
    /// Takes precedence over `drivers`.
    registry: Option<Registry>,
    transports: Transports,
    transport: Option<Arc<dyn Transport>>,
    clock: Arc<dyn Clock>,
    /// `None` stands for the standard services.
    shards: Option<ShardsBuilder>,
    #[cfg(feature = "hosted")]
    other_outcomes: Option<String>,
    /// Each registers one type, whichever `shards` are set later.
    types: Vec<fn(ShardsBuilder) -> ShardsBuilder>,
}

impl NodeBuilder {
    /// Creates a builder with the drivers and transports of [`builtin`].
    pub fn new(config: Config) -> Self {
        Self {
            drivers: builtin::drivers(),
            registry: None,
            transports: builtin::transports(),
            transport: None,
            clock: Arc::new(MonotonicClock::new()),
            shards: None,
            #[cfg(feature = "hosted")]
            other_outcomes: None,
            types: Vec::new(),
            config,
        }
    }

    /// Uses `drivers` instead of those of [`builtin`]. Start from [`builtin::drivers`] to add a
    /// custom one.
    #[must_use]
    pub fn drivers(mut self, drivers: Drivers) -> Self {
        self.drivers = drivers;
        self.registry = None;
        self
    }

    /// Uses the drivers in `registry` instead of those of [`builtin`].
    ///
    /// This also accepts a [`Driver`](crate::plugin::Driver) with its own threads and storage. For
    /// an engine, prefer [`drivers`](Self::drivers), which applies the common settings.
    #[must_use]
    pub fn registry(mut self, registry: Registry) -> Self {
        self.registry = Some(registry);
        self
    }

    /// Uses `transports` instead of those of [`builtin`].
    #[must_use]
    pub fn transports(mut self, transports: Transports) -> Self {
        self.transports = transports;
        self
    }

    /// Uses `transport` instead of opening the configured one.
    #[must_use]
    pub fn transport(mut self, transport: Arc<dyn Transport>) -> Self {
        self.transport = Some(transport);
        self
    }

    /// Uses `clock` for elections, TTLs and deadlines, instead of the machine's monotonic clock.
    ///
    /// Tests pass `testing::TokioClock`. Unless a clock [follows the runtime][follows], the node
    /// sleeps in real time, and notices a jump of the clock only when it next wakes.
    ///
    /// [follows]: Clock::follows_runtime
    #[must_use]
    pub fn clock(mut self, clock: Arc<dyn Clock>) -> Self {
        self.clock = clock;
        self
    }

    /// Uses `shards` as the state machine. Start from [`builtin::shards`] to add custom services or
    /// rules.
    #[must_use]
    pub fn shards(mut self, shards: ShardsBuilder) -> Self {
        self.shards = Some(shards);
        self
    }

    /// Registers a [replicated type](crate::state). Every node of a cluster needs it.
    ///
    /// [`open`](Self::open) panics as [`ShardsBuilder::register`] does.
    #[must_use]
    pub fn register<T: Replicated>(mut self) -> Self {
        self.types.push(ShardsBuilder::register::<T>);
        self
    }

    /// Makes `open` return without waiting for a quorum, so that the program can serve diagnostics.
    ///
    /// Until the node is [ready](Node::ready), its status says what it waits for. Calls wait or
    /// time out, and local reads may see an old state.
    ///
    /// A node with a [secret](crate::config::ClusterConfig) and no data still waits until it has
    /// discovered its cluster.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), quorate::Error> {
    /// let node = quorate::NodeBuilder::new(quorate::Config::in_memory()).no_wait().open().await?;
    /// println!("{}", node.status().health);
    /// node.ready(std::time::Duration::from_secs(60)).await?;
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub const fn no_wait(mut self) -> Self {
        self.config.node.open_within = Duration::ZERO;
        self
    }

    /// Lets a single node start although this build replays its log with different outcomes.
    ///
    /// After a code change, replaying the last commands can give other results than were recorded,
    /// and the node refuses to start. Pass the text that this error names as `difference`.
    /// [`open`](Self::open) then copies the data directory and continues in a new timeline, in
    /// which effects wait until they are released. The override applies only to that one
    /// difference.
    ///
    /// You can also put the text in the setting `node.consent`, or in the file `CONSENT` in the
    /// data directory.
    ///
    /// With custom shards or a custom machine, pass the text to [`Drivers::switch`] instead.
    #[cfg(feature = "hosted")]
    #[must_use]
    pub fn accept_other_outcomes(mut self, difference: &str) -> Self {
        self.other_outcomes = Some(difference.into());
        self
    }

    /// Validates the configuration against the drivers and transports, without opening anything.
    ///
    /// Checks names, values, and the tables of all drivers and transports. The files that they
    /// refer to need not exist; see [`check_start`](Self::check_start).
    ///
    /// # Errors
    ///
    /// Returns the first problem, with its location and the expected value.
    pub fn check(&self) -> Result<(), ConfigError> {
        match &self.registry {
            Some(registry) => preflight::check_names(&self.config, registry, &self.transports),
            None => preflight::check(&self.config, &self.drivers, &self.transports),
        }
    }

    /// Like [`check`](Self::check), but also checks that a node could start on this machine.
    ///
    /// The transport must have an address for every other founder. Its files must exist and belong
    /// to this node and its cluster.
    ///
    /// # Errors
    ///
    /// Returns the first problem and how to fix it.
    pub fn check_start(&self) -> Result<(), NodeError> {
        self.check()?;
        if self.transport.is_some() { Ok(()) } else { preflight::check_start(&self.config) }
    }

    /// Opens a key-value node.
    ///
    /// # Errors
    ///
    /// See [`Node::open`].
    ///
    /// # Cancel safety
    ///
    /// See [`Node::open`].
    pub async fn open(mut self) -> Result<Node, NodeError> {
        dropped_nodes::await_release(&self.config).await;
        #[cfg(feature = "hosted")]
        if self.shards.is_none()
            && let Some(difference) =
                crate::other_outcomes::consents(&self.config, self.other_outcomes.take())
        {
            let Self { config, drivers, types, .. } = &self;
            crate::other_outcomes::accept(
                config.clone(),
                drivers.clone(),
                types.clone(),
                difference,
            )
            .await?;
        }
        let shards = with_verifier(self.shards.take().unwrap_or_else(builtin::shards));
        let shards = self.types.iter().fold(shards, |shards, register| register(shards));
        let owner = cold::DiskOwner::default();
        let shards = cold::configure(shards, &self.config, Arc::clone(&owner));
        let (machine, shards) = shards.history_bytes(self.config.retain.history_bytes).build();
        let reports = Arc::<Reports>::default();
        // The replay of the log can already exceed the memory limit.
        let cooler =
            Cooler::start(&shards, &self.config, &reports).map_err(|error| OpenError::Driver {
                driver: self.config.driver.kind.clone(),
                problem: format!("a thread could not be started: {error}"),
            })?;
        let staleness = self.config.limits.access_staleness_max;
        let waits = !self.config.node.open_within.is_zero();
        let opened = self.open_backend(Box::new(machine), Some(&shards), reports).await?;
        owner.get_or_init(|| Arc::downgrade(&opened.backend));
        let node = Node::with_services(opened, shards, cooler, staleness)?;
        if waits {
            node.upgrade_types_if_alone().await;
        }
        Ok(node)
    }

    /// Opens a node with a custom state machine, which may be boxed.
    ///
    /// # Errors
    ///
    /// See [`Node::open`].
    ///
    /// # Cancel safety
    ///
    /// See [`Node::open`].
    pub async fn open_with(
        self,
        machine: impl Into<Box<dyn StateMachine>>,
    ) -> Result<Node<()>, NodeError> {
        self.open_machine(machine.into()).await
    }

    /// Opens a node around a custom state machine, without the key, lock and event services.
    async fn open_machine(self, mut machine: Box<dyn StateMachine>) -> Result<Node<()>, NodeError> {
        dropped_nodes::await_release(&self.config).await;
        // `readers` answers queries from the application's database. It is `None` unless the
        // machine wraps such a database, which has its own files.
        let readers = machine.own_disk().and_then(|database| database.readers());
        // A machine that wraps a database must keep all state in that database. If its own
        // checkpoint has any key-value pair, it keeps state elsewhere.
        if readers.is_some() && machine.begin_checkpoint().next().is_some() {
            let problem = "the wrapper of a database has state of its own, which each restart \
                           would lose; keep that state in the database";
            return Err(OpenError::Config { problem: problem.into() }.into());
        }
        // Find the built-in store that holds the machine's access rules, if it has one.
        let guards = readers
            .as_ref()
            .map_or_else(|| machine.access_rules(), |it| it.guards())
            .and_then(|it| it.downcast_ref::<Shards>())
            .cloned();
        let staleness = self.config.limits.access_staleness_max;
        let waits = !self.config.node.open_within.is_zero();
        let opened = self.open_backend(machine, guards.as_ref(), Arc::default()).await?;
        let node = Node::without_services(opened, readers, guards, staleness)?;
        // Unless `open` must not wait, let a single node switch to the program's versions of its
        // replicated types now, so that even the first call uses them.
        if waits {
            node.upgrade_types_if_alone().await;
        }
        Ok(node)
    }

    /// Checks the configuration, opens the transport, and starts the driver on `machine`.
    ///
    /// `shards` is the built-in store that `machine` is or contains, if any. Background tasks
    /// record their failures in `reports`.
    async fn open_backend(
        self,
        machine: Box<dyn StateMachine>,
        shards: Option<&Shards>,
        reports: Arc<Reports>,
    ) -> Result<Opened, NodeError> {
        #[cfg(feature = "hosted")]
        if self.other_outcomes.is_some() {
            let problem = "`accept_other_outcomes` cannot create custom shards or machines; call \
                           `Drivers::switch` with the options `accept_other_outcomes` and \
                           `allow_same_driver`";
            return Err(OpenError::Config { problem: problem.into() }.into());
        }
        let Self { mut config, drivers, registry, transports, transport, clock, .. } = self;
        config.follow_secret();
        config.check()?;
        match &registry {
            Some(registry) => preflight::check_names(&config, registry, &transports)?,
            None => preflight::check_names(&config, &drivers.registry(&config), &transports)?,
        }

        let connected = connect(&mut config, &transports, transport).await?;
        let transport = connected.transport.clone();
        let parts = Parts { drivers, registry, clock, machine, shards, reports };
        let opened = start(&mut config, connected, parts).await;
        if let Some(transport) = transport.filter(|_| opened.is_err()) {
            transport.close().await;
        }
        opened
    }
}

/// The open transport of a node, and what keeps its TLS certificate current.
struct Connected {
    transport: Option<Arc<dyn Transport>>,
    /// `None` unless the node has opened the transport from TLS files.
    #[cfg(feature = "quic")]
    renewals: Option<Renewals>,
    /// The state of finding or creating the cluster. `None` unless the node has a secret.
    #[cfg(all(feature = "raft", feature = "quic"))]
    forming: Option<crate::forming::Forming>,
}

/// The components of a node, apart from its configuration and its transport.
struct Parts<'a> {
    drivers: Drivers,
    /// Takes precedence over `drivers`.
    registry: Option<Registry>,
    clock: Arc<dyn Clock>,
    machine: Box<dyn StateMachine>,
    /// The built-in store inside `machine`, if any. For a database, it holds the access rules and
    /// type versions.
    shards: Option<&'a Shards>,
    /// Where background tasks record their failures, for the node's status.
    reports: Arc<Reports>,
}

/// Opens the configured transport, unless the program has passed in its own `transport`.
async fn connect(
    config: &mut Config,
    transports: &Transports,
    transport: Option<Arc<dyn Transport>>,
) -> Result<Connected, NodeError> {
    #[cfg(feature = "quic")]
    if transport.is_none() {
        // Each TCP connection takes a file descriptor, so fit the limits to those available.
        crate::open_files::tcp::lower_limits(config)?;
    }
    // If the data is corrupt beyond repair, move it aside, so that the node can rejoin empty. That
    // step opens a transport to reach the peers first, and closes it again. Skip it if the program
    // has passed in its own transport, which could not be reopened.
    #[cfg(feature = "hosted")]
    if transport.is_none() {
        Box::pin(crate::rejoin::set_aside_if_damaged(config, transports)).await?;
    }
    // A node with a secret opens its transport itself, and issues its own TLS certificate.
    #[cfg(all(feature = "raft", feature = "quic"))]
    let (forming, transport) = match (config.cluster.has_secret(), transport) {
        (false, transport) => (None, transport),
        (true, None) => {
            let forming = crate::forming::Forming::open(config).await?;
            let transport = Arc::clone(&forming.transport);
            (Some(forming), Some(transport))
        }
        (true, Some(_)) => {
            let problem = "cannot be used with `NodeBuilder::transport`";
            return Err(config.problem_with("cluster.secret_file", problem).into());
        }
    };
    // If the transport is yet to be opened from TLS files, watch those files for renewals.
    #[cfg(feature = "quic")]
    let renewals = transport.is_none().then(|| crate::network::renewals(config)).transpose()?;
    let transport = match transport {
        Some(transport) => Some(transport),
        None => transports.open_configured(config).await?,
    };
    Ok(Connected {
        transport,
        #[cfg(feature = "quic")]
        renewals,
        #[cfg(all(feature = "raft", feature = "quic"))]
        forming,
    })
}

/// Opens the driver, starts the tasks of the node, and waits until the node is ready. After a
/// failure, the caller must close the transport.
async fn start(
    config: &mut Config,
    connected: Connected,
    parts: Parts<'_>,
) -> Result<Opened, NodeError> {
    let Parts { drivers, registry, clock, machine, shards, reports } = parts;
    let transport = connected.transport;
    // The stage is the node's phase, such as catching up or removed. It survives restarts.
    #[cfg(feature = "quic")]
    let stage = crate::stage_task::Stored::read(config)?;
    if let Some(transport) = &transport {
        reconcile_cluster(config, transport)?;
    }
    // Load the revoked TLS keys before the driver begins to accept connections.
    let revocations = Revocations::load(config, transport.as_ref(), shards)?;
    // Build the registry of drivers only now: it copies `node.cluster`, which `reconcile_cluster`
    // may have just taken from the TLS certificate.
    let registry = registry.unwrap_or_else(|| drivers.registry(config));
    let env = environment(config, &clock, transport.as_ref(), shards)?;
    let backend = open_driver(config, &registry, env, machine).await?;
    // Unless members may be Byzantine, believe a peer that reports a second process of this node.
    let members_may_lie = backend.status().members_may_lie();
    #[cfg(feature = "quic")]
    if let Some(network) = transport.as_ref().and_then(crate::network::transport)
        && !members_may_lie
    {
        network.trust_peers();
    }
    // Choose the clients that have all rights until the cluster has access rules.
    #[cfg(all(feature = "raft", feature = "quic"))]
    let of_secret = connected.forming.as_ref().map(crate::forming::Forming::admin);
    #[cfg(not(all(feature = "raft", feature = "quic")))]
    let of_secret = None;
    let can_grant = shards.is_some() && !members_may_lie;
    let administrators = Administrators::new(&config.cluster.admin, of_secret, can_grant);
    if let Some((shards, rules)) = shards.zip(administrators.rules.clone()) {
        shards.set_default_rules(rules);
    }
    let tasks = Tasks::new(&backend, &reports);
    // The log records the revoked keys, but a node with a transport accepts connections before it
    // has replayed its log. Such a node therefore also keeps them in a file.
    if transport.is_some() {
        tasks.spawn(revocations.keep_stored(config, Arc::clone(&reports)));
    }
    // Apply revocations and renewed TLS files to the transport while the node runs.
    #[cfg(feature = "quic")]
    if let Some(network) = transport.as_ref().and_then(crate::network::transport) {
        tasks.spawn(Arc::clone(&revocations).follow(network.identities()));
        tasks.spawn(follow_renewals(connected.renewals.unwrap_or_default(), &network, &reports));
    }
    // Start the task that tracks the node's stage, which decides which requests it serves.
    #[cfg(feature = "quic")]
    let life = {
        let shards = shards.map(|shards| (shards, administrators.must_store));
        StageTask::start(config, stage, &backend, transport.as_ref(), shards, &reports, &tasks)
    };
    // With a secret, start the tasks that maintain the membership and renew the TLS certificate.
    #[cfg(all(feature = "raft", feature = "quic"))]
    let renewer = connected
        .forming
        .map(|forming| forming.start(config, &backend, Arc::clone(&life), &reports, &tasks));
    // Wait for the driver to be ready, and then give the node time to reach the serving stage.
    let backend = ready_or_close(backend, &*clock, config.node.open_within).await?;
    #[cfg(feature = "quic")]
    life.settle(config.node.open_within).await;
    Ok(Opened {
        backend,
        transport,
        unstarted: Unstarted::watch(config, &clock),
        clock,
        reports,
        revocations,
        tasks,
        operators: config.node.operators.clone(),
        administrators,
        directory: dropped_nodes::Directory::of(config),
        #[cfg(feature = "quic")]
        life,
        #[cfg(all(feature = "raft", feature = "quic"))]
        renewer,
    })
}

/// Returns what the driver needs from its node: id, data directory, clock, random seed, first
/// members and transport. `shards` is the built-in store, which holds the access policy.
#[cfg_attr(
    not(feature = "quic"),
    allow(unused_variables, reason = "only a network has clients that wait for a policy")
)]
fn environment(
    config: &Config,
    clock: &Arc<dyn Clock>,
    transport: Option<&Arc<dyn Transport>>,
    shards: Option<&Shards>,
) -> Result<Env, NodeError> {
    // A session id serves only as a source of random bytes here.
    let seed = SessionId::random().map_err(NodeError::Random)?.bytes();
    let seed = u64::from_le_bytes(seed[..8].try_into().expect("the slice has 8 bytes"));
    let mut env =
        Env::new(NodeId::new(config.node.id), &config.node.data_dir, Arc::clone(clock), seed);
    env.durability = config.node.durability;
    env.members = config.node.members();
    env.transport = transport.cloned();
    // Notice changes of the access policy that are in the log but not yet applied, so that clients
    // are not served under outdated rules. A node without a transport needs no such check: it
    // serves no client until it has replayed its log.
    #[cfg(feature = "quic")]
    if let Some(shards) = shards.filter(|_| transport.is_some()).cloned() {
        env.on_unapplied = Some(Arc::new(move |frame| shards.expect_policy_of(frame)));
    }
    Ok(env)
}

/// Opens the configured driver. An error in its settings includes their location in the file.
///
/// Changes `config` to memory durability if the driver leaves no data directory on the real disk.
async fn open_driver(
    config: &mut Config,
    registry: &Registry,
    env: Env,
    machine: Box<dyn StateMachine>,
) -> Result<Arc<dyn Backend>, NodeError> {
    let kind = &config.driver.kind;
    // The driver parses its own table, such as `[driver.raft]`.
    let (table, location) = config.erased_table("driver", kind);
    let opened = registry.open(kind, table, env, machine).await;
    let backend = opened.map_err(|error| match (error, location) {
        (RegistryError::Open(error), _) => NodeError::Open(error),
        (RegistryError::Config { problem, .. }, Some(location)) => {
            config.problem_at(location.span(), problem.trim()).into()
        }
        (error, _) => config.problem_with("driver.kind", error.to_string()).into(),
    })?;
    if !config.node.data_dir.is_dir() {
        // The driver has not created the data directory, for example because it uses a simulated
        // disk. The node must then not write its own files there.
        config.node.durability = Durability::Memory;
    }
    Ok(backend)
}

/// Returns the task that reloads the TLS files of the transport when they change.
#[cfg(feature = "quic")]
fn follow_renewals(
    renewals: Renewals,
    network: &Arc<crate::network::Network>,
    reports: &Arc<Reports>,
) -> impl Future<Output = ()> + use<> {
    // A weak reference, so that the task does not keep the transport of a dropped node open.
    let network = Arc::downgrade(network);
    let report = reports.of(crate::problem_kind::ProblemKind::CertificateReloadFailed);
    let reload = move || {
        network.upgrade().map_or(Ok(()), |network| crate::network::reload(&network, &report))
    };
    renewals.follow("the node", reload)
}

/// Checks `node.cluster` against the TLS certificate, or takes it from there if it is unset.
#[cfg_attr(
    not(feature = "quic"),
    allow(unused_variables, reason = "only certificates have a cluster id")
)]
fn reconcile_cluster(config: &mut Config, transport: &Arc<dyn Transport>) -> Result<(), NodeError> {
    #[cfg(feature = "quic")]
    if let Some(network) = crate::network::transport(transport) {
        let certified = network.status().subject.cluster();
        let configured = config.node.cluster_id();
        crate::network::check_cluster(configured, certified).map_err(|error| {
            NodeError::Transport { kind: network.kind().into(), problem: error.to_string() }
        })?;
        if configured.is_none() {
            config.node.cluster = certified.to_string();
        }
    }
    Ok(())
}

/// Waits until the backend is ready, and closes it on failure.
async fn ready_or_close(
    backend: Arc<dyn Backend>,
    clock: &dyn Clock,
    within: Duration,
) -> Result<Arc<dyn Backend>, NodeError> {
    if within.is_zero() {
        return Ok(backend);
    }
    let Err(error) = wait_for_replay(&backend, clock, within).await else {
        return Ok(backend);
    };
    let status = backend.status();
    // `error` already describes the failure, and even a failed close releases the directory.
    let _ = backend.close().await;
    Err(match error {
        ReadError::Timeout => {
            let progress = status.groups.first().map(|group| (group.applied, group.committed));
            let (applied, committed) = progress.unwrap_or_default();
            let reason = match status.health {
                Health::Waiting { reason } => reason,
                _ => "it was still replaying its log".into(),
            };
            NodeError::NotReady { within, reason, applied, committed }
        }
        // The owner of the node may see the cause of a halt, which callers do not get.
        error => {
            let halt = status.groups.into_iter().find_map(|group| group.halt);
            NodeError::Stopped(halt.map_or(error, |cause| ReadError::Faulted { cause }))
        }
    })
}
