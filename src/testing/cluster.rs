//! A cluster for scripted tests.

use std::collections::BTreeMap;
use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use quorate_replicator::{Clock, Error, ErrorKind, NodeId, StateMachine, Transport};
use quorate_shard::ShardsBuilder;
use quorate_shard::state::Replicated;
use quorate_storage::{Keep, SimDisk};
use quorate_transport_memory::{LinkFaults, MemoryHub, MemoryTransport};
use tokio::time::{Instant, sleep};

use super::recipe::Recipe;
use crate::{Config, Drivers, Namespaces, Node, NodeBuilder, NodeError};

/// The most nodes of a cluster. Each has a simulated disk of about 32 MiB.
const SIZE_MAX: u64 = 16;

/// How long the cluster waits for a leader, in paused time.
const LEADER_TIMEOUT: Duration = Duration::from_secs(60);

/// How often it checks for one.
const LEADER_INTERVAL: Duration = Duration::from_millis(10);

/// How long a node gets to confirm that it reaches a quorum.
const CONFIRM_TIMEOUT: Duration = Duration::from_millis(500);

/// Real nodes on simulated disks and a network in memory, which a test crashes and partitions.
///
/// It needs a runtime with one thread, and should have paused time:
/// `#[tokio::test(start_paused = true)]`. A message takes 1 to 5 ms, and a flush 1 ms. The same
/// seed and script [repeat the run](super#what-a-seed-repeats).
///
/// ```
/// # #[cfg(not(feature = "raft"))] fn main() {}
/// # #[cfg(feature = "raft")]
/// # #[tokio::main(flavor = "current_thread", start_paused = true)]
/// # async fn main() -> Result<(), quorate::Error> {
/// use quorate::ShardKey;
/// use quorate::kv::{PutOptions, ReadOptions};
/// use quorate::testing::Cluster;
///
/// let mut cluster = Cluster::builder("raft", 3).seed(7).start().await?;
/// let users = ShardKey::new("acme", "users")?;
/// let first = cluster.leader().await?;
/// cluster.node(first).kv().put(&users, b"7", b"Ada", PutOptions::default()).await?;
///
/// cluster.crash(first).await;
/// let second = cluster.leader().await?;
/// let got = cluster.node(second).kv().get(&users, b"7", ReadOptions::default()).await?;
/// assert!(got.entry.is_some());
/// cluster.restart(first).await?;
/// # Ok(())
/// # }
/// ```
pub struct Cluster<S = Namespaces> {
    recipe: Recipe,
    open: Box<dyn Fn(NodeId, NodeBuilder) -> Opening<S> + Send + Sync>,
    hub: MemoryHub,
    disks: BTreeMap<NodeId, SimDisk>,
    running: BTreeMap<NodeId, Running<S>>,
}

/// The future that opens one node.
type Opening<S> = Pin<Box<dyn Future<Output = Result<Node<S>, NodeError>> + Send>>;

/// A started node, and its end of the simulated network.
struct Running<S> {
    node: Arc<Node<S>>,
    transport: Arc<MemoryTransport>,
}

/// Describes a [`Cluster`].
#[derive(Debug)]
#[must_use]
pub struct ClusterBuilder(Recipe);

impl ClusterBuilder {
    /// Sets the seed of the network and the nodes. The default is 0.
    pub const fn seed(mut self, seed: u64) -> Self {
        self.0.seed = seed;
        self
    }

    /// Uses `drivers` instead of the [built-in ones](crate::builtin::drivers).
    pub fn drivers(mut self, drivers: Drivers) -> Self {
        self.0.drivers = drivers;
        self
    }

    /// Creates the transport of a node at each of its starts, from its end of the network in
    /// memory. Partitions and link faults affect only what a transport sends through that end.
    pub fn transport(
        mut self,
        make: impl Fn(Arc<dyn Transport>) -> Arc<dyn Transport> + Send + Sync + 'static,
    ) -> Self {
        self.0.transport = Box::new(make);
        self
    }

    /// Registers a [replicated type](crate::state) on every node.
    pub fn register<T: Replicated>(self) -> Self {
        self.shards(|_, shards| shards.register::<T>())
    }

    /// Adds services or rules to the [standard ones](crate::builtin::shards), at each start of a
    /// node.
    pub fn shards(
        mut self,
        add: impl Fn(NodeId, ShardsBuilder) -> ShardsBuilder + Send + Sync + 'static,
    ) -> Self {
        self.0.shards.push(Box::new(add));
        self
    }

    /// Changes the settings at each start of a node. `node.id` is already set.
    pub fn configure(mut self, change: impl Fn(&mut Config) + Send + Sync + 'static) -> Self {
        self.0.settings.push(Box::new(change));
        self
    }

    /// Creates the clock of a node at each of its starts, for example one with a wrong date.
    ///
    /// The clock must wrap a [`TokioClock`](super::TokioClock), and forward `follows_runtime`.
    pub fn clock(
        mut self,
        make: impl Fn(NodeId) -> Arc<dyn Clock> + Send + Sync + 'static,
    ) -> Self {
        self.0.clock = Box::new(make);
        self
    }

    /// Starts all nodes, and waits until they are ready.
    ///
    /// # Errors
    ///
    /// The driver is not in this build or does not support the size, a setting is invalid, or the
    /// runtime has several threads.
    ///
    /// # Panics
    ///
    /// Outside of a tokio runtime with timers.
    pub async fn start(self) -> Result<Cluster, Error> {
        self.launch(|_, builder| Box::pin(builder.open())).await
    }

    /// Like [`start`](Self::start), with [`Stateless`](crate::Stateless), a
    /// [database](crate::database) or a custom state machine, which `machine` creates at each start
    /// of a node.
    ///
    /// A database's own files are not simulated, so a crash loses nothing that it has written.
    ///
    /// ```
    /// use quorate::testing::Cluster;
    /// use quorate::{ShardKey, Stateless};
    ///
    /// # #[tokio::main(flavor = "current_thread", start_paused = true)]
    /// # async fn main() -> Result<(), quorate::Error> {
    /// let cluster = Cluster::builder("local", 1).start_with(|_id| Stateless).await?;
    /// let node = cluster.node(cluster.leader().await?);
    /// let frame = node.frame(&ShardKey::new("acme", "audit")?, "any bytes");
    /// assert!(node.propose(&frame).await?.accepted().is_some());
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// Fails as `start` does. Also fails if the builder has types or shards, which only the
    /// built-in store can use.
    ///
    /// # Panics
    ///
    /// As `start`.
    pub async fn start_with<M: Into<Box<dyn StateMachine>>>(
        self,
        machine: impl Fn(NodeId) -> M + Send + Sync + 'static,
    ) -> Result<Cluster<()>, Error> {
        if !self.0.shards.is_empty() {
            let problem = "`start_with` replaces the store that `register` and `shards` extend; \
                           remove these calls, or use `start`";
            return Err(Error::new(ErrorKind::Invalid, problem));
        }
        self.launch(move |id, builder| Box::pin(builder.open_with(machine(id).into()))).await
    }

    /// Creates the simulated network and disks, starts all nodes, and waits until they are ready.
    /// The cluster calls `open` at each start or restart of a node.
    async fn launch<S>(
        self,
        open: impl Fn(NodeId, NodeBuilder) -> Opening<S> + Send + Sync + 'static,
    ) -> Result<Cluster<S>, Error> {
        let (Self(recipe), open) = (self, Box::new(open));
        check_size(recipe.size)?;
        let flavor = tokio::runtime::Handle::current().runtime_flavor();
        if flavor != tokio::runtime::RuntimeFlavor::CurrentThread {
            return Err(Error::new(
                ErrorKind::Invalid,
                "a test cluster needs a runtime with one thread; use \
                 `#[tokio::test(start_paused = true)]`",
            ));
        }
        // The hub is the in-memory network. It delays messages, but loses none.
        let hub = MemoryHub::new(recipe.seed);
        let delay = Duration::from_millis(1)..=Duration::from_millis(5);
        hub.set_faults(&LinkFaults::none().delay(delay))?;
        let disks = recipe.founders().map(|id| (id, SimDisk::new(recipe.seed))).collect();
        let mut cluster = Cluster { recipe, open, hub, disks, running: BTreeMap::new() };
        for id in cluster.ids() {
            cluster.restart(id).await?;
        }
        for node in cluster.nodes() {
            node.ready(LEADER_TIMEOUT).await?;
        }
        Ok(cluster)
    }
}

impl Cluster {
    /// Describes a cluster of the nodes n1 to n`size` with the driver of this name.
    ///
    /// A built-in driver needs its Cargo feature. With `quorum`, four or more validators tolerate
    /// Byzantine faults, and fewer tolerate only crashes.
    pub fn builder(driver: &str, size: u64) -> ClusterBuilder {
        ClusterBuilder(Recipe::new(driver, size))
    }
}

impl<S> Cluster<S> {
    /// Returns the ids of all nodes, including those that have crashed.
    pub fn ids(&self) -> Vec<NodeId> {
        self.disks.keys().copied().collect()
    }

    /// Returns a running node.
    ///
    /// # Panics
    ///
    /// The node has crashed, or is not in the cluster.
    #[track_caller]
    pub fn node(&self, id: NodeId) -> &Node<S> {
        self.running(id)
    }

    /// Like [`node`](Self::node), for code that keeps the node, such as the state of a server. Get
    /// it again after a restart.
    #[track_caller]
    pub fn shared_node(&self, id: NodeId) -> Arc<Node<S>> {
        Arc::clone(self.running(id))
    }

    #[track_caller]
    fn running(&self, id: NodeId) -> &Arc<Node<S>> {
        let Some(running) = self.running.get(&id) else { panic!("{id} is not running") };
        &running.node
    }

    /// Returns the running nodes, in the order of their ids.
    pub fn nodes(&self) -> impl Iterator<Item = &Node<S>> {
        self.running.values().map(|running| &*running.node)
    }

    /// Waits until a node leads group 0 and reaches a quorum. With `quorum`, that is the proposer.
    ///
    /// # Errors
    ///
    /// No node does so within a minute. The message has the health of each node.
    pub async fn leader(&self) -> Result<NodeId, Error> {
        let began = Instant::now();
        while began.elapsed() < LEADER_TIMEOUT {
            for (id, Running { node, .. }) in &self.running {
                let leads = || node.status().groups[0].leader == Some(*id);
                if leads() && node.ready(CONFIRM_TIMEOUT).await.is_ok() && leads() {
                    return Ok(*id);
                }
            }
            sleep(LEADER_INTERVAL).await;
        }
        let states = self.disks.keys().map(|id| match self.running.get(id) {
            Some(running) => format!("{id} is {}", running.node.status().health),
            None => format!("{id} has crashed"),
        });
        let (states, seed) = (states.collect::<Vec<_>>().join("; "), self.recipe.seed);
        let problem = format!("no leader within {LEADER_TIMEOUT:?} with seed {seed}: {states}");
        Err(Error::new(ErrorKind::Unavailable, problem))
    }

    /// Cuts the power of a node: it sends nothing more, and keeps only what it has flushed.
    ///
    /// Its handles fail from now on, also after a restart. Their writes in flight have an unknown
    /// outcome. Does nothing if the node has already crashed.
    ///
    /// # Panics
    ///
    /// The node is not in the cluster.
    pub async fn crash(&mut self, id: NodeId) {
        let disk = self.disk(id);
        let Some(Running { node, transport }) = self.running.remove(&id) else { return };
        // The node winds down on a dead disk and network, so it cannot accept anything more.
        self.disks.insert(id, disk.fork(Keep::None));
        disk.cut_at(disk.ops());
        transport.close().await;
        // The error reports the dead disk.
        let _ = node.backend().close().await;
    }

    /// Starts a node from its disk, after a [crash](Self::crash) if it is running.
    ///
    /// It does not wait for the other nodes; [`Node::ready`] does.
    ///
    /// # Errors
    ///
    /// The node cannot be opened.
    ///
    /// # Panics
    ///
    /// The node is not in the cluster.
    pub async fn restart(&mut self, id: NodeId) -> Result<(), Error> {
        self.crash(id).await;
        let transport = self.hub.connect(id);
        let builder = self.recipe.builder(id, self.disk(id))?;
        let builder = builder.transport((self.recipe.transport)(Arc::clone(&transport) as _));
        let node = (self.open)(id, builder).await?;
        self.running.insert(id, Running { node: Arc::new(node), transport });
        Ok(())
    }

    /// Starts a further node with the next id and an empty disk, and returns its id.
    ///
    /// The node is no member until a [membership change](crate::Admin::change_members) adds
    /// it. That change may name any address.
    ///
    /// # Errors
    ///
    /// The cluster already has 16 nodes, or the node cannot be opened.
    pub async fn join(&mut self) -> Result<NodeId, Error> {
        let id = NodeId::new(self.disks.len() as u64 + 1);
        check_size(id.number())?;
        self.disks.insert(id, SimDisk::new(self.recipe.seed));
        self.restart(id).await.inspect_err(|_| drop(self.disks.remove(&id)))?;
        Ok(id)
    }

    /// Separates these nodes from the others, in place of any earlier partition.
    pub fn partition(&self, nodes: &[NodeId]) {
        self.hub.split(&[nodes]);
    }

    /// Ends all partitions.
    pub fn heal(&self) {
        self.hub.heal();
    }

    /// Returns the network, which can also cut single links, and lose or reorder messages.
    pub const fn hub(&self) -> &MemoryHub {
        &self.hub
    }

    fn disk(&self, id: NodeId) -> SimDisk {
        self.disks.get(&id).unwrap_or_else(|| panic!("{id} is not in the cluster")).clone()
    }
}

impl<S> fmt::Debug for Cluster<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a cluster of {:?}, of which {:?} run", self.recipe, self.running.keys())
    }
}

/// Refuses a cluster with no nodes, or with more than `SIZE_MAX`.
fn check_size(size: u64) -> Result<(), Error> {
    if (1..=SIZE_MAX).contains(&size) {
        return Ok(());
    }
    Err(Error::new(ErrorKind::Invalid, format!("a cluster has 1 to {SIZE_MAX} nodes, not {size}")))
}
