//! An embedded node.

mod frames;

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

#[cfg(feature = "quic")]
use quorate_client::{Authorizer, Service};
use quorate_events::EventStore;
use quorate_lock::Locks;
use quorate_replicator::own_disk::Readers;
use quorate_replicator::{
    AdminError, BackupMetrics, Clock, CloseError, Consistency, Durability, ErrorKind, EventStream,
    GroupId, GroupStatus, Metrics, ReadError, Replicator, ReplicatorExt as _, Session, Status,
    Transport,
};
use quorate_shard::access::{Access, Caller};
use quorate_shard::moves::Moves;
use quorate_shard::state::{Emits, Replicated, TypeStatus};
use quorate_shard::{Kv, Shards};
use quorate_state::database::{self, Database, LocalQueries};
use quorate_state::{Activator, EffectHandler, State, Types, run_effects_until};
#[cfg(feature = "watch")]
use quorate_watch::{Watch, WatchError, WatchOptions};

use crate::close::LastCheckpoint;
use crate::cold::Cooler;
use crate::dropped_nodes::Directory;
use crate::problem_kind::ProblemKind;
use crate::problems::{Problems, Reports};
use crate::revocations::Revocations;
use crate::tasks::Tasks;
use crate::{CloseReport, LeadershipWatch, Measurement, NodeError, close};

/// A node embedded in this program. It replicates, stores and applies frames, and serves reads.
///
/// `S` is [`Namespaces`] for the built-in key-value store, or `()` for a custom state machine. A
/// reference or an `Arc` of either coerces to one of `Node<dyn Debug + Send + Sync>`.
///
/// Dropping the node without calling [`close`](Self::close) loses no accepted frames. The data
/// directory is released some time later, for which the next `open` in this process waits. A clone
/// of one of its handles, such as its [`Kv`], keeps a dropped node running.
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
pub struct Node<S: ?Sized = Namespaces> {
    replicator: Arc<dyn Replicator>,
    transport: Option<Arc<dyn Transport>>,
    clock: Arc<dyn Clock>,
    /// Numbers the frames of [`frame`](Self::frame).
    session: Session,
    /// The locks to close with the node; `None` with a custom state machine.
    locks: Option<Locks>,
    cooler: Option<Cooler>,
    /// `None` without replicated types or a database.
    activator: Option<Activator>,
    /// `None` unless the state machine has a database.
    database: Option<Arc<database::Link>>,
    /// The client of the store that a custom machine wraps, or that guards its database.
    guards: Option<Kv>,
    problems: Arc<Problems>,
    revocations: Arc<Revocations>,
    tasks: Tasks,
    operators: Vec<String>,
    directory: Directory,
    #[cfg(feature = "quic")]
    life: Arc<crate::life::Life>,
    /// `None` unless the node has a cluster's secret.
    #[cfg(all(feature = "raft", feature = "quic"))]
    renewer: Option<Arc<crate::forming::Renewer>>,
    #[cfg_attr(not(feature = "quic"), allow(dead_code, reason = "only servers have principals"))]
    access_staleness_max: Duration,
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

/// The parts of an open node that do not depend on its state machine.
pub(crate) struct Opened {
    pub(crate) replicator: Arc<dyn Replicator>,
    pub(crate) transport: Option<Arc<dyn Transport>>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) reports: Arc<Reports>,
    pub(crate) revocations: Arc<Revocations>,
    pub(crate) tasks: Tasks,
    pub(crate) operators: Vec<String>,
    pub(crate) directory: Directory,
    #[cfg(feature = "quic")]
    pub(crate) life: Arc<crate::life::Life>,
    #[cfg(all(feature = "raft", feature = "quic"))]
    pub(crate) renewer: Option<Arc<crate::forming::Renewer>>,
}

impl Node<()> {
    /// `readers` are those of the state machine's databases, and `guards` has its access rules.
    pub(crate) fn without_services(
        opened: Opened,
        readers: Option<Arc<dyn Readers>>,
        guards: Option<Shards>,
        access_staleness_max: Duration,
    ) -> Result<Self, NodeError> {
        let Opened { mut replicator, transport, clock, reports, .. } = opened;
        let (mut database, mut activator) = (None, None);
        if let Some(guards) = &guards {
            replicator = Arc::new(Caller::embedded(replicator, guards));
        }
        let kv = guards.as_ref().map(|guards| new_kv(&replicator, guards)).transpose()?;
        if let Some(((readers, guards), kv)) = readers.zip(guards.as_ref()).zip(kv.clone()) {
            let queries = Arc::new(LocalQueries::new(Arc::clone(&replicator), readers));
            database = Some(Arc::new(database::Link { kv, queries }));
            let (kv, report) =
                (new_kv(&replicator, guards)?, reports.of(ProblemKind::TypeNotActive));
            activator = Some(match guards.types().iter().any(|it| it.program_version > 1) {
                true => Activator::start(kv, report),
                false => Activator::start_later(kv, report),
            });
        } else if let Some(store) = guards.as_ref().filter(|it| !it.types().is_empty()) {
            activator = Some(Activator::start(
                new_kv(&replicator, store)?,
                reports.of(ProblemKind::TypeNotActive),
            ));
        }
        let problems = Arc::new(Problems {
            replicator: Arc::clone(&replicator),
            transport: transport.clone(),
            shards: guards,
            reports,
        });
        Ok(Self {
            session: Session::new(Arc::clone(&replicator)).map_err(NodeError::Random)?,
            replicator,
            transport,
            clock,
            database,
            guards: kv,
            locks: None,
            cooler: None,
            activator,
            problems,
            revocations: opened.revocations,
            tasks: opened.tasks,
            operators: opened.operators,
            directory: opened.directory,
            #[cfg(feature = "quic")]
            life: opened.life,
            #[cfg(all(feature = "raft", feature = "quic"))]
            renewer: opened.renewer,
            access_staleness_max,
            state: (),
        })
    }

    /// Returns the database of the group of `namespace`, on a node that was opened with a
    /// [`database::Machine`]. All handles of a node share one session.
    pub fn database<D: Database>(&self, namespace: &crate::ShardKey) -> database::Handle<D> {
        database::Handle::new(self.database.clone(), namespace)
    }
}

impl Node<Namespaces> {
    /// Starts the built-in services on `shards`, the state of the replicator's state machine.
    pub(crate) fn with_services(
        opened: Opened,
        shards: Shards,
        cooler: Option<Cooler>,
        access_staleness_max: Duration,
    ) -> Result<Self, NodeError> {
        let Opened { replicator, transport, clock, reports, .. } = opened;
        let replicator: Arc<dyn Replicator> = Arc::new(Caller::embedded(replicator, &shards));
        let kv = new_kv(&replicator, &shards)?;
        let locks = Locks::new(kv.clone()).map_err(NodeError::Random)?;
        let event_store = EventStore::new(kv.clone());
        let mut activator = None;
        if !shards.types().is_empty() {
            // Its own session ends with the task.
            let kv = new_kv(&replicator, &shards)?;
            activator = Some(Activator::start(kv, reports.of(ProblemKind::TypeNotActive)));
        }
        let problems = Arc::new(Problems {
            replicator: Arc::clone(&replicator),
            transport: transport.clone(),
            shards: Some(shards.clone()),
            reports,
        });
        #[cfg(feature = "quic")]
        problems.reports.measurements.set("accounts", Arc::new(measure_accounts(shards.clone())));
        let state = Namespaces { kv, locks: locks.clone(), event_store, shards };
        Ok(Self {
            session: Session::new(Arc::clone(&replicator)).map_err(NodeError::Random)?,
            replicator,
            transport,
            clock,
            locks: Some(locks),
            cooler,
            activator,
            database: None,
            guards: None,
            problems,
            revocations: opened.revocations,
            tasks: opened.tasks,
            operators: opened.operators,
            directory: opened.directory,
            #[cfg(feature = "quic")]
            life: opened.life,
            #[cfg(all(feature = "raft", feature = "quic"))]
            renewer: opened.renewer,
            access_staleness_max,
            state,
        })
    }

    /// Returns the key-value store. The handle and its clones share one session.
    pub fn kv(&self) -> &Kv {
        &self.state.kv
    }

    /// Starts a watch of a namespace's keys.
    ///
    /// # Errors
    ///
    /// See [`Watch::start`].
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: it has no effect.
    #[cfg(feature = "watch")]
    pub async fn watch(
        &self,
        shard: &crate::ShardKey,
        options: WatchOptions,
    ) -> Result<Watch, WatchError> {
        Watch::start(self.kv(), shard, options).await
    }

    /// Returns the value of a [registered](crate::NodeBuilder::register) type in a namespace. The
    /// handle shares the session of [`kv`](Self::kv).
    pub fn state<T: Replicated>(&self, namespace: &crate::ShardKey) -> State<T> {
        State::new(self.kv().clone(), namespace)
    }

    /// Runs `handler` for the [effects](crate::state::Emits) of `T`, until the node is closed.
    ///
    /// Call this in several processes. They elect one, which runs each effect at least once, in
    /// order within its namespace, and repeats one that fails. At a failover, two may overlap.
    ///
    /// # Errors
    ///
    /// The nodes lack the type, or the lock service.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: the running effects are dropped, and run again later.
    pub async fn run_effects<T: Emits>(
        &self,
        handler: impl EffectHandler<T::Effect>,
    ) -> Result<(), crate::Error> {
        self.run_effects_until::<T>(handler, std::future::pending()).await
    }

    /// Like [`run_effects`](Self::run_effects), until `stop` completes. The running calls then get
    /// five seconds to finish, so that the next runner does not repeat them.
    ///
    /// # Errors
    ///
    /// As `run_effects`.
    ///
    /// # Cancel safety
    ///
    /// As `run_effects`.
    pub async fn run_effects_until<T: Emits>(
        &self,
        handler: impl EffectHandler<T::Effect>,
        stop: impl Future<Output = ()>,
    ) -> Result<(), crate::Error> {
        let report = self.problems.reports.of(ProblemKind::EffectFailing);
        run_effects_until::<T>((self.kv().clone(), self.locks().clone()), handler, report, stop)
            .await
    }

    /// Returns the versions of the cluster's replicated types.
    pub fn types(&self) -> Types {
        Types::new(self.kv().clone())
    }

    /// Returns the lock service, which uses its own session.
    pub fn locks(&self) -> &Locks {
        &self.state.locks
    }

    /// Returns the event store, which shares the session of [`kv`](Self::kv).
    pub fn event_store(&self) -> &EventStore {
        &self.state.event_store
    }

    /// Returns a mover of namespaces. It trusts this node, also under driver `quorum`.
    pub fn moves(&self) -> Moves {
        Moves::new(self.kv().clone()).trusting_node()
    }

    /// Returns a client for the access policy.
    ///
    /// The embedding program has every right, except under driver `quorum`.
    pub fn access(&self) -> Access {
        Access::new(self.kv().clone())
    }

    /// Returns the locally applied state of the namespaces.
    pub fn shards(&self) -> &Shards {
        &self.state.shards
    }

    /// Returns the node as `principal` may use it, for a server that authenticates its own clients.
    ///
    /// The node's other handles have every right.
    #[cfg(feature = "quic")]
    pub fn authorizer(&self, principal: &str) -> Authorizer {
        self.any_authorizer(principal).expect("the node has shards")
    }
}

impl<S: ?Sized> Node<S> {
    /// Lets a single node activate its types, so that even its first call meets their versions and
    /// defaults. A cluster serves the old versions until all members have the new ones.
    pub(crate) async fn upgrade_types_if_alone(&self) {
        // A database needs no activation of its first version.
        let is_outdated = |it: &TypeStatus| match it.is_database {
            true => !it.is_current && it.active_version.is_some(),
            false => !it.is_defined(),
        };
        if let Some(activator) = &self.activator
            && self.problems.shards.iter().flat_map(Shards::types).any(|it| is_outdated(&it))
            && self.replicator.status().groups.iter().all(is_alone)
        {
            activator.settled().await;
        }
    }

    /// Returns the client for the access policy and the types of a custom machine, if it has a
    /// database or wraps the built-in store.
    #[doc(hidden)]
    pub fn guards(&self) -> Option<&Kv> {
        self.guards.as_ref()
    }

    /// Like [`authorizer`](Node::authorizer), or `None` with a low-level state machine.
    #[cfg(feature = "quic")]
    #[doc(hidden)]
    pub fn any_authorizer(&self, principal: &str) -> Option<Authorizer> {
        let (replicator, shards) = (Arc::clone(&self.replicator), self.problems.shards.as_ref()?);
        Some(Authorizer::new(replicator, shards, principal, self.access_staleness_max))
    }

    /// Starts serving clients on the address that peers connect to.
    ///
    /// The node refuses clients before this call, and again once it is closed or dropped.
    ///
    /// A node with a database or a low-level state machine refuses the requests of keys, locks and
    /// events. The latter has no access rules: every client TLS certificate grants full access.
    ///
    /// # Errors
    ///
    /// Fails if the node does not use a network transport.
    #[cfg(feature = "quic")]
    pub fn serve_clients(&self) -> Result<(), NodeError> {
        let replicator = Arc::clone(&self.replicator);
        let service = match &self.problems.shards {
            Some(shards) => {
                Service::new(replicator, shards).access_staleness_max(self.access_staleness_max)
            }
            None => Service::for_custom_machine(replicator),
        };
        let network = self.network()?;
        let service = service
            .queries(self.database.as_ref().map(|link| Arc::clone(&link.queries)))
            .problems(Arc::clone(&self.problems) as _)
            .addresses(&network)
            .operators(self.operators.clone())
            .life_cycle(self.life.cycle.clone());
        network.serve_clients(Arc::new(service));
        Ok(())
    }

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
        #[cfg(feature = "quic")]
        let deadline = self.clock.now().saturating_add(within);
        wait_for_replay(&self.replicator, &*self.clock, within).await?;
        #[cfg(feature = "quic")]
        self.life.settle(deadline.saturating_sub(self.clock.now())).await;
        Ok(())
    }

    /// Returns the stage of the node, which determines the requests that its ports may serve.
    #[cfg(feature = "quic")]
    #[doc(hidden)]
    pub fn life_cycle(&self) -> &crate::LifeCycle {
        &self.life.cycle
    }

    /// Waits until durable checkpoints cover everything that this node has applied so far.
    ///
    /// A restart then replays none of these frames, which `docs/upgrade.md` relies on. Call
    /// [`ready`](Self::ready) first to include the writes that other nodes have acknowledged.
    ///
    /// Nodes make checkpoints by themselves, so do not call this periodically. Under driver
    /// `quorum`, validators attest a snapshot only if their checkpoints have the same index. A
    /// lagging validator may therefore have to wait for the next regular checkpoint.
    ///
    /// # Errors
    ///
    /// The durability is `memory`, the node has stopped, or a checkpoint is not durable in time.
    ///
    /// # Cancel safety
    ///
    /// A dropped future leaves it unknown which groups make a checkpoint.
    pub async fn checkpoint(&self, within: Duration) -> Result<(), crate::Error> {
        self.replicator.checkpoint(within).await.map_err(|error| match error {
            // No retry can succeed.
            AdminError::Refused { .. }
                if self.replicator.status().durability == Durability::Memory =>
            {
                crate::Error::new(ErrorKind::Invalid, error)
            }
            error => error.into(),
        })
    }

    /// Returns the current status of the node, with its [problems](Status::problems).
    pub fn status(&self) -> Status {
        let mut status = self.replicator.status();
        status.has_operators = Some(!self.operators.is_empty());
        status.problems = self.problems.find(&status);
        #[cfg(feature = "quic")]
        {
            status.health = self.life.cycle.health(status.health);
        }
        if let Some(cause) = self.problems.reports.fault.get() {
            status.health = crate::Health::Faulted { cause: cause.clone() };
        }
        status
    }

    /// Returns the latencies, queue lengths and counters of the node.
    pub fn metrics(&self) -> Metrics {
        let mut metrics = self.replicator.metrics();
        metrics.backups = self.problems.reports.backups();
        metrics
    }

    /// Adds the numbers of `service` to `/metrics` and the status page, in place of its earlier
    /// ones. Each request for those calls `source`, which must not own the node.
    pub fn measure(
        &self,
        service: &str,
        source: impl Fn() -> Vec<Measurement> + Send + Sync + 'static,
    ) {
        self.problems.reports.measurements.set(service, Arc::new(source));
    }

    /// Returns the present numbers of all services that [`measure`](Self::measure), by name.
    pub fn measurements(&self) -> Vec<Measurement> {
        self.problems.reports.measurements.read()
    }

    /// Sets [`Metrics::backups`]. A schedule of backups calls this.
    pub fn report_backups(&self, backups: Option<BackupMetrics>) {
        self.problems.reports.set_backups(backups);
    }

    /// Records the outcome of a background task: why it failed, or `None` if it succeeded.
    ///
    /// The [status](Self::status) has the failure as a problem until the next report of this kind.
    pub fn report_problem(&self, kind: ProblemKind, message: Option<String>) {
        self.problems.reports.set(kind, message);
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

    /// Reloads the configured TLS certificate files, or the cluster's secret. Only new connections
    /// use the new certificates. The node also does this by itself, within seconds of a change.
    ///
    /// # Errors
    ///
    /// Fails if the node does not use a network transport, or the files do not contain a valid
    /// identity for this node. The current identity then stays in use.
    #[cfg(feature = "quic")]
    pub fn reload_certificates(&self) -> Result<(), NodeError> {
        let network = self.network()?;
        #[cfg(feature = "raft")]
        if let Some(renewer) = &self.renewer {
            let checked = renewer.check(std::time::SystemTime::now());
            return checked
                .map_err(|problem| NodeError::Transport { kind: network.kind().into(), problem });
        }
        let report = |message| self.report_problem(ProblemKind::CertificateReloadFailed, message);
        crate::network::reload(&network, report).map_err(|error| NodeError::Transport {
            kind: network.kind().into(),
            problem: error.to_string(),
        })
    }

    /// Returns the network transport's connections, refusals, and TLS certificate expiry times.
    ///
    /// # Errors
    ///
    /// Fails if the node does not use a network transport.
    #[cfg(feature = "quic")]
    pub fn network_status(&self) -> Result<crate::NetworkStatus, NodeError> {
        Ok(self.network()?.status())
    }

    /// Returns a receiver that follows the set of revoked TLS keys and clients.
    ///
    /// If your program runs its own server that accepts the cluster's certificates, check them with
    /// `tls::CertificateInfo::is_revoked`. Borrow the set only briefly, because a borrow blocks the
    /// node from updating it.
    pub fn revocations(&self) -> tokio::sync::watch::Receiver<BTreeSet<String>> {
        self.revocations.watch()
    }

    /// Returns the TLS identity of the node and each later one, if it has a network transport.
    #[cfg(feature = "quic")]
    #[doc(hidden)]
    pub fn identities(&self) -> Option<tokio::sync::watch::Receiver<Arc<crate::tls::Identity>>> {
        Some(self.network().ok()?.identities())
    }

    /// Former name of [`Self::network_status`].
    #[deprecated(note = "renamed to `network_status`")]
    #[cfg(feature = "quic")]
    pub fn quic_status(&self) -> Result<crate::NetworkStatus, NodeError> {
        self.network_status()
    }

    #[cfg(feature = "quic")]
    fn network(&self) -> Result<Arc<crate::network::Network>, NodeError> {
        self.transport().and_then(crate::network::transport).ok_or_else(|| NodeError::Transport {
            kind: "quic".into(),
            problem: "not enabled on this node; set transport.kind = \"quic\", or \"tcp\"".into(),
        })
    }

    /// Shuts the node down and releases its data directory. It may be called again.
    ///
    /// The node first [closes its locks](Locks::close), and transfers the groups that it leads to
    /// other voters. With types, it also makes a [checkpoint](Self::checkpoint). A member has two
    /// seconds for all that. A single node with types or a database has a minute for its
    /// checkpoint. The node then waits for a running call of the state machine, and for a second
    /// for the checkpoints that are in progress or cheap.
    ///
    /// # Errors
    ///
    /// The node had stopped because of a fault, or the checkpoint of a single node has failed. It
    /// is closed nevertheless.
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
        let Self { replicator, transport, locks, clock, cooler, activator, .. } = self;
        activator.iter().for_each(Activator::stop);
        let last_checkpoint = activator.as_ref().and_then(|_| {
            let status = replicator.status();
            match status.groups.iter().all(is_alone) {
                _ if status.durability != Durability::Disk => None,
                true => Some(LastCheckpoint::Required),
                false => self.database.is_none().then_some(LastCheckpoint::IfQuick),
            }
        });
        let report = close::close(
            &**replicator,
            transport.as_deref(),
            locks.as_ref(),
            &**clock,
            last_checkpoint,
        )
        .await;
        self.tasks.stop();
        self.directory.released();
        if let Some(cooler) = cooler {
            cooler.stop();
        }
        report
    }
}

const fn is_alone(group: &GroupStatus) -> bool {
    group.members.len() + group.learners.len() == 1
}

impl<S: ?Sized> Drop for Node<S> {
    fn drop(&mut self) {
        // Break the reference cycle between client service, replicator and transport.
        #[cfg(feature = "quic")]
        if let Ok(network) = self.network() {
            network.refuse_clients();
        }
    }
}

impl<S: fmt::Debug + ?Sized> fmt::Debug for Node<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node")
            .field("replicator", &self.replicator)
            .field("state", &&self.state)
            .finish()
    }
}

/// Creates a client with a session of its own.
fn new_kv(replicator: &Arc<dyn Replicator>, shards: &Shards) -> Result<Kv, NodeError> {
    let session = Session::new(Arc::clone(replicator)).map_err(NodeError::Random)?;
    Ok(Kv::new(Arc::new(session), shards))
}

/// Waits until all previously accepted frames are applied. Read barriers avoid polling for this.
pub(crate) async fn wait_for_replay(
    replicator: &Arc<dyn Replicator>,
    clock: &dyn Clock,
    within: Duration,
) -> Result<(), ReadError> {
    let deadline = clock.now().saturating_add(within);
    for shard in replicator.shard_of_each_active_group() {
        let left = deadline.saturating_sub(clock.now());
        replicator.read_barrier(&shard, Consistency::Linearizable, left).await?;
    }
    Ok(())
}

#[cfg(feature = "quic")]
fn measure_accounts(shards: Shards) -> impl Fn() -> Vec<Measurement> {
    move || {
        let accounts = shards.accountant::<crate::account::Accounts>();
        let mut all = vec![
            Measurement::counter(
                "quorate_account_waits",
                "Calls that waited, because their principal had used up its share of the node.",
                accounts.waits(),
            ),
            Measurement::counter(
                "quorate_account_evictions",
                "Stalled clients that were disconnected, because others needed their memory.",
                accounts.evictions(),
            ),
        ];
        all.retain(|it| it.value > 0);
        all
    }
}
