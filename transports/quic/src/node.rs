//! The network state of one incarnation of a node.
//!
//! An *incarnation* is one run of the node's process, from its start to its exit.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard, RwLock};
use quorate_replicator::{ClusterId, Inbound, NodeId};
use tokio::runtime::Handle;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;

use crate::admission::Admission;
use crate::body_locks::BodyLocks;
use crate::certificate::Certified;
use crate::clients::{Clients, ConnectedClients};
use crate::hello::{Hello, PROTOCOL, Welcome};
use crate::introductions::Introductions;
use crate::peer::Peer;
use crate::protocol::{Connection, Endpoint, TaskSet};
use crate::status::{Refusals, TransferProgress};
use crate::trust_error::Distrust;
use crate::{Identity, Limits};

/// The state that a node's tasks share.
#[derive(Debug)]
pub(crate) struct Node {
    pub(crate) id: NodeId,
    pub(crate) cluster: ClusterId,
    /// Identifies this run of the process to the peers. It increases with each start.
    pub(crate) incarnation: u64,
    pub(crate) limits: Limits,
    pub(crate) listens_on: SocketAddr,
    /// What an operator should check if a peer has never answered. It depends on the protocol.
    pub(crate) silence_advice: &'static str,
    /// Ensures that only one task at a time receives a given bulk transfer, such as a snapshot.
    pub(crate) body_locks: BodyLocks,
    runtime: Handle,
    /// The tasks that the QUIC or TCP endpoint spawns.
    endpoint_tasks: Arc<TaskSet>,
    /// The origin of the times passed to the sans-IO components.
    start: Instant,
    /// The current TLS certificate and trusted authorities, which a reload replaces.
    identity: watch::Sender<Arc<Identity>>,
    /// The dial counter. It is shared by all peers, so it survives removing and re-adding a peer.
    dials: AtomicU64,
    // Read for each message, written when the membership changes.
    peers: RwLock<BTreeMap<NodeId, Arc<Peer>>>,
    /// Set when the node begins to close.
    closed: watch::Sender<bool>,
    /// A copy of `closed` that is cheap to check for each message.
    is_closed: AtomicBool,
    /// Whether peers are assumed not to be Byzantine. If so, one peer's report of another process
    /// of this node stops this process from connecting to the other peers.
    trusts_peers: AtomicBool,
    /// The peer that has reported another running process of this node. Once this is set, this
    /// process makes no new connection.
    pub(crate) duplicate_at: OnceLock<NodeId>,
    /// Set when all tasks of this node have stopped.
    ended: watch::Sender<bool>,
    /// The number of connections being served. Each owns tasks that end with it.
    links: watch::Sender<usize>,
    /// Signals a change in the connection state of a peer.
    changed: Notify,
    // These locks are held briefly, never across an await, and never two at a time.
    running: Mutex<Running>,
    /// Limits the incoming handshakes, in total and for each address.
    admission: Mutex<Admission>,
    /// The connections that this node has recently refused, for the status and the log.
    refusals: Mutex<Refusals>,
    connected_clients: Mutex<ConnectedClients>,
    /// The bulk transfers in progress, for the status.
    transfers: Mutex<Vec<Arc<TransferProgress>>>,
}

#[derive(Debug, Default)]
struct Running {
    /// None once the node closes.
    endpoint: Option<Arc<dyn Endpoint>>,
    tasks: Option<TaskSet>,
    inbound: Option<Arc<dyn Inbound>>,
    clients: Option<Arc<dyn Clients>>,
    introductions: Option<Arc<dyn Introductions>>,
}

impl Node {
    pub(crate) fn new(
        id: NodeId,
        incarnation: u64,
        limits: Limits,
        identity: Identity,
        silence_advice: &'static str,
        endpoint: Arc<dyn Endpoint>,
        endpoint_tasks: Arc<TaskSet>,
    ) -> Self {
        Self {
            id,
            cluster: identity.cluster(),
            incarnation,
            listens_on: endpoint.local_addr(),
            silence_advice,
            body_locks: BodyLocks::default(),
            runtime: Handle::current(),
            endpoint_tasks,
            start: Instant::now(),
            identity: watch::Sender::new(Arc::new(identity)),
            dials: AtomicU64::new(0),
            peers: RwLock::default(),
            closed: watch::Sender::new(false),
            is_closed: AtomicBool::new(false),
            trusts_peers: AtomicBool::new(false),
            duplicate_at: OnceLock::new(),
            ended: watch::Sender::new(false),
            links: watch::Sender::new(0),
            changed: Notify::new(),
            running: Mutex::new(Running {
                endpoint: Some(endpoint),
                tasks: Some(TaskSet::default()),
                inbound: None,
                clients: None,
                introductions: None,
            }),
            admission: Mutex::new(Admission::new(&limits)),
            refusals: Mutex::default(),
            connected_clients: Mutex::default(),
            transfers: Mutex::default(),
            limits,
        }
    }

    /// Sets the receiver of messages, unless the node has closed. Panics on a second call, because
    /// a node has only one receiver.
    pub(crate) fn set_inbound(&self, inbound: Arc<dyn Inbound>) {
        let mut running = self.running.lock();
        if running.endpoint.is_some() {
            assert!(running.inbound.is_none(), "receive was called twice on {}", self.id);
            running.inbound = Some(inbound);
        }
    }

    pub(crate) fn inbound(&self) -> Option<Arc<dyn Inbound>> {
        self.running.lock().inbound.clone()
    }

    /// Sets the handler for new client connections.
    pub(crate) fn serve_clients(&self, clients: Arc<dyn Clients>) {
        let mut running = self.running.lock();
        // A closing node has released its handlers, and must not retain a new one.
        if running.endpoint.is_some() {
            running.clients = Some(clients);
        }
    }

    /// Drops the client handler, and closes all client connections.
    pub(crate) fn refuse_clients(&self) {
        self.running.lock().clients = None;
        self.connected_clients().close_all(&format!("{} no longer serves clients", self.id));
    }

    pub(crate) fn clients(&self) -> Option<Arc<dyn Clients>> {
        self.running.lock().clients.clone()
    }

    pub(crate) fn set_introductions(&self, introductions: Arc<dyn Introductions>) {
        self.running.lock().introductions = Some(introductions);
    }

    pub(crate) fn introductions(&self) -> Option<Arc<dyn Introductions>> {
        self.running.lock().introductions.clone()
    }

    pub(crate) fn connected_clients(&self) -> MutexGuard<'_, ConnectedClients> {
        self.connected_clients.lock()
    }

    pub(crate) fn endpoint(&self) -> Option<Arc<dyn Endpoint>> {
        self.running.lock().endpoint.clone()
    }

    /// Returns a copy of the peer table.
    pub(crate) fn peers(&self) -> BTreeMap<NodeId, Arc<Peer>> {
        self.peers.read().clone()
    }

    pub(crate) fn peer(&self, id: NodeId) -> Option<Arc<Peer>> {
        self.peers.read().get(&id).cloned()
    }

    /// Runs `with` on the peer, without cloning its `Arc`.
    pub(crate) fn with_peer<T>(&self, id: NodeId, with: impl FnOnce(&Peer) -> T) -> Option<T> {
        let peers = self.peers.read();
        peers.get(&id).map(|peer| with(peer))
    }

    /// Adds a peer with these candidate addresses, or updates the addresses of an existing peer.
    /// Returns the peer if it is new.
    pub(crate) fn insert_peer(&self, id: NodeId, addresses: Vec<String>) -> Option<Arc<Peer>> {
        if id == self.id {
            return None;
        }
        let mut peers = self.peers.write();
        if let Some(peer) = peers.get(&id) {
            peer.set_addresses(addresses);
            return None;
        }
        let peer = Arc::new(Peer::new(self.id, id, addresses, &self.limits));
        peers.insert(id, Arc::clone(&peer));
        Some(peer)
    }

    /// Removes a peer, which ends its connection and its tasks.
    pub(crate) fn remove_peer(&self, id: NodeId) {
        let removed = self.peers.write().remove(&id);
        if let Some(peer) = removed {
            let why = format!(
                "{id} is not a peer of {} any more; add it to the members to reconnect it",
                self.id
            );
            peer.remove(&why);
            self.changed();
        }
    }

    /// Signals a change in the connection state of a peer.
    pub(crate) fn changed(&self) {
        self.changed.notify_one();
    }

    /// Waits for the next call of [`changed`](Self::changed), or for one since the last wait.
    pub(crate) async fn next_change(&self) {
        self.changed.notified().await;
    }

    pub(crate) fn identity(&self) -> Arc<Identity> {
        Arc::clone(&self.identity.borrow())
    }

    pub(crate) fn identities(&self) -> watch::Receiver<Arc<Identity>> {
        self.identity.subscribe()
    }

    /// Replaces the identity with what `change` makes of it. Returns `false` if the node is closed.
    pub(crate) fn change_identity(&self, change: impl FnOnce(&Identity) -> Identity) -> bool {
        let Some(endpoint) = self.endpoint() else { return false };
        self.identity.send_modify(|identity| {
            *identity = Arc::new(change(identity));
            endpoint.set_identity(identity);
        });
        true
    }

    /// Waits until this node no longer trusts the remote end, and returns the reason.
    pub(crate) async fn distrusts(&self, connection: &dyn Connection) -> String {
        let mut reloads = self.identities();
        loop {
            let identity = self.identity();
            match identity.trusts_chain_for(&connection.certificates()) {
                Ok(left) => drop(tokio::time::timeout(left, reloads.changed()).await),
                Err(reason) => return reason.to_string(),
            }
        }
    }

    /// Returns this node's hello for the peer `to`.
    pub(crate) fn hello(&self, to: NodeId, attempt: u64) -> Hello {
        Hello {
            protocol: PROTOCOL,
            cluster: self.cluster,
            node: self.id,
            incarnation: self.incarnation,
            attempt,
            to,
        }
    }

    /// Returns this node's reply to a client's hello.
    pub(crate) fn welcome(&self) -> Welcome {
        Welcome {
            protocol: PROTOCOL,
            cluster: self.cluster,
            node: self.id,
            incarnation: self.incarnation,
            lanes_max: self.limits.client_lanes_max,
        }
    }

    /// Returns a dial number greater than all previous ones.
    pub(crate) fn next_dial(&self) -> u64 {
        self.dials.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Returns the time since this node started.
    pub(crate) fn now(&self) -> Duration {
        self.start.elapsed()
    }

    /// Runs `task` until it ends or the node closes; drops it if the node has closed.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        if let Some(tasks) = &self.running.lock().tasks {
            tasks.spawn_on(task, &self.runtime);
        }
    }

    /// Counts a connection as served until the returned guard is dropped.
    pub(crate) fn serving(&self) -> Serving {
        self.links.send_modify(|links| *links += 1);
        Serving(self.links.clone())
    }

    /// Returns the number of running tasks, including the endpoint's.
    pub(crate) fn tasks(&self) -> usize {
        let own = self.running.lock().tasks.as_ref().map_or(0, TaskSet::running);
        own + self.endpoint_tasks.running()
    }

    pub(crate) fn admission(&self) -> MutexGuard<'_, Admission> {
        self.admission.lock()
    }

    pub(crate) fn refusals(&self) -> MutexGuard<'_, Refusals> {
        self.refusals.lock()
    }

    /// Records a refusal in the status, and logs it subject to a rate limit.
    pub(crate) fn refuse(&self, from: SocketAddr, reason: &str) {
        let noted = self.refusals().note(self.now(), from, reason);
        if let Some(left_out) = noted {
            let left_out = (left_out > 0).then_some(left_out);
            tracing::warn!(node = %self.id, %from, left_out, "refused: {reason}");
        }
    }

    /// Lists a transfer in the status until the returned guard is dropped.
    pub(crate) fn track_transfer(
        self: &Arc<Self>,
        progress: Arc<TransferProgress>,
    ) -> TransferGuard {
        self.transfers().push(Arc::clone(&progress));
        TransferGuard { node: Arc::clone(self), progress }
    }

    pub(crate) fn transfers(&self) -> MutexGuard<'_, Vec<Arc<TransferProgress>>> {
        self.transfers.lock()
    }

    /// Assumes from now on that no peer is Byzantine, so that a single peer's report of another
    /// process of this node is believed.
    pub(crate) fn trust_peers(&self) {
        self.trusts_peers.store(true, Ordering::Relaxed);
    }

    pub(crate) fn trusts_peers(&self) -> bool {
        self.trusts_peers.load(Ordering::Relaxed)
    }

    pub(crate) fn is_closed(&self) -> bool {
        self.is_closed.load(Ordering::Acquire)
    }

    /// Waits until the node begins to close.
    pub(crate) async fn closing(&self) {
        // This node owns the sender, so waiting cannot fail.
        let _ = self.closed.subscribe().wait_for(|closed| *closed).await;
    }

    /// Closes all connections and starts to stop all tasks. Idempotent.
    pub(crate) fn begin_close(&self) {
        let Running { endpoint, tasks, inbound, clients, introductions } =
            std::mem::take(&mut *self.running.lock());
        drop((inbound, clients, introductions));
        let (Some(endpoint), Some(tasks)) = (endpoint, tasks) else { return };
        self.is_closed.store(true, Ordering::Release);
        self.closed.send_replace(true);
        endpoint.close(&format!("{} is shutting down", self.id));
        let (ended, endpoint_tasks) = (self.ended.clone(), Arc::clone(&self.endpoint_tasks));
        let mut links = self.links.subscribe();
        self.runtime.spawn(async move {
            // Let the serving tasks end on their own: they await child tasks that an abort would
            // leave behind. If the node has been dropped, no serving task is left.
            let _ = links.wait_for(|links| *links == 0).await;
            tasks.stop().await;
            endpoint_tasks.end(async move { endpoint.wait_idle().await }).await;
            ended.send_replace(true);
        });
    }

    /// Waits until all tasks of the node have stopped.
    pub(crate) async fn ended(&self) {
        // This node owns the sender, so waiting cannot fail.
        let _ = self.ended.subscribe().wait_for(|ended| *ended).await;
    }
}

/// Counts a connection as served until dropped.
#[derive(Debug)]
pub(crate) struct Serving(watch::Sender<usize>);

impl Drop for Serving {
    fn drop(&mut self) {
        self.0.send_modify(|links| *links -= 1);
    }
}

/// Keeps a transfer listed in the status until dropped.
#[derive(Debug)]
pub(crate) struct TransferGuard {
    node: Arc<Node>,
    pub(crate) progress: Arc<TransferProgress>,
}

impl Drop for TransferGuard {
    fn drop(&mut self) {
        self.node.transfers().retain(|transfer| !Arc::ptr_eq(transfer, &self.progress));
    }
}

/// Returns the authenticated identity of the remote end.
pub(crate) fn proved(connection: &dyn Connection) -> Result<Certified, Distrust> {
    let chain = connection.certificates();
    Ok(Certified::read(chain.first().ok_or(Distrust::NonePresented)?)?)
}
