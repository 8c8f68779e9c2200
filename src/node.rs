//! An embedded node and its builder.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use quorate_events::EventStore;
use quorate_lock::Locks;
use quorate_replicator::{
    Clock, CloseError, Consistency, Env, EventStream, GroupId, Health, MonotonicClock, NodeId,
    OpenError, ReadError, Registry, RegistryError, Replicator, ReplicatorExt as _, Session,
    SessionId, StateMachine, Status, Transport,
};
use quorate_shard::{Kv, Shards, ShardsBuilder};

use crate::builtin;
use crate::transports::{OpenParams, Transports};
use crate::{CloseReport, Config, ConfigError, LeadershipWatch, close};

/// A node embedded in this program. It replicates, stores and applies frames, and serves reads.
///
/// `S` is [`Namespaces`] for the built-in key-value store, or `()` for a custom state machine.
///
/// Dropping the node without calling [`close`](Self::close) loses no accepted frames, but the data
/// directory is only released some time later.
///
/// ```
/// # tokio::runtime::Builder::new_current_thread().enable_all().build()?.block_on(async {
/// use quorate::{Config, Node, ShardKey};
/// use quorate::kv::{PutOptions, ReadOptions};
///
/// let node = Node::open(Config::in_memory()).await?;
/// let settings = ShardKey::new("acme", "settings")?;
/// let put = node.kv().put(&settings, b"colour", b"green", PutOptions::default()).await?;
/// let got = node.kv().get(&settings, b"colour", ReadOptions::default()).await?;
/// assert_eq!(got.entry.unwrap().modified, put.revision);
/// node.close().await?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// # })?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
pub struct Node<S = Namespaces> {
    replicator: Arc<dyn Replicator>,
    transport: Option<Arc<dyn Transport>>,
    clock: Arc<dyn Clock>,
    /// The locks to close with the node; `None` with a custom state machine.
    locks: Option<Locks>,
    state: S,
}

/// The state of a node that runs the built-in key-value store.
#[derive(Debug)]
pub struct Namespaces {
    kv: Kv,
    locks: Locks,
    event_store: EventStore,
    shards: Shards,
}

impl Node<Namespaces> {
    /// Opens a key-value node with the drivers of [`builtin`].
    ///
    /// Waits until the node has applied all previously accepted frames and is ready to serve.
    /// [`NodeConfig::open_within`](crate::NodeConfig) limits the wait.
    ///
    /// # Errors
    ///
    /// Fails if the configuration is invalid, the driver or transport cannot start, or the node
    /// does not become ready. Nothing is left running.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future cancels the startup. The data directory stays locked until the work
    /// already in progress has finished.
    pub async fn open(config: Config) -> Result<Self, NodeError> {
        NodeBuilder::new(config).open().await
    }

    /// Returns the key-value store. The handle and its clones share one session.
    pub fn kv(&self) -> &Kv {
        &self.state.kv
    }

    /// Returns the lock service, which uses its own session.
    pub fn locks(&self) -> &Locks {
        &self.state.locks
    }

    /// Returns the event store, which shares the session of [`kv`](Self::kv).
    pub fn event_store(&self) -> &EventStore {
        &self.state.event_store
    }

    /// Returns the locally applied state of the namespaces.
    pub fn shards(&self) -> &Shards {
        &self.state.shards
    }

    /// Starts serving clients on the address that peers connect to.
    ///
    /// The node refuses clients before this call, and again once it is closed or dropped.
    ///
    /// # Errors
    ///
    /// Fails if the node does not use the QUIC transport.
    #[cfg(feature = "quic")]
    pub fn serve_clients(&self) -> Result<(), NodeError> {
        let service =
            quorate_client::Service::new(Arc::clone(&self.replicator), &self.state.shards);
        self.quic()?.serve_clients(Arc::new(service));
        Ok(())
    }
}

impl Node<()> {
    /// Opens a node with a custom state machine and the drivers of [`builtin`].
    ///
    /// Waits until the node has applied all previously accepted frames and is ready to serve.
    /// [`NodeConfig::open_within`](crate::NodeConfig) limits the wait.
    ///
    /// # Errors
    ///
    /// Fails if the configuration is invalid, the driver or transport cannot start, or the node
    /// does not become ready. Nothing is left running.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future cancels the startup. The data directory stays locked until the work
    /// already in progress has finished.
    pub async fn open_with(config: Config, machine: impl StateMachine) -> Result<Self, NodeError> {
        NodeBuilder::new(config).open_with(machine).await
    }
}

impl<S> Node<S> {
    /// Returns the replicator, the driver-independent interface for proposing frames.
    pub fn replicator(&self) -> &Arc<dyn Replicator> {
        &self.replicator
    }

    /// Returns the transport that connects the node to its peers, if there is one.
    pub fn transport(&self) -> Option<&Arc<dyn Transport>> {
        self.transport.as_ref()
    }

    /// Creates a session. Each payload proposed through it is applied at most once.
    ///
    /// # Errors
    ///
    /// Fails if the system's random source is unavailable.
    pub fn session(&self) -> std::io::Result<Session> {
        Session::new(Arc::clone(&self.replicator))
    }

    /// Waits until the node has applied all frames that were accepted before it was opened.
    ///
    /// [`open`](Node::open) already waits for this, unless `node.open_within` is zero. A node with
    /// a full disk counts as ready: it serves reads, and refuses proposals with an explanation.
    ///
    /// # Errors
    ///
    /// Returns [`ReadError::Timeout`] if the node is not ready in time. Any other error explains
    /// why the node cannot serve.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: waiting has no side effects.
    pub async fn ready(&self, within: Duration) -> Result<(), ReadError> {
        wait_for_replay(&self.replicator, &*self.clock, within).await
    }

    /// Returns the current status of the node.
    pub fn status(&self) -> Status {
        self.replicator.status()
    }

    /// Returns the events of the node from now on.
    ///
    /// Call this before [`status`](Self::status), or a change between the two calls is missed.
    pub fn events(&self) -> EventStream {
        self.replicator.events()
    }

    /// Watches the leadership of `group`. Returns `None` if the node has no such group.
    pub fn watch_leadership(&self, group: GroupId) -> Option<LeadershipWatch> {
        LeadershipWatch::new(&self.replicator, group)
    }

    /// Reloads the configured TLS certificate files. Only new connections use the new certificates.
    ///
    /// # Errors
    ///
    /// Fails if the node does not use the QUIC transport, or the files do not contain a valid
    /// identity for this node. The current identity then stays in use.
    #[cfg(feature = "quic")]
    pub fn reload_certificates(&self) -> Result<(), NodeError> {
        self.quic()?.reload().map_err(|error| NodeError::Transport {
            kind: "quic".into(),
            problem: error.to_string(),
        })
    }

    /// Returns the QUIC transport's connections, refusals, and TLS certificate expiry times.
    ///
    /// # Errors
    ///
    /// Fails if the node does not use the QUIC transport.
    #[cfg(feature = "quic")]
    pub fn quic_status(&self) -> Result<crate::quic::QuicStatus, NodeError> {
        Ok(self.quic()?.status())
    }

    #[cfg(feature = "quic")]
    fn quic(&self) -> Result<Arc<quorate_transport_quic::QuicTransport>, NodeError> {
        self.transport().and_then(crate::quic::transport).ok_or_else(|| NodeError::Transport {
            kind: "quic".into(),
            problem: "not enabled on this node; set transport.kind = \"quic\"".into(),
        })
    }

    /// Shuts the node down and releases its data directory. It may be called again.
    ///
    /// The node first [closes its locks](Locks::close), and transfers the groups that it leads to
    /// other voters. Together these steps take at most two seconds.
    ///
    /// # Errors
    ///
    /// The node had stopped because of a fault. It is closed nevertheless.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the node closes without waiting for locks and transfers. Call
    /// again to await the end.
    pub async fn close(&self) -> Result<(), CloseError> {
        self.close_with_report().await.map(drop)
    }

    /// Like [`close`](Self::close), and reports which nodes took over the leadership.
    ///
    /// # Errors
    ///
    /// See [`close`](Self::close).
    ///
    /// # Cancel safety
    ///
    /// See [`close`](Self::close).
    pub async fn close_with_report(&self) -> Result<CloseReport, CloseError> {
        let Self { replicator, transport, locks, clock, .. } = self;
        close::close(&**replicator, transport.as_deref(), locks.as_ref(), &**clock).await
    }
}

impl<S> Drop for Node<S> {
    fn drop(&mut self) {
        // Break the reference cycle between client service, replicator and transport.
        #[cfg(feature = "quic")]
        if let Ok(quic) = self.quic() {
            quic.refuse_clients();
        }
    }
}

impl<S: fmt::Debug> fmt::Debug for Node<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node")
            .field("replicator", &self.replicator)
            .field("state", &self.state)
            .finish()
    }
}

/// Builds a node with custom drivers, transports, shard services or a custom clock.
#[derive(Debug)]
pub struct NodeBuilder {
    config: Config,
    registry: Option<Registry>,
    transports: Transports,
    transport: Option<Arc<dyn Transport>>,
    clock: Arc<dyn Clock>,
    shards: ShardsBuilder,
}

impl NodeBuilder {
    /// Creates a builder with the drivers and transports of [`builtin`].
    pub fn new(config: Config) -> Self {
        Self {
            registry: None,
            transports: builtin::transports(),
            transport: None,
            clock: Arc::new(MonotonicClock::new()),
            shards: builtin::shards(),
            config,
        }
    }

    /// Uses the drivers in `registry` instead of those of [`builtin`].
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
        self.shards = shards;
        self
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
        let shards = std::mem::replace(&mut self.shards, Shards::builder());
        let (machine, shards) = shards.build();
        let clock = Arc::clone(&self.clock);
        let (replicator, transport) = self.open_replicator(Box::new(machine)).await?;
        let session = Session::new(Arc::clone(&replicator)).map_err(NodeError::Random)?;
        let kv = Kv::new(Arc::new(session), &shards);
        let locks = Locks::new(kv.clone()).map_err(NodeError::Random)?;
        let event_store = EventStore::new(kv.clone());
        let state = Namespaces { kv, locks: locks.clone(), event_store, shards };
        Ok(Node { replicator, transport, clock, locks: Some(locks), state })
    }

    /// Opens a node with a custom state machine.
    ///
    /// # Errors
    ///
    /// See [`Node::open`].
    ///
    /// # Cancel safety
    ///
    /// See [`Node::open`].
    pub async fn open_with(self, machine: impl StateMachine) -> Result<Node<()>, NodeError> {
        let clock = Arc::clone(&self.clock);
        let (replicator, transport) = self.open_replicator(Box::new(machine)).await?;
        Ok(Node { replicator, transport, clock, locks: None, state: () })
    }

    async fn open_replicator(
        self,
        machine: Box<dyn StateMachine>,
    ) -> Result<(Arc<dyn Replicator>, Option<Arc<dyn Transport>>), NodeError> {
        let Self { mut config, registry, transports, transport, clock, shards: _ } = self;
        config.check()?;
        match &registry {
            Some(registry) => check_names(&config, registry, &transports)?,
            None => check_names(&config, &builtin::registry(&config), &transports)?,
        }

        let node = NodeId::new(config.node.id);
        let members = config.node.members();
        let transport = match transport {
            Some(transport) => Some(transport),
            None => open_transport(&config, &transports, node, members.clone()).await?,
        };
        let opened = async {
            if let Some(transport) = &transport {
                reconcile_cluster(&mut config, transport)?;
            }
            // The registry copies `node.cluster`, which the previous step may have set.
            let registry = registry.unwrap_or_else(|| builtin::registry(&config));
            let seed = SessionId::random().map_err(NodeError::Random)?.bytes();
            let seed = u64::from_le_bytes(seed[..8].try_into().expect("the slice has 8 bytes"));
            let mut env = Env::new(node, &config.node.data_dir, Arc::clone(&clock), seed);
            env.durability = config.node.durability;
            env.members = members;
            env.transport = transport.clone();
            let kind = &config.driver.kind;
            let (table, location) = config.erased_table("driver", kind);
            let opened = registry.open(kind, table, env, machine).await;
            let replicator = opened.map_err(|error| match (error, location) {
                (RegistryError::Open(error), _) => NodeError::Open(error),
                (RegistryError::Config { problem, .. }, Some(location)) => {
                    config.problem_at(location.span(), problem.trim()).into()
                }
                (error, _) => config.problem_with("driver.kind", error.to_string()).into(),
            })?;
            ready_or_close(replicator, &*clock, config.node.open_within).await
        };
        match opened.await {
            Ok(replicator) => Ok((replicator, transport)),
            Err(error) => {
                if let Some(transport) = transport {
                    transport.close().await;
                }
                Err(error)
            }
        }
    }
}

/// Checks `node.cluster` against the TLS certificate, or takes it from there if it is unset.
#[cfg_attr(not(feature = "quic"), allow(unused_variables, reason = "only QUIC has a cluster id"))]
fn reconcile_cluster(config: &mut Config, transport: &Arc<dyn Transport>) -> Result<(), NodeError> {
    #[cfg(feature = "quic")]
    if let Some(quic) = crate::quic::transport(transport) {
        let certified = quic.status().subject.cluster();
        match config.node.cluster_id() {
            None => config.node.cluster = certified.to_string(),
            Some(cluster) if cluster == certified => {}
            Some(cluster) => {
                let problem = format!(
                    "the TLS certificate belongs to cluster {certified}, but node.cluster is \
                     {cluster}; use the certificate that was created with this configuration"
                );
                return Err(NodeError::Transport { kind: "quic".into(), problem });
            }
        }
    }
    Ok(())
}

/// Waits until the replicator is ready, and closes it on failure.
async fn ready_or_close(
    replicator: Arc<dyn Replicator>,
    clock: &dyn Clock,
    within: Duration,
) -> Result<Arc<dyn Replicator>, NodeError> {
    if within.is_zero() {
        return Ok(replicator);
    }
    let Err(error) = wait_for_replay(&replicator, clock, within).await else {
        return Ok(replicator);
    };
    let status = replicator.status();
    // `error` already describes the failure, and even a failed close releases the directory.
    let _ = replicator.close().await;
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
        error => NodeError::Stopped(error),
    })
}

/// Waits until all previously accepted frames are applied. Read barriers avoid polling for this.
async fn wait_for_replay(
    replicator: &Arc<dyn Replicator>,
    clock: &dyn Clock,
    within: Duration,
) -> Result<(), ReadError> {
    let deadline = clock.now().saturating_add(within);
    for shard in replicator.shard_of_each_group() {
        let left = deadline.saturating_sub(clock.now());
        replicator.read_barrier(&shard, Consistency::Linearizable, left).await?;
    }
    Ok(())
}

async fn open_transport(
    config: &Config,
    transports: &Transports,
    node: NodeId,
    members: Vec<NodeId>,
) -> Result<Option<Arc<dyn Transport>>, NodeError> {
    let kind = &config.transport.kind;
    let opening = {
        let (table, location) = config.erased_table("transport", kind);
        let params = OpenParams { directory: config.directory(), node, members };
        transports.prepare(kind, table, params).map_err(|problem| match location {
            Some(location) => config.problem_at(location.span(), problem.trim()),
            None => config.problem_with("transport.kind", problem),
        })?
    };
    let Some(opening) = opening else { return Ok(None) };
    let transport =
        opening.await.map_err(|problem| NodeError::Transport { kind: kind.clone(), problem })?;
    Ok(Some(transport))
}

/// Checks that every driver and transport named in the configuration is known.
pub(crate) fn check_names(
    config: &Config,
    registry: &Registry,
    transports: &Transports,
) -> Result<(), ConfigError> {
    if let Err(unregistered) = registry.check(&config.driver.kind) {
        return Err(config.problem_with("driver.kind", format!("names an {unregistered}")));
    }
    for (name, location) in config.plugged_names("driver") {
        // The table of a driver that was left out of this build may stay in the file.
        if let Err(unregistered) = registry.check(&name)
            && unregistered.way_out.is_none()
        {
            return Err(config.problem_at(location, unregistered.to_string()));
        }
    }
    if let Err(problem) = transports.check(&config.transport.kind) {
        return Err(config.problem_with("transport.kind", format!("names an {problem}")));
    }
    for (name, location) in config.plugged_names("transport") {
        if !transports.knows(&name)
            && let Err(problem) = transports.check(&name)
        {
            return Err(config.problem_at(location, problem));
        }
    }
    Ok(())
}

/// An error from opening or managing a node.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum NodeError {
    /// The configuration is invalid.
    #[error(transparent)]
    Config(#[from] ConfigError),
    /// The driver could not open.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// The transport could not open.
    #[error("transport {kind}: {problem}")]
    Transport {
        /// The name of the transport.
        kind: String,
        /// The problem and how to fix it.
        problem: String,
    },
    /// The node did not become ready in time, and was closed.
    #[error(
        "the node was not ready within {within:?}: {reason}; it had applied {applied} of \
         {committed} batches; to wait longer, increase node.open_within"
    )]
    NotReady {
        /// The timeout that expired.
        within: Duration,
        /// Why the node was not ready.
        reason: String,
        /// The index of the last applied batch.
        applied: u64,
        /// The index of the last batch known to be decided.
        committed: u64,
    },
    /// The node stopped while replaying its log, and was closed.
    #[error(transparent)]
    Stopped(ReadError),
    /// The system has no random source.
    #[error("no random source: {0}")]
    Random(std::io::Error),
    /// A driver switch failed.
    #[cfg(feature = "hosted")]
    #[error(transparent)]
    Switch(quorate_host::SwitchError),
}

#[cfg(feature = "hosted")]
impl From<quorate_host::SwitchError> for NodeError {
    fn from(error: quorate_host::SwitchError) -> Self {
        match error {
            quorate_host::SwitchError::Open(error) => Self::Open(error),
            error => Self::Switch(error),
        }
    }
}
