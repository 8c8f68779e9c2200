//! An embedded node.

// Rustdoc lists the methods in the order of these modules. The blank lines keep rustfmt from
// sorting them.
mod open;

mod frames;

mod services;

mod sessions;

mod status;

mod running;

mod servers;

mod shared;

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use quorate_replicator::support::own_disk::Readers;
use quorate_replicator::{
    Backend, BackendExt as _, Clock, Consistency, ReadError, Replicator, Session, Transport,
};
use quorate_services::events::EventStore;
use quorate_services::lock::Locks;
use quorate_services::state::{Activator, LocalQueries};
#[cfg(feature = "quic")]
use quorate_shard::ShardsInternals as _;
use quorate_shard::access::Caller;
use quorate_shard::state::TypeStatus;
use quorate_shard::{Kv, Shards};

use self::shared::{Shared, is_alone};
use crate::NodeError;
use crate::cold::Cooler;
use crate::dropped_nodes::Directory;
#[cfg(feature = "quic")]
use crate::measurement::Measurement;
use crate::problem_kind::ProblemKind;
use crate::problems::{Problems, Reports};
use crate::revocations::Revocations;
use crate::tasks::Tasks;

/// A node embedded in this program. It replicates, stores and applies frames, and serves reads.
///
/// `S` is [`Namespaces`] for the built-in key-value store, or `()` for a custom state machine. A
/// reference or an `Arc` of either coerces to one of `Node<dyn Debug + Send + Sync>`.
///
/// Dropping the node without calling [`close`](Self::close) loses no accepted frames. The data
/// directory is released some time later, and the next `open` in this process waits for that. A
/// dropped node keeps running while a clone of its [replicator](Self::replicator), or of a handle
/// such as its [`Kv`], exists.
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
    shared: Arc<Shared>,
    /// `shared` as a trait object, so that `replicator()` can return a reference.
    replicator: Arc<dyn Replicator>,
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
    pub(crate) backend: Arc<dyn Backend>,
    pub(crate) transport: Option<Arc<dyn Transport>>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) reports: Arc<Reports>,
    pub(crate) revocations: Arc<Revocations>,
    pub(crate) tasks: Tasks,
    pub(crate) operators: Vec<String>,
    pub(crate) administrators: crate::administrators::Administrators,
    pub(crate) directory: Directory,
    pub(crate) unstarted: Arc<crate::unstarted::Unstarted>,
    #[cfg(feature = "quic")]
    pub(crate) life: Arc<crate::stage_task::StageTask>,
    #[cfg(all(feature = "raft", feature = "quic"))]
    pub(crate) renewer: Option<Arc<crate::forming::Renewer>>,
}

impl<S> Node<S> {
    /// Wraps the parts that all nodes have, and the `state` that depends on the state machine.
    fn new(shared: Shared, state: S) -> Self {
        let shared = Arc::new(shared);
        Self { replicator: Arc::clone(&shared) as _, shared, state }
    }
}

impl Node<()> {
    /// Creates the node of a custom state machine, which has no key, lock or event service.
    ///
    /// `readers` run queries on the application's database, if the machine wraps one. `guards` is
    /// the built-in store that holds the machine's access rules and type versions, if it has one.
    /// `access_staleness_max` is the setting of that name in `[limits]`.
    pub(crate) fn without_services(
        opened: Opened,
        readers: Option<Arc<dyn Readers>>,
        guards: Option<Shards>,
        access_staleness_max: Duration,
    ) -> Result<Self, NodeError> {
        let Opened { mut backend, transport, clock, reports, .. } = opened;
        let (mut database, mut activator) = (None, None);
        // The program's own calls run as the root principal, which has all rights.
        if let Some(guards) = &guards {
            backend = Arc::new(Caller::embedded(backend, guards));
        }
        let kv = guards.as_ref().map(|guards| new_kv(&backend, guards)).transpose()?;
        // A database gets a link for commands and queries. A database or a replicated type also
        // needs the activator, which switches to a new version once all members have it.
        if let Some(((readers, guards), kv)) = readers.zip(guards.as_ref()).zip(kv.clone()) {
            let queries = Arc::new(LocalQueries::new(Arc::clone(&backend), readers));
            database = Some(Arc::new(quorate_services::state::Link { kv, queries }));
            let (kv, report) = (new_kv(&backend, guards)?, reports.of(ProblemKind::TypeNotActive));
            activator = Some(Activator::start(kv, report));
        } else if let Some(store) = guards.as_ref().filter(|it| !it.types().is_empty()) {
            activator = Some(Activator::start(
                new_kv(&backend, store)?,
                reports.of(ProblemKind::TypeNotActive),
            ));
        }
        let problems = Arc::new(Problems {
            backend: Arc::clone(&backend),
            transport: transport.clone(),
            shards: guards,
            administrators: opened.administrators,
            reports,
            unstarted: opened.unstarted,
        });
        let shared = Shared {
            session: Session::new(Arc::clone(&backend)).map_err(NodeError::Random)?,
            backend,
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
            opened_at: SystemTime::now(),
            #[cfg(feature = "quic")]
            life: opened.life,
            #[cfg(all(feature = "raft", feature = "quic"))]
            renewer: opened.renewer,
            access_staleness_max,
        };
        Ok(Self::new(shared, ()))
    }
}

impl Node<Namespaces> {
    /// Starts the built-in services on `shards`, the state of the backend's state machine.
    pub(crate) fn with_services(
        opened: Opened,
        shards: Shards,
        cooler: Option<Cooler>,
        access_staleness_max: Duration,
    ) -> Result<Self, NodeError> {
        let Opened { backend, transport, clock, reports, .. } = opened;
        let backend: Arc<dyn Backend> = Arc::new(Caller::embedded(backend, &shards));
        let kv = new_kv(&backend, &shards)?;
        let locks = Locks::new(kv.clone()).map_err(NodeError::Random)?;
        let event_store = EventStore::new(kv.clone());
        let mut activator = None;
        if !shards.types().is_empty() {
            // Its own session ends with the task.
            let kv = new_kv(&backend, &shards)?;
            activator = Some(Activator::start(kv, reports.of(ProblemKind::TypeNotActive)));
        }
        let problems = Arc::new(Problems {
            backend: Arc::clone(&backend),
            transport: transport.clone(),
            shards: Some(shards.clone()),
            administrators: opened.administrators,
            reports,
            unstarted: opened.unstarted,
        });
        #[cfg(feature = "quic")]
        problems.reports.measurements.set("accounts", Arc::new(measure_accounts(shards.clone())));
        let state = Namespaces { kv, locks: locks.clone(), event_store, shards };
        let shared = Shared {
            session: Session::new(Arc::clone(&backend)).map_err(NodeError::Random)?,
            backend,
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
            opened_at: SystemTime::now(),
            #[cfg(feature = "quic")]
            life: opened.life,
            #[cfg(all(feature = "raft", feature = "quic"))]
            renewer: opened.renewer,
            access_staleness_max,
        };
        Ok(Self::new(shared, state))
    }
}

impl<S: ?Sized> Node<S> {
    /// Lets a single node activate its types, so that even its first call uses their versions and
    /// defaults. A cluster serves the old versions until all members have the new ones.
    pub(crate) async fn upgrade_types_if_alone(&self) {
        // A database needs no activation of its first version.
        let is_outdated = |it: &TypeStatus| match it.is_database {
            true => !it.is_current && it.active_version.is_some(),
            false => !it.is_defined(),
        };
        if let Some(activator) = &self.shared.activator
            && self.shared.problems.shards.iter().flat_map(Shards::types).any(|it| is_outdated(&it))
            && self.shared.backend.status().groups.iter().all(is_alone)
        {
            activator.settled().await;
        }
    }
}

impl<S: fmt::Debug + ?Sized> fmt::Debug for Node<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node")
            .field("backend", &self.shared.backend)
            .field("state", &&self.state)
            .finish()
    }
}

/// Creates a client with a session of its own.
fn new_kv(backend: &Arc<dyn Backend>, shards: &Shards) -> Result<Kv, NodeError> {
    let session = Session::new(Arc::clone(backend)).map_err(NodeError::Random)?;
    Ok(Kv::new(Arc::new(session), shards))
}

/// Waits until all previously accepted frames are applied. Read barriers avoid polling for this.
pub(crate) async fn wait_for_replay(
    backend: &Arc<dyn Backend>,
    clock: &dyn Clock,
    within: Duration,
) -> Result<(), ReadError> {
    let deadline = clock.now().saturating_add(within);
    for shard in backend.shard_of_each_active_group() {
        let left = deadline.saturating_sub(clock.now());
        backend.read_barrier(&shard, Consistency::Linearizable, left).await?;
    }
    Ok(())
}

#[cfg(feature = "quic")]
fn measure_accounts(shards: Shards) -> impl Fn() -> Vec<Measurement> {
    move || {
        let accounts = shards.accountant::<quorate_client::account::Accounts>();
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
