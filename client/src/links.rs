//! Selects the node for calls: stays connected, follows the leader, and fails over. A *link* is a
//! connection to one node. Calls use the *main link*; some tasks open additional ones.
//!
//! ```text
//!   connecting --one answers--> linked --lost, left--> connecting (another node first)
//!                                  |
//!                                  +--another node leads or is healthier--> linked to that node
//! ```

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::pin::Pin;
use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_replicator::limits::GROUPS_MAX;
use quorate_replicator::support::Backoff;
use quorate_replicator::{Event, Health, NodeId, Status, Timeline};
use tokio::sync::{broadcast, mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

use crate::known_nodes::KnownNodes;
use crate::link::{Link, Stated};
use crate::link_error::{LinkError, Mismatch};
use crate::timelines::Timelines;
use crate::transport::Network;

/// Delay before the client dials the next node in parallel. After the last node, the client waits
/// this long before it falls back to a node that is not serving.
const STAGGER: Duration = Duration::from_millis(250);

/// Timeout from the first packet to the first status. A silent node must not stop the client from
/// retrying the others. This timeout is slightly longer than that of the handshake, whose error is
/// more specific.
const OPEN_TIMEOUT: Duration = Duration::from_millis(5100);

/// The pauses after all nodes have failed.
pub(crate) const BACKOFF: Backoff = Backoff::new(Duration::from_millis(20), Duration::from_secs(1));

/// How long an abandoned, lost or unreachable node is avoided while another one answers.
const NODE_PAUSE: Duration = Duration::from_secs(1);

/// How long the client stays with a node that is not serving before it looks for another.
const NOT_SERVING_TIMEOUT: Duration = Duration::from_secs(1);

/// Events buffered for a slow listener. Older ones are dropped, and the listener is notified.
const EVENTS_MAX: usize = 1024;

/// The state of the connection to the cluster.
#[derive(Clone, Debug)]
pub(crate) enum ConnectionState {
    /// No node is connected. Holds the errors of the last attempts.
    Connecting(String),
    Linked(Arc<Link>),
    Closed,
}

impl ConnectionState {
    /// Returns `reported` while the client is connected, and the connection's health otherwise.
    pub(crate) fn health(&self, reported: Health) -> Health {
        match self {
            Self::Linked(_) => reported,
            Self::Connecting(reason) => Health::Waiting { reason: reason.clone() },
            Self::Closed => Health::Closed,
        }
    }
}

/// A client's connection, and the task that maintains it.
#[derive(Debug)]
pub(crate) struct Links {
    dialler: Dialler,
    state: watch::Sender<ConnectionState>,
    /// The last status that a connected node reported.
    reported: watch::Sender<Option<Status>>,
    /// Reports unusable links and nodes to the task.
    left: mpsc::UnboundedSender<AbandonedLink>,
    task: Mutex<JoinSet<()>>,
}

impl Links {
    /// Spawns the task that connects and reconnects.
    pub(crate) fn start(
        network: Arc<Network>,
        nodes: KnownNodes,
        groups: Option<u32>,
        timelines: Timelines,
    ) -> Arc<Self> {
        let (left, leaving) = mpsc::unbounded_channel();
        let events = broadcast::Sender::new(EVENTS_MAX);
        let groups = Arc::new(groups.map_or_else(OnceLock::new, OnceLock::from));
        let distrusted = BTreeSet::new();
        let dialler = Dialler {
            network,
            nodes,
            distrusted,
            groups,
            timelines,
            stated: Arc::default(),
            events,
        };
        let links = Arc::new(Self {
            dialler: dialler.clone(),
            state: watch::Sender::new(ConnectionState::Connecting(
                "no node has answered yet".into(),
            )),
            reported: watch::Sender::new(None),
            left,
            task: Mutex::default(),
        });
        let manager = LinkManager {
            dialler,
            state: links.state.clone(),
            reported: links.reported.clone(),
            leaving,
            leader: None,
            shunned: BTreeMap::new(),
        };
        links.task.lock().spawn(manager.run());
        links
    }

    /// Returns the link in use, if any, without checking whether it has just been lost.
    pub(crate) fn linked(&self) -> Option<Arc<Link>> {
        match &*self.state.borrow() {
            ConnectionState::Linked(link) => Some(Arc::clone(link)),
            _ => None,
        }
    }

    /// Waits for a connection, and returns it.
    ///
    /// # Errors
    ///
    /// Fails if no node is connected by the deadline, or if the client is closed.
    pub(crate) async fn current(&self, deadline: Instant) -> Result<Arc<Link>, NoLink> {
        let mut state = self.state.subscribe();
        let linked = state.wait_for(|state| match state {
            ConnectionState::Connecting(_) => false,
            ConnectionState::Linked(link) => !link.is_lost(),
            ConnectionState::Closed => true,
        });
        // The sender lives in this value, so waiting cannot fail.
        if let Ok(Ok(state)) = tokio::time::timeout_at(deadline, linked).await {
            match &*state {
                ConnectionState::Linked(link) => return Ok(Arc::clone(link)),
                _ => return Err(NoLink::Closed),
            }
        }
        Err(match &*self.state.borrow() {
            ConnectionState::Connecting(problem) => NoLink::Unreachable(problem.clone()),
            ConnectionState::Linked(link) => {
                NoLink::Unreachable(format!("lost the connection to {}", link.node))
            }
            ConnectionState::Closed => NoLink::Closed,
        })
    }

    /// Returns all known nodes.
    pub(crate) fn nodes(&self) -> impl Iterator<Item = NodeId> {
        self.addresses().into_keys()
    }

    pub(crate) fn addresses(&self) -> BTreeMap<NodeId, String> {
        self.dialler.nodes.all()
    }

    /// Returns all known nodes except `than`.
    pub(crate) fn others(&self, than: NodeId) -> impl Iterator<Item = NodeId> {
        self.nodes().filter(move |node| *node != than)
    }

    /// Opens an additional link, which lasts until it is dropped or its node stops serving.
    pub(crate) async fn open_secondary(&self, node: NodeId) -> Result<Arc<Link>, LinkError> {
        let link = self.open_lasting(node).await?;
        close_when_useless(&link);
        Ok(link)
    }

    /// Opens a link to `node` in addition to the main link.
    ///
    /// The link stays open even while its node has no quorum. `open_secondary` differs only in that
    /// it closes the link when the node stops serving.
    pub(crate) async fn open_lasting(&self, node: NodeId) -> Result<Arc<Link>, LinkError> {
        self.without_events().one(node).await
    }

    /// Like `open_lasting`, but dials `address`. On success, later links to `node` use that
    /// address.
    pub(crate) async fn open_at(
        &self,
        node: NodeId,
        address: &str,
    ) -> Result<Arc<Link>, LinkError> {
        let link = self.without_events().open(Some(node), address.into()).await?;
        self.dialler.nodes.add(&link);
        Ok(link)
    }

    /// Returns a dialler that discards the events of its links. Listeners must get events only from
    /// the main link.
    fn without_events(&self) -> Dialler {
        Dialler { events: broadcast::Sender::new(1), ..self.dialler.clone() }
    }

    /// Waits up to `within` for calls to move to another node. Returns whether they did.
    pub(crate) async fn moves_from(&self, link: &Arc<Link>, within: Duration) -> bool {
        let mut state = self.state.subscribe();
        let is_other = |now: &ConnectionState| match now {
            ConnectionState::Linked(now) => now.node != link.node,
            _ => false,
        };
        self.others(link.node).next().is_some()
            && tokio::time::timeout(within, state.wait_for(is_other)).await.is_ok()
    }

    /// Abandons an unusable link. Other nodes are preferred for a while.
    pub(crate) async fn leave(&self, link: &Arc<Link>) {
        let mut state = self.state.subscribe();
        // The task ends only when the client is closed, which also ends the wait below.
        let _ = self.left.send(AbandonedLink::Link(Arc::downgrade(link)));
        let is_this = |now: &ConnectionState| match now {
            ConnectionState::Linked(now) => Arc::ptr_eq(now, link),
            _ => false,
        };
        let _ = state.wait_for(|now| !is_this(now)).await;
    }

    /// Stops following a node that sent an invalid proof, or lacked one that another node had. The
    /// node is then used only as a last resort.
    pub(crate) fn distrust(&self, node: NodeId) {
        let _ = self.left.send(AbandonedLink::Node(node));
    }

    /// Returns the last reported status, if any, and the connection state.
    pub(crate) fn status(&self) -> (Option<Status>, ConnectionState) {
        (self.reported.borrow().clone(), self.state.borrow().clone())
    }

    /// Returns the health as the client sees it, or `None` before the first status.
    pub(crate) fn health(&self) -> Option<Health> {
        let reported = self.reported.borrow().as_ref()?.health.clone();
        Some(self.state.borrow().health(reported))
    }

    /// Returns the number of groups, which is known after the first connection at the latest.
    pub(crate) fn groups(&self) -> Option<u32> {
        self.dialler.groups.get().copied()
    }

    /// Returns the cached capabilities of the driver, which all links of the client share.
    pub(crate) fn stated(&self) -> Arc<Stated> {
        Arc::clone(&self.dialler.stated)
    }

    pub(crate) fn events(&self) -> broadcast::Receiver<Event> {
        self.dialler.events.subscribe()
    }

    /// Waits until the client is closed.
    pub(crate) async fn closed(&self) {
        let mut state = self.state.subscribe();
        // The sender lives in this value, so waiting cannot fail.
        let _ = state.wait_for(|state| matches!(state, ConnectionState::Closed)).await;
    }

    pub(crate) fn is_closed(&self) -> bool {
        matches!(*self.state.borrow(), ConnectionState::Closed)
    }

    /// Closes the connection, and fails the calls that wait for one.
    pub(crate) fn close(&self) {
        self.task.lock().abort_all();
        self.state.send_replace(ConnectionState::Closed);
    }

    /// Runs `task` until the client closes.
    pub(crate) fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        self.task.lock().spawn(task);
    }
}

/// A link or node to stop using.
#[derive(Debug)]
enum AbandonedLink {
    /// Only this link. Many calls may report it, and a new link to the same node may work.
    Link(Weak<Link>),
    /// The node, on any link.
    Node(NodeId),
}

/// Why there is no node to call.
#[derive(Debug, thiserror::Error)]
pub(crate) enum NoLink {
    /// No node is reachable. The client's health shows the same reason.
    #[error("{0}")]
    Unreachable(String),
    #[error("the client was closed")]
    Closed,
}

struct LinkManager {
    dialler: Dialler,
    state: watch::Sender<ConnectionState>,
    reported: watch::Sender<Option<Status>>,
    leaving: mpsc::UnboundedReceiver<AbandonedLink>,
    /// The last reported leader.
    leader: Option<NodeId>,
    /// Nodes to avoid until the given time, even if they lead.
    shunned: BTreeMap<NodeId, Instant>,
}

/// A node to prefer over the connected one.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PreferredNode {
    Leader(NodeId),
    /// Any serving node, because the connected one is not serving.
    Serving,
}

impl PreferredNode {
    /// Returns when the client may leave `current` for this node. Forgets the last reported
    /// `leader` if that has stepped down.
    fn not_before(
        self,
        current: NodeId,
        leader: &mut Option<NodeId>,
        shunned: &BTreeMap<NodeId, Instant>,
        now: Instant,
    ) -> Instant {
        match self {
            Self::Leader(leader) => shunned.get(&leader).copied().unwrap_or(now),
            // A leader steps down when it is cut off, and its peers have a new one by then.
            Self::Serving if leader.take_if(|it| *it == current).is_some() => now,
            // The connected node may serve again soon, for example after an election.
            Self::Serving => now + NOT_SERVING_TIMEOUT,
        }
    }

    /// Returns the link to the preferred node, unless `current` turns out to be as good.
    fn accept(self, opened: Arc<Link>, current: &Link) -> Result<Arc<Link>, LinkError> {
        // Followers keep naming a leader whose disk is stalled. Returning to it would block calls
        // until the client leaves it again.
        let may_be_waiting = matches!(self, Self::Leader(_)) && !serves(&current.status());
        if may_be_waiting || serves(&opened.status()) {
            return Ok(opened);
        }
        Err(LinkError::NotServing { node: opened.node })
    }
}

/// A connection attempt.
type Opening = Pin<Box<dyn Future<Output = Result<Arc<Link>, LinkError>> + Send>>;

impl LinkManager {
    async fn run(mut self) {
        let (mut backoff, mut has_failed) = (BACKOFF, false);
        loop {
            let now = Instant::now();
            self.shunned.retain(|_, until| *until > now);
            let last = self.shunned.keys().copied().collect();
            let is_first = self.reported.borrow().is_none();
            let known = async || match is_first && self.dialler.timelines.are_compared() {
                true => self.dialler.best().await,
                false => self.dialler.any(self.leader, &last).await,
            };
            // From the seeds, a new client learns the addresses of the nodes. After a failure, it
            // asks again in case the nodes have moved.
            let asks_seeds = !self.dialler.nodes.seeds.is_empty() && (is_first || has_failed);
            let asked = if asks_seeds { self.dialler.ask_seeds().await } else { Ok(()) };
            let opened = known().await.map_err(|problem| match asked {
                Err(of_seeds) if problem.is_empty() => of_seeds,
                _ => problem,
            });
            has_failed = opened.is_err();
            match opened {
                Ok(link) => {
                    backoff.reset();
                    self.stay(link).await;
                }
                Err(problem) => {
                    self.set_state(ConnectionState::Connecting(problem.to_string()));
                    tokio::time::sleep(backoff.jittered(fastrand::f64())).await;
                }
            }
        }
    }

    /// Routes calls through `link`, and moves to preferred nodes, until the current link is lost.
    async fn stay(&mut self, mut link: Arc<Link>) {
        let mut status = link.watch();
        // Publish the status first, so that a caller that sees the link also sees a status.
        let first = link.status();
        match self.dialler.groups_of(&first) {
            Ok(groups) => self.dialler.groups.get_or_init(|| groups),
            Err(problem) => return self.lost(&link, problem),
        };
        self.dialler.nodes.learn(&link);
        self.reported.send_replace(Some(first));
        self.set_state(ConnectionState::Linked(Arc::clone(&link)));
        let mut attempt: Option<(PreferredNode, Opening)> = None;
        loop {
            let reported = status.borrow_and_update().clone();
            if let Err(problem) = self.dialler.check(&reported) {
                return self.lost(&link, problem);
            }
            self.dialler.nodes.learn(&link);
            let preferred = self.preferred(&reported);
            self.reported.send_replace(Some(reported));
            if attempt.as_ref().map(|(preferred, _)| *preferred) != preferred {
                attempt = preferred.map(|preferred| (preferred, self.open(preferred, link.node)));
            }
            tokio::select! {
                reason = link.lost() => return self.lost(&link, reason),
                Some(left) = self.leaving.recv() => match left {
                    AbandonedLink::Link(left) if left.as_ptr() == Arc::as_ptr(&link) => {
                        return self.lost(&link, "the node could not serve a request");
                    }
                    // That link was already replaced.
                    AbandonedLink::Link(left) => {
                        left.upgrade().iter().for_each(|left| self.shun(left.node));
                    }
                    AbandonedLink::Node(node) => drop(self.dialler.distrusted.insert(node)),
                },
                Ok(()) = status.changed() => {}
                Some((preferred, opened)) = outcome(&mut attempt) => {
                    attempt = None;
                    match opened.and_then(|opened| preferred.accept(opened, &link)) {
                        Ok(opened) => {
                            // Pending calls finish on the old link.
                            close_when_useless(&link);
                            link = opened;
                            status = link.watch();
                            self.set_state(ConnectionState::Linked(Arc::clone(&link)));
                        }
                        Err(problem) => {
                            tracing::debug!("cannot use a preferred node: {problem}");
                            if let PreferredNode::Leader(leader) = preferred {
                                self.shun(leader);
                            }
                        }
                    }
                }
            }
        }
    }

    /// Sets the connection state, unless the client is closed.
    fn set_state(&self, now: ConnectionState) {
        self.state.send_if_modified(|state| {
            let open = !matches!(state, ConnectionState::Closed);
            if open {
                *state = now;
            }
            open
        });
    }

    /// Returns a node to prefer over the one that reported this status.
    fn preferred(&mut self, reported: &Status) -> Option<PreferredNode> {
        let leader = leader(reported);
        let serving = (!serves(reported)).then_some(PreferredNode::Serving);
        // A node that keeps naming itself without serving would count as just deposed each time.
        let is_credible = |leader: &NodeId| *leader != reported.node || serving.is_none();
        self.leader = leader.filter(is_credible).or(self.leader);
        let known = |leader: &NodeId| {
            let Dialler { nodes, distrusted, .. } = &self.dialler;
            let is_other = *leader != reported.node && nodes.address(*leader).is_some();
            // A removed node keeps reporting its last leader, which may be gone for good.
            let is_hopeless = serving.is_some() && self.shunned.contains_key(leader);
            is_other && !distrusted.contains(leader) && !is_hopeless
        };
        leader.filter(known).map(PreferredNode::Leader).or(serving)
    }

    /// Connects to the preferred node, after any delay that applies.
    fn open(&mut self, preferred: PreferredNode, than: NodeId) -> Opening {
        let dialler = self.dialler.clone();
        let not_before =
            preferred.not_before(than, &mut self.leader, &self.shunned, Instant::now());
        Box::pin(async move {
            tokio::time::sleep_until(not_before).await;
            match preferred {
                PreferredNode::Leader(leader) => dialler.one(leader).await,
                PreferredNode::Serving => dialler.any(None, &BTreeSet::from([than])).await,
            }
        })
    }

    /// Avoids a node for a while, since other nodes may still report it as the leader.
    fn shun(&mut self, node: NodeId) {
        self.shunned.insert(node, Instant::now() + NODE_PAUSE);
    }

    fn lost(&mut self, link: &Link, reason: impl Display) {
        self.shun(link.node);
        tracing::info!(node = %link.node, "disconnected: {reason}");
        let state = ConnectionState::Connecting(format!("{}: {reason}", link.node));
        self.set_state(state);
    }
}

/// Closes a secondary link when its node stops serving, so that its pending calls are retried
/// elsewhere. A node may learn of its removal only after the client has moved to the leader.
fn close_when_useless(link: &Arc<Link>) {
    let (mut status, link) = (link.watch(), Arc::downgrade(link));
    tokio::spawn(async move {
        while serves(&status.borrow_and_update()) {
            if status.changed().await.is_err() {
                // The link is not used any more.
                return;
            }
        }
        if let Some(link) = link.upgrade() {
            link.close();
        }
    });
}

/// Waits for the connection attempt. Returns `None` if there is none.
async fn outcome(
    attempt: &mut Option<(PreferredNode, Opening)>,
) -> Option<(PreferredNode, Result<Arc<Link>, LinkError>)> {
    match attempt {
        Some((preferred, opening)) => Some((*preferred, opening.await)),
        None => None,
    }
}

/// Opens connections to nodes.
#[derive(Clone, Debug)]
struct Dialler {
    network: Arc<Network>,
    nodes: KnownNodes,
    /// Nodes that reported a frame as accepted but could not prove it.
    distrusted: BTreeSet<NodeId>,
    /// The number of groups, from the configuration or the first connected node. It never changes,
    /// and determines the group of each frame.
    groups: Arc<OnceLock<u32>>,
    timelines: Timelines,
    stated: Arc<Stated>,
    events: broadcast::Sender<Event>,
}

impl Dialler {
    /// Returns the number of home groups in a node's status.
    ///
    /// # Errors
    ///
    /// Fails if the number is out of range, or is not the known number.
    fn groups_of(&self, reported: &Status) -> Result<u32, Mismatch> {
        let groups = reported.home_groups().len();
        match (u32::try_from(groups), self.groups.get()) {
            (Ok(groups), None) if (1..=GROUPS_MAX).contains(&groups) => Ok(groups),
            (Ok(groups), Some(known)) if groups == *known => Ok(groups),
            (_, None) => Err(Mismatch::GroupsOutOfRange { groups }),
            (_, Some(&known)) => Err(Mismatch::OtherGroups { groups, known }),
        }
    }

    /// Checks that a node has the groups and the timeline that this client uses.
    fn check(&self, reported: &Status) -> Result<(), Mismatch> {
        self.groups_of(reported)?;
        // Without the right to monitor, a client cannot see whether a node has applied anything.
        let timeline = reported.timeline().or_else(|| serves(reported).then_some(Timeline::FIRST));
        timeline.map_or(Ok(()), |timeline| self.timelines.check(timeline))
    }

    /// Dials all nodes, so that the client begins in the newest timeline of a split cluster. After
    /// the first answer, the other nodes get [`STAGGER`].
    async fn best(&self) -> Result<Arc<Link>, LinkError> {
        let dials = self.nodes.all().into_keys().map(|node| self.clone().one(node));
        let mut attempts: JoinSet<_> = dials.collect();
        let (mut links, mut problems) = (Vec::new(), Vec::new());
        let mut deadline = Instant::now() + 2 * OPEN_TIMEOUT;
        while let Ok(Some(answered)) = tokio::time::timeout_at(deadline, attempts.join_next()).await
        {
            match answered.unwrap_or_else(|error| Err(error.into())) {
                Ok(link) => {
                    deadline = deadline.min(Instant::now() + STAGGER);
                    links.push(link);
                }
                Err(problem) => problems.push(problem),
            }
        }
        // A node that answered early may have turned out to be in an abandoned timeline.
        let current = links.into_iter().filter(|link| self.check(&link.status()).is_ok());
        let best = current.max_by_key(|link| {
            let status = link.status();
            (serves(&status), leader(&status) == Some(link.node))
        });
        best.ok_or(LinkError::All(problems))
    }

    /// Learns the members from the first seed that knows any.
    async fn ask_seeds(&self) -> Result<(), LinkError> {
        let seeds = self.nodes.seeds.iter().cloned();
        let mut attempts: JoinSet<_> = seeds.map(|seed| self.clone().open(None, seed)).collect();
        let mut problems = Vec::new();
        while let Some(answered) = attempts.join_next().await {
            match answered.unwrap_or_else(|error| Err(error.into())) {
                Ok(link) => {
                    self.nodes.learn(&link);
                    if !link.members().is_empty() {
                        return Ok(());
                    }
                }
                Err(problem) => problems.push(problem),
            }
        }
        Err(LinkError::All(problems))
    }

    async fn one(self, node: NodeId) -> Result<Arc<Link>, LinkError> {
        let address = self.nodes.address(node).ok_or(LinkError::NoMember { node })?;
        self.open(Some(node), address).await
    }

    /// Opens a link to `address` within `OPEN_TIMEOUT`, and checks that the node's status fits what
    /// the client knows about the cluster. `node` is the id expected there, if known.
    async fn open(self, node: Option<NodeId>, address: String) -> Result<Arc<Link>, LinkError> {
        let opened = Link::open(&self.network, node, &address, self.events.clone(), &self.stated);
        let opened = tokio::time::timeout(OPEN_TIMEOUT, opened).await;
        let opened =
            opened.map_err(|_| LinkError::NoStatus { node, address, within: OPEN_TIMEOUT })??;
        self.check(&opened.status())
            .map_err(|cause| LinkError::Mismatch { node: opened.node, cause })?;
        Ok(opened)
    }

    /// Connects to the first serving node that answers, or else to any node that answers.
    ///
    /// Attempts are staggered. They start with `first`, and end with the nodes in `last`.
    async fn any(
        &self,
        first: Option<NodeId>,
        last: &BTreeSet<NodeId>,
    ) -> Result<Arc<Link>, LinkError> {
        let mut order: Vec<_> = self.nodes.all().into_keys().collect();
        fastrand::shuffle(&mut order);
        let is_last = |node: &NodeId| last.contains(node) || self.distrusted.contains(node);
        order.sort_by_key(|node| (is_last(node), Some(*node) != first));
        let mut order = order.into_iter();
        let mut attempts = JoinSet::new();
        let mut waiting: Option<Arc<Link>> = None;
        let mut problems = Vec::new();
        loop {
            match (order.next(), &waiting) {
                // Nodes that were just lost are unlikely to be better.
                (Some(node), Some(link)) if last.contains(&node) => return Ok(Arc::clone(link)),
                (Some(node), _) => {
                    attempts.spawn(self.clone().one(node));
                }
                (None, _) => {}
            }
            // Dial the next node after the stagger delay, or when all earlier attempts have ended.
            loop {
                let Ok(answered) = tokio::time::timeout(STAGGER, attempts.join_next()).await else {
                    match &waiting {
                        _ if order.len() > 0 => break,
                        Some(link) => return Ok(Arc::clone(link)),
                        None => continue,
                    }
                };
                match answered {
                    Some(Ok(Ok(link))) if serves(&link.status()) => return Ok(link),
                    Some(Ok(Ok(link))) => waiting = Some(link),
                    Some(Ok(Err(problem))) => problems.push(problem),
                    Some(Err(error)) => problems.push(error.into()),
                    None if order.len() == 0 => {
                        return waiting.ok_or(LinkError::All(problems));
                    }
                    None => break,
                }
            }
        }
    }
}

/// Returns whether a node serves reads, and proposals unless its disk is full.
fn serves(status: &Status) -> bool {
    let is_member = status.active_groups().all(|group| group.reason.is_none());
    is_member && matches!(status.health, Health::Ready | Health::StorageFull)
}

/// Returns the leader of the first group. Most clusters have only one group.
fn leader(status: &Status) -> Option<NodeId> {
    status.groups.first()?.leader
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_leaves_a_deposed_leader_at_once_but_waits_for_other_nodes() {
        let ([deposed, follower], now) = ([1, 2].map(NodeId::new), Instant::now());
        let mut leader = Some(deposed);
        let mut delay = |current| {
            PreferredNode::Serving.not_before(current, &mut leader, &BTreeMap::new(), now) - now
        };
        assert_eq!(delay(follower), NOT_SERVING_TIMEOUT);
        assert_eq!(delay(deposed), Duration::ZERO);
        // No other node has served, so the client must not dial them all in a loop.
        assert_eq!(delay(deposed), NOT_SERVING_TIMEOUT);
    }
}
