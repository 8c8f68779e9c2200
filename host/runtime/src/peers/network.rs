//! Connects the node's event loop, whose passes are called *rounds*, to the transport.

use std::fmt;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use async_trait::async_trait;
use bytes::Bytes;
use quorate_driver_api::Inspector;
use quorate_host_core::{Liveness, MemberList, Packet, PeerSet, Sent, SnapshotOffer};
use quorate_replicator::{
    BulkOffer, BulkSink, Channel, GroupId, Inbound, NodeId, PeerState, Transport,
};
use quorate_storage::Index;
use tokio::runtime::Handle;
use tokio::sync::Semaphore;

use crate::disk::damage::quorum_query::Answerer;
use crate::fitness::DiskCondition;
use crate::peers::overflow::{Congestion, Overflow};
use crate::peers::snapshots::{SnapshotReport, Snapshots};
use crate::threads::command::Command;
use crate::threads::inbox::Inbox;

/// The maximum bytes per channel that are queued for the next round. Further packets wait at
/// their sender.
const WAITING_BYTES_MAX: usize = 16 << 20;

/// A process whose heartbeat is this late was frozen. Its peers have counted it as down by then, so
/// they compare their clocks with it when it returns.
const FROZEN_AFTER: Duration = Duration::from_secs(2);

/// The network of a running node.
pub(crate) struct Network {
    transport: Arc<dyn Transport>,
    snapshots: Arc<Snapshots>,
    liveness: Liveness,
    /// The real time at which the round of the last heartbeat began.
    heartbeat_at: Option<Instant>,
    peer_set: PeerSet,
    overflow: Overflow,
    /// Rounds run on any thread, so they enter the runtime before they call the transport.
    runtime: Handle,
}

impl fmt::Debug for Network {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Network").field("transport", &self.transport).finish_non_exhaustive()
    }
}

impl Network {
    /// Starts receiving from `transport`.
    pub(crate) fn start(
        transport: Arc<dyn Transport>,
        snapshots: Arc<Snapshots>,
        answerer: Answerer,
        inspectors: Vec<Option<Arc<dyn Inspector>>>,
        may_members_lie: bool,
        runtime: Handle,
        now: Duration,
    ) -> Self {
        let capacity =
            Channel::ALL.map(|channel| (channel, Arc::new(Semaphore::new(WAITING_BYTES_MAX))));
        let inbox = Arc::clone(&answerer.shared.inbox);
        let receiver = Receiver {
            inbox,
            answerer,
            inspectors,
            snapshots: Arc::downgrade(&snapshots),
            capacity,
            may_members_lie,
            runtime: runtime.clone(),
        };
        transport.receive(Arc::new(receiver));
        let peer_set = PeerSet::new(transport.local_id()).among_liars(may_members_lie);
        let (liveness, heartbeat_at) = (Liveness::new(now), None);
        Self {
            transport,
            snapshots,
            liveness,
            heartbeat_at,
            peer_set,
            overflow: Overflow::default(),
            runtime,
        }
    }

    /// Queues a packet for each recipient.
    pub(crate) fn send(&mut self, group: usize, sent: &Sent) {
        let _context = self.runtime.enter();
        let bytes = sent.packet.encode(group_id(group));
        let channel = sent.packet.channel(sent.urgent);
        for to in &sent.to {
            self.overflow.send(&*self.transport, group, (*to, channel), bytes.clone());
        }
    }

    /// Returns when to call [`retry`](Self::retry), if packets wait for capacity in the transport.
    pub(crate) fn retry_at(&self) -> Option<Duration> {
        self.overflow.wake_at()
    }

    pub(crate) fn retry(&mut self, now: Duration) -> Vec<Congestion> {
        let _context = self.runtime.enter();
        self.overflow.retry(&*self.transport, now)
    }

    /// Records a packet from `node`. Returns `true` if the node was not considered alive before.
    pub(crate) fn heard(&mut self, node: NodeId, now: Duration) -> bool {
        self.liveness.heard(node, now)
    }

    /// See [`Liveness::admits_hint`].
    pub(crate) fn admits_hint(&mut self, node: NodeId, now: Duration) -> bool {
        self.liveness.admits_hint(node, now)
    }

    /// Returns the earliest time at which a peer's heartbeat becomes overdue. See
    /// [`Liveness::overdue_at`].
    pub(crate) fn overdue_at(&self) -> Option<Duration> {
        self.liveness.overdue_at()
    }

    /// Returns a peer whose heartbeat has newly become overdue. See [`Liveness::take_overdue`].
    pub(crate) fn take_overdue(&mut self, now: Duration) -> Option<NodeId> {
        self.liveness.take_overdue(now)
    }

    /// Returns the peers that this node hears.
    pub(crate) fn alive(&self) -> Vec<NodeId> {
        self.peers().filter(|peer| self.liveness.is_alive(*peer)).collect()
    }

    /// Sends the periodic heartbeat, with the `stopped` groups and the `reports` of disk problems.
    /// Also disconnects removed members. Returns the peers that have gone silent.
    pub(crate) fn tick(
        &mut self,
        now: Duration,
        stopped: Vec<usize>,
        reports: impl IntoIterator<Item = Bytes>,
    ) -> Vec<NodeId> {
        let (announce, gone) = self.liveness.tick(now);
        if announce {
            let _context = self.runtime.enter();
            if let Some(reached) = self.peer_set.tick(now) {
                self.transport.members(&reached);
            }
            let alive = (0, Packet::Alive(self.peer_set.known().clone()));
            let packets = std::iter::once(alive)
                .chain(stopped.into_iter().map(|group| (group, Packet::Stopped)))
                .map(|(group, packet)| packet.encode(group_id(group)));
            // The reports go first, because a peer that is alive without them counts as healthy.
            reports.into_iter().chain(packets).for_each(|bytes| self.broadcast(&bytes));
        }
        gone
    }

    /// Sends a small message to each member, unless its queue is full.
    pub(crate) fn broadcast(&self, message: &Bytes) {
        let _context = self.runtime.enter();
        for peer in self.peers().filter(|peer| self.peer_set.is_member(*peer)) {
            let _ = self.transport.send(peer, Channel::Control, message.clone());
        }
    }

    /// Returns for how long the process was frozen before the round that begins `now`, if it was.
    #[inline]
    pub(crate) fn frozen_for(&mut self, now: Duration) -> Option<Duration> {
        let late = now.checked_sub(self.wake_at())?;
        // The clock of a test may jump although the process runs.
        let passed = self.heartbeat_at.replace(Instant::now())?.elapsed();
        Some(late.min(passed)).filter(|time| *time >= FROZEN_AFTER)
    }

    /// Returns when to call [`tick`](Self::tick) again.
    pub(crate) const fn wake_at(&self) -> Duration {
        self.liveness.wake_at()
    }

    pub(crate) fn send_snapshot(&self, group: usize, to: NodeId, index: Index, head: Bytes) {
        self.snapshots.send(group_id(group), to, index, head);
    }

    /// Returns whether the group has received a complete snapshot that is not installed yet.
    pub(crate) fn has_staged_snapshot(&self, group: usize) -> bool {
        self.snapshots.has_staged(group_id(group))
    }

    /// Prepares a group that is out of disk space to receive a snapshot. See
    /// [`Snapshots::await_without_room`].
    pub(crate) fn await_snapshot(&self, group: usize) {
        self.snapshots.await_without_room(group_id(group));
    }

    /// Returns whether the report is still valid.
    pub(crate) fn is_current(&self, group: usize, report: &SnapshotReport) -> bool {
        self.snapshots.is_current(group_id(group), report)
    }

    pub(crate) fn discard_snapshot(&self, group: usize, index: Index) {
        self.snapshots.discard(group_id(group), index);
    }

    /// Sets the transport's members. Removed members stay reachable for a grace period.
    pub(crate) fn members(&mut self, now: Duration, members: MemberList) {
        let _context = self.runtime.enter();
        let before: Vec<_> = self.peers().collect();
        let reached = self.peer_set.members(now, members, before);
        self.transport.members(&reached);
    }

    /// Handles the member list that a peer announced.
    pub(crate) fn receive_members(&mut self, now: Duration, from: NodeId, members: MemberList) {
        if let Some(reached) = self.peer_set.receive_members(now, from, members) {
            let _context = self.runtime.enter();
            self.transport.members(&reached);
        }
    }

    fn peers(&self) -> impl Iterator<Item = NodeId> {
        self.transport.peers().into_iter().map(|(peer, _)| peer)
    }

    /// Closes the transport and the snapshot transfers in a task, and then drops `guard`.
    pub(crate) fn close(self, guard: impl Send + 'static) {
        let Self { transport, snapshots, runtime, .. } = self;
        // A runtime that has shut down drops the task, and has already dropped those of the
        // network.
        runtime.spawn(async move {
            transport.close().await;
            snapshots.close().await;
            drop(guard);
        });
    }
}

fn group_id(group: usize) -> GroupId {
    GroupId::new(u32::try_from(group).expect("a group index fits in u32"))
}

/// Passes inbound packets to the inbox.
struct Receiver {
    inbox: Arc<Inbox<Command>>,
    answerer: Answerer,
    /// Indexed by group.
    inspectors: Vec<Option<Arc<dyn Inspector>>>,
    /// Weak, because the snapshots own the transport, which owns this receiver. The cycle would
    /// outlast a runtime that ends before it has closed the transport.
    snapshots: Weak<Snapshots>,
    /// Free queue capacity. It is per channel, so that a flood of entries cannot delay votes.
    capacity: [(Channel, Arc<Semaphore>); Channel::ALL.len()],
    may_members_lie: bool,
    /// A transport may deliver on threads of its own.
    runtime: Handle,
}

impl fmt::Debug for Receiver {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Receiver").field("groups", &self.inspectors.len()).finish_non_exhaustive()
    }
}

/// Larger packets are inspected on a blocking thread, so that they do not stall the runtime.
const INLINE_INSPECTION_BYTES_MAX: usize = 16 << 10;

/// Runs the engine's inspector, if any, on a packet. Returns `None` if the runtime is shutting
/// down, or if the packet forwards inadmissible frames, which an honest node never does.
async fn inspected(
    inspector: Option<&Arc<dyn Inspector>>,
    from: NodeId,
    packet: Packet,
    is_inline: bool,
    runtime: &Handle,
) -> Option<Packet> {
    let Some(inspector) = inspector else { return Some(packet) };
    let needs_inspection = match &packet {
        Packet::Engine(_) => true,
        Packet::Forward(_) => inspector.wants_signed(),
        _ => false,
    };
    if !needs_inspection {
        return Some(packet);
    }
    let inspector = Arc::clone(inspector);
    let inspect = move || match &packet {
        Packet::Engine(message) => {
            inspector.inspect(from, message);
            Some(packet)
        }
        Packet::Forward(forward) => inspector.admits_batch(&forward.batch).then_some(packet),
        _ => Some(packet),
    };
    if is_inline {
        return inspect();
    }
    runtime.spawn_blocking(inspect).await.ok()?
}

#[async_trait]
impl Inbound for Receiver {
    /// Decodes and checks a message from a peer, and passes it to the event loop. Waits while too
    /// many bytes from this channel are queued there.
    async fn message(&self, from: NodeId, channel: Channel, message: Bytes) {
        let Ok((group, packet)) = Packet::decode(&message) else {
            // The message is not a packet of a group. It may report a disk problem.
            match DiskCondition::decode(&message) {
                // A Byzantine node could falsely report another peer as lagging. Validators need no
                // such report, because they see each other's progress themselves.
                Some(DiskCondition::Behind(node)) if self.may_members_lie && node != from => return,
                Some(trouble) => return self.inbox.report(Command::PeerTrouble(from, trouble)),
                None => {}
            }
            // It may also be a question or an answer that nodes exchange before they repair corrupt
            // data. Offer it to both handlers of those. They ignore anything else, such as a
            // message from another version or a faulty node.
            self.answerer.shared.checkpoint_query().receive(from, &message);
            Box::pin(self.answerer.answer(from, &message, &self.runtime)).await;
            return;
        };
        let Some(inspector) = self.inspectors.get(group.number() as usize) else { return };
        // Take one permit per byte. The event loop returns them when it has handled the packet.
        let (_, capacity) =
            self.capacity.iter().find(|(of, _)| *of == channel).expect("every channel has a limit");
        let share = u32::try_from(message.len().clamp(1, WAITING_BYTES_MAX))
            .expect("clamped to fit in u32");
        let Ok(permit) = Arc::clone(capacity).acquire_many_owned(share).await else { return };
        // The driver's *inspector* makes the checks that need not run in the event loop, such as of
        // signatures. It checks a large packet on a blocking thread, except in a repeatable test
        // (lockstep), which uses no threads.
        let is_inline = message.len() <= INLINE_INSPECTION_BYTES_MAX || self.inbox.is_lockstep();
        let Some(packet) =
            inspected(inspector.as_ref(), from, packet, is_inline, &self.runtime).await
        else {
            return;
        };
        self.inbox.report(Command::Packet(from, group.number() as usize, packet, permit));
    }

    fn peer(&self, _peer: NodeId, _state: PeerState) {
        // `status` queries the transport directly.
    }

    fn peer_gone(&self, peer: NodeId) {
        self.inbox.report(Command::PeerGone(peer));
    }

    fn bulk(&self, from: NodeId, offer: BulkOffer) -> Result<Box<dyn BulkSink>, String> {
        let SnapshotOffer { group, .. } =
            SnapshotOffer::decode(&offer.head).map_err(|error| error.to_string())?;
        let inspector = self.inspectors.get(group.number() as usize).and_then(Option::as_ref);
        if inspector.is_some_and(|inspector| !inspector.wants_snapshot(from)) {
            return Err(format!("this node has not asked {from} for a snapshot"));
        }
        Ok(self.snapshots.upgrade().ok_or("this node is closing")?.offer(from, offer)?)
    }
}
