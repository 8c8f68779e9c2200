//! The public client, which connects to a cluster and offers its store, locks and events.
//!
//! A *link* is the connection to one node. The *genesis* is the file that names the first
//! validators of a Byzantine fault tolerant cluster; with it, the client verifies what nodes say. A
//! *custom machine* is a state machine of the application instead of the built-in store.

mod shared;

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::OptionFuture;
use quorate_replicator::{
    AdminError, Backend, Bytes, Cursor, Decision, Event, NodeId, Proposal, Replicator, Session,
    SessionError, ShardKey, Status,
};
use quorate_services::events::EventStore;
use quorate_services::lock::Locks;
use quorate_services::state::database::{self, Database};
use quorate_services::state::{EffectHandler, State, States, Types, run_effects_until};
use quorate_services::watch::{Watch, WatchError, WatchOptions};
use quorate_shard::Kv;
use quorate_shard::access::{Access, ROOT};
use quorate_shard::moves::Moves;
use quorate_shard::state::{Emits, Replicated};
use quorate_transport_quic::{Identity, Renewals, Subject};
use tokio::sync::broadcast;
use tokio::task::JoinSet;
use tokio::time::Instant;

use self::shared::Shared;
use crate::config::ClientConfig;
use crate::confirm::Validators;
use crate::error::{ClientError, StatusError};
use crate::known_nodes::KnownNodes;
use crate::link::Link;
use crate::links::{Links, NoLink};
use crate::remote::Remote;
use crate::signing_key;
use crate::timelines::Timelines;
use crate::transport::Network;
use crate::trust::Trust;

/// A client of a remote cluster.
///
/// It stays connected to one node, preferably the leader, and fails over when that node is lost.
///
/// ```no_run
/// # async fn example() -> Result<(), Box<dyn std::error::Error>> {
/// use quorate_client::{Client, ClientConfig};
/// use quorate_replicator::ShardKey;
/// use quorate_shard::kv::{PutOptions, ReadOptions};
///
/// let client = Client::connect(ClientConfig::from_file("client/client.toml")?).await?;
/// let settings = ShardKey::new("acme", "settings")?;
/// client.kv().put(&settings, b"colour", b"green", PutOptions::default()).await?;
/// let got = client.kv().get(&settings, b"colour", ReadOptions::default()).await?;
/// assert_eq!(got.entry.unwrap().value, "green");
/// client.close().await;
/// # Ok(())
/// # }
/// ```
#[derive(Debug)]
pub struct Client {
    network: Arc<Network>,
    shared: Arc<Shared>,
    kv: Kv,
    event_store: EventStore,
}

impl Client {
    /// Connects to the first node that answers. The client notices when its TLS files are renewed.
    ///
    /// # Errors
    ///
    /// Fails if a file is unusable, or if no node answers in time. The error lists each attempt.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future cancels the attempt.
    pub async fn connect(config: ClientConfig) -> Result<Self, ClientError> {
        let files = [&config.authority_file, &config.certificate_file, &config.key_file];
        let (renewals, [authority, certificate, key]) =
            (Renewals::of(files), files.map(Clone::clone));
        let load = move || Identity::load(&authority, &certificate, &key);
        let identity = load().map_err(|error| ClientError::Identity(error.to_string()))?;
        let client = Self::connect_as(identity, config).await?;
        let network = Arc::clone(&client.network);
        let reload = move || network.reload_identity(load()?);
        client.shared.remote.links().spawn(renewals.follow("the client", reload));
        Ok(client)
    }

    /// Like [`connect`](Self::connect), but takes the identity instead of reading it from files.
    ///
    /// # Errors
    ///
    /// See [`connect`](Self::connect).
    ///
    /// # Cancel safety
    ///
    /// Dropping the future cancels the attempt.
    pub async fn connect_as(identity: Identity, config: ClientConfig) -> Result<Self, ClientError> {
        quorate_transport_quic::check_runtime()
            .map_err(|error| ClientError::Runtime(error.to_string()))?;
        let genesis = config.genesis()?;
        if let Some(genesis) = &genesis
            && genesis.cluster() != identity.cluster().bytes()
        {
            let file = config.genesis_file.as_deref().unwrap_or_else(|| "genesis".as_ref());
            let problem = format!(
                "the genesis does not match the cluster of this client's TLS certificate, which \
                 is for {}; take both from the same `quorate init-cluster`",
                identity.cluster()
            );
            return Err(ClientError::config(file.display(), problem));
        }
        // The principal is the client's name in the access rules. Its key proves that name to
        // validators.
        let principal_key = signing_key::of_client(&config, &identity, genesis.as_ref())?;
        let principal = match identity.subject() {
            Subject::Client { name, .. } => name.to_string(),
            _ => ROOT.into(),
        };
        let network = config.transport.dialler(identity, config.limits());
        let network = network.map_err(|error| ClientError::Identity(error.to_string()))?;
        // A timeline identifies one history of the data; a restore begins a new one.
        // With a genesis, ignore the timelines that nodes report: the genesis already identifies
        // the history, and a Byzantine validator could report a false timeline.
        let timelines =
            if genesis.is_some() { Timelines::ignored() } else { Timelines::compared() };
        let nodes = KnownNodes::new(config.nodes.clone(), &config.seeds);
        let links = Links::start(Arc::clone(&network), nodes, config.groups, timelines);
        let deadline = Instant::now() + config.connect_within;
        let link = links.current(deadline).await;
        let link = match link {
            Ok(link) => link,
            Err(no_link) => {
                links.close();
                network.close().await;
                let NoLink::Unreachable(problem) = no_link else {
                    unreachable!("no other task can close the client yet");
                };
                return Err(ClientError::Unreachable { within: config.connect_within, problem });
            }
        };
        let status = link.status();
        // A genesis asks for proofs, so refuse a cluster whose driver does not expect lying
        // members.
        // A client that confirms answers skips this check. Otherwise a single malicious node could
        // keep it from connecting.
        if genesis.is_some() && !config.confirm_answers && !status.members_may_lie() {
            links.close();
            network.close().await;
            return Err(ClientError::ProvesNothing { node: link.node, driver: status.driver });
        }
        let groups = links.groups().expect("a node is connected");
        // `trust` verifies proofs that frames were decided. With `confirm_answers`, the client also
        // links to all validators, and compares their answers.
        let trust = genesis.map(|genesis| Trust::new(genesis, config.known_changes.clone()));
        let trust = trust.map(|trust| Arc::new(trust.with_principal_key(principal_key)));
        let confirming = trust.as_ref().filter(|_| config.confirm_answers);
        let validators = confirming.map(|trust| Validators::start(&links, trust));
        // Ask the validators whether the state machine is a custom one. If too few answer, take the
        // connected node's word, so that the client can still show the status.
        let agreed =
            OptionFuture::from(validators.as_ref().map(|it| it.has_custom_machine(deadline)));
        let has_custom_machine = agreed.await.flatten().unwrap_or(link.has_custom_machine);
        let remote = |trust, marks_proposals| {
            let (network, links) = (Arc::clone(&network), Arc::clone(&links));
            Arc::new(Remote::new(
                network,
                links,
                groups,
                trust,
                validators.clone(),
                marks_proposals,
            ))
        };
        // `kv` sends its frames without the mark for a custom machine, so the node refuses them
        // before they reach that machine. With a database, the guards accept their own operations,
        // such as changes of access rules, and refuse all others.
        let unmarked = has_custom_machine.then(|| remote(trust.clone(), false));
        let remote = remote(trust, has_custom_machine);
        // Some node must prove the validator changes that the configuration lists.
        if let Err(problem) = remote.find_known_changes(config.connect_within).await {
            remote.links().close();
            network.close().await;
            return Err(ClientError::config("known_changes", problem.to_string()));
        }
        // Build the services. A session numbers the frames of a writer, so that retries are safe.
        let of_kv = unmarked.unwrap_or_else(|| Arc::clone(&remote));
        let session = Session::new(Arc::clone(&of_kv) as _).map_err(ClientError::Random)?;
        let kv = Kv::with_reads(Arc::new(session), of_kv).known_as(&principal);
        let locks = Locks::new(kv.clone()).map_err(ClientError::Random)?;
        let event_store = EventStore::new(kv.clone());
        // Commands for an application's database need a store handle that marks its frames.
        let mut database = None;
        if has_custom_machine {
            let session = Session::new(Arc::clone(&remote) as _).map_err(ClientError::Random)?;
            let kv =
                Kv::with_reads(Arc::new(session), Arc::clone(&remote) as _).known_as(&principal);
            database = Some(Arc::new(quorate_services::state::Link {
                kv,
                queries: Arc::clone(&remote) as _,
            }));
        }
        let session = Session::new(Arc::clone(&remote) as _).map_err(ClientError::Random)?;
        let shared = Arc::new(Shared { remote, session, locks, database });
        Ok(Self { network, shared, kv, event_store })
    }

    /// Returns the replicator: the interface for proposing, subscribing and read barriers. It has
    /// the same contract as that of a node embedded in the program.
    ///
    /// The client stays connected while the replicator exists. Its status describes the connected
    /// node.
    pub fn replicator(&self) -> Arc<dyn Replicator> {
        Arc::clone(&self.shared) as _
    }

    /// Creates a proposal to pass to [`propose`](Self::propose). Shorthand for [`Proposal::new`].
    pub fn frame(&self, namespace: &ShardKey, payload: impl Into<Bytes>) -> Proposal {
        Proposal::new(namespace, payload)
    }

    /// Proposes a payload, and waits for its decision.
    ///
    /// After [`Decision::Timeout`], pass the same proposal again: it is applied at most once.
    ///
    /// # Errors
    ///
    /// As [`Replicator::propose`].
    ///
    /// # Cancel safety
    ///
    /// Dropping the future leaves the outcome unknown, as a timeout does.
    pub async fn propose(&self, proposal: &Proposal) -> Result<Decision, SessionError> {
        self.shared.session.decide_proposal(proposal).await
    }

    /// Lets all nodes delete the frames up to `cursor`. The `Stateless` state machine keeps every
    /// frame for subscribers until this call releases it.
    ///
    /// # Errors
    ///
    /// As [`Admin::release`](quorate_replicator::Admin::release).
    ///
    /// # Cancel safety
    ///
    /// A dropped future leaves it unknown which groups release their frames.
    pub async fn release(&self, cursor: &Cursor) -> Result<(), AdminError> {
        self.replicator().release(cursor).await
    }

    /// Returns the low-level interface beneath the [replicator](Self::replicator), for a caller
    /// that manages its own session and frame ids.
    pub fn backend(&self) -> Arc<dyn Backend> {
        Arc::clone(&self.shared.remote) as _
    }

    /// Returns the key-value interface, which uses one session of this client.
    ///
    /// A cluster with a custom state machine refuses its calls, and those of all services built on
    /// it. Use [`propose`](Self::propose) for such a machine.
    pub fn kv(&self) -> &Kv {
        &self.kv
    }

    /// Returns the lock service, which uses its own session.
    pub fn locks(&self) -> &Locks {
        &self.shared.locks
    }

    /// Returns the event store, which shares the session of [`kv`](Self::kv).
    pub fn event_store(&self) -> &EventStore {
        &self.event_store
    }

    /// Returns the value of a replicated type in a namespace.
    ///
    /// Keep the client: dropping it closes all its handles.
    pub fn state<T: Replicated>(&self, namespace: &ShardKey) -> State<T> {
        State::new(self.kv.clone(), namespace)
    }

    /// Iterates over the values of the replicated type `T` in all namespaces. The client needs the
    /// right to read every namespace.
    pub fn states<T: Replicated>(&self) -> States<T> {
        States::new(self.kv.clone())
    }

    /// Returns the database of the group of `namespace`, in a cluster that replicates one.
    ///
    /// Keep the client: dropping it closes all its handles.
    pub fn database<D: Database>(&self, namespace: &ShardKey) -> database::Handle<D> {
        database::Handle::new(self.shared.database.clone(), namespace)
    }

    /// Runs `handler` for the [effects](Emits) of `T`, until the client is closed.
    ///
    /// Call this in several processes. They elect one, which runs each effect at least once, in
    /// order within its namespace, and repeats one that fails. At a failover, two may overlap.
    ///
    /// # Errors
    ///
    /// The nodes lack the type or the lock service, or the client lacks `admin` on all namespaces.
    /// In its first ten minutes, the call waits for an upgrade of a cluster that lacks the type.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: the running effects are dropped, and run again later.
    pub async fn run_effects<T: Emits>(
        &self,
        handler: impl EffectHandler<T::Effect>,
    ) -> Result<(), quorate_replicator::Error> {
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
    ) -> Result<(), quorate_replicator::Error> {
        run_effects_until::<T>((self.kv.clone(), self.shared.locks.clone()), handler, drop, stop)
            .await
    }

    /// Returns the versions of the cluster's replicated types.
    pub fn types(&self) -> Types {
        Types::new(self.kv.clone())
    }

    /// Returns a client for the access policy, which acts as the principal of this client.
    pub fn access(&self) -> Access {
        Access::new(self.kv.clone())
    }

    /// Returns a mover of namespaces, which acts as the principal of this client.
    pub fn moves(&self) -> Moves {
        Moves::new(self.kv.clone())
    }

    /// Starts a watch of a namespace's keys. It continues on another node after a failover.
    ///
    /// # Errors
    ///
    /// See [`Watch::start`].
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: it has no effect.
    pub async fn watch(
        &self,
        shard: &ShardKey,
        options: WatchOptions,
    ) -> Result<Watch, WatchError> {
        Watch::start(self.kv(), shard, options).await
    }

    /// Creates a session, which applies each proposed payload at most once.
    ///
    /// # Errors
    ///
    /// The system has no random source.
    pub fn session(&self) -> std::io::Result<Session> {
        Session::new(self.backend())
    }

    /// Returns the addresses of the configured nodes, or with [seeds](ClientConfig::seeds), those
    /// of the members.
    pub fn nodes(&self) -> BTreeMap<NodeId, String> {
        self.shared.remote.links().addresses()
    }

    /// Returns the status or the connection error of [each node](Self::nodes), ordered by node id.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: it has no effect.
    pub async fn statuses(&self, within: Duration) -> Vec<(NodeId, Result<Status, StatusError>)> {
        let mut asked = JoinSet::new();
        for (node, address) in self.nodes() {
            let (network, stated) =
                (Arc::clone(&self.network), self.shared.remote.links().stated());
            asked.spawn(async move {
                let events = broadcast::Sender::<Event>::new(1);
                let opening = Link::open(&network, Some(node), &address, events, &stated);
                let started = Instant::now();
                let opened = tokio::time::timeout(within, opening).await;
                let status = match opened {
                    Ok(Ok(link)) => {
                        Ok(link.into_full_status(within.saturating_sub(started.elapsed())).await)
                    }
                    Ok(Err(error)) => Err(StatusError(error)),
                    Err(_) => Err(StatusError::timed_out(node, address, within)),
                };
                (node, status)
            });
        }
        let mut statuses = asked.join_all().await;
        statuses.sort_by_key(|(node, _)| *node);
        statuses
    }

    /// [Closes its locks](Locks::close) and the session of its [database](Self::database), and then
    /// the connection. Unanswered proposals may still be decided.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: call it again to wait until the connection is closed.
    pub async fn close(&self) {
        // Closing a client never fails; only a node returns this error.
        let _ = self.shared.close().await;
    }
}
