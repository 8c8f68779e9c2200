//! A running node: implements [`Backend`] by sending commands to the inbox of its event loop.

mod history_id;
mod propose;
mod propose_list;
mod release;
mod subscribe;

use std::io;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::future::join_all;
use quorate_driver_api::{Admin as EngineRequest, Inspector};
use quorate_host_core::{HashedFrame, ProvedBatch, checkpoint_position};
use quorate_replicator::{
    Admin, AdminError, Backend, BackendExt as _, BackupRequest, BackupSource, BackupSourceError,
    Capabilities, Capability, Clock, CloseError, Consistency, Cursor, DecidedBatch, Decision,
    Durability, EventStream, Frame, FrameId, FrameRole, GroupId, GroupStatus, Handler, Health,
    HistoryId, MemberChange, Metrics, NodeId, Pinned, Position, Proposals, ProposeError, ReadError,
    Resource, Route, Scope, ShardKey, Signer, Status, SubscribeError, Subscription, Transport,
    routed_barrier,
};
use quorate_storage::{CheckpointStore, Disk, LogReader};
use tokio::runtime::Handle;
use tokio::sync::oneshot;
use tokio::task::coop;

use crate::calls::backup::Backups;
use crate::calls::pinned::HostPinned;
use crate::calls::routing::Routing;
use crate::calls::{peer_status, proved};
use crate::peers::snapshots::Snapshots;
use crate::threads::command::{Command, ForGroup, Proposed};
use crate::threads::inbox::NotQueued;
use crate::threads::shared::{BLOCKED_AFTER, Shared};
use crate::threads::waiters::{AdminAnswer, FrameCaller, FrameChannel, Timed};
use crate::threads::watchdog::Watchdog;

/// How many groups change their members at the same time.
const CHANGES_AT_ONCE: usize = 1024;

const BLOCKED: &str = "a call of the state machine blocks all groups";

/// How long the frame that ends a dropped session may wait, for example for an election.
const END_SESSION_TIMEOUT: Duration = Duration::from_secs(10);

/// A call names a group that the node does not have.
#[derive(Debug, thiserror::Error)]
#[error("there is no {group}; groups are numbered below {groups}")]
struct UnknownGroup {
    group: GroupId,
    groups: u32,
}

impl From<UnknownGroup> for AdminError {
    fn from(error: UnknownGroup) -> Self {
        Self::Refused { reason: error.to_string() }
    }
}

/// One node with its groups.
#[derive(Debug)]
pub(crate) struct HostNode {
    /// A reference to this node, for the sessions that it opens to propose frames of its own.
    pub(crate) this: Weak<Self>,
    pub(crate) node: NodeId,
    pub(crate) driver: &'static str,
    pub(crate) capabilities: Capabilities,
    pub(crate) durability: Durability,
    pub(crate) keeps_frames: bool,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) requests_max: usize,
    /// The number of all groups.
    pub(crate) groups: u32,
    pub(crate) routing: Routing,
    pub(crate) shared: Arc<Shared>,
    /// Weak, because the threads own the stores and close them on exit. Empty if the node has no
    /// checkpoints for readers.
    pub(crate) checkpoints: Vec<Weak<CheckpointStore>>,
    pub(crate) backups: Backups,
    pub(crate) transport: Option<Arc<dyn Transport>>,
    pub(crate) snapshots: Option<Arc<Snapshots>>,
    pub(crate) reader: LogReader,
    pub(crate) segment_bytes: u64,
    /// The data directory, for its free space.
    pub(crate) disk: Arc<dyn Disk>,
    /// The inspector of each group, which checks frames before they are proposed.
    pub(crate) inspectors: Vec<Option<Arc<dyn Inspector>>>,
    /// Where subscribers' tasks run.
    pub(crate) runtime: Handle,
    pub(crate) watchdog: Arc<Watchdog>,
    /// See [`Metrics::failed_subscriptions`].
    pub(crate) failed_subscriptions: Arc<AtomicU64>,
}

impl HostNode {
    /// Returns the index of the group that receives frames with this key, which may not exist.
    #[inline]
    fn group_index(&self, shard: &ShardKey) -> usize {
        self.routing.destination(shard).number() as usize
    }

    /// Returns the index of a group to read from. Another node may have an added group already.
    #[inline]
    fn readable(&self, group: GroupId) -> Result<usize, ReadError> {
        if group.number() < self.groups {
            return Ok(group.number() as usize);
        }
        let problem = format!("{} has no group {group}; check its shard.added_groups", self.node);
        Err(ReadError::NotJoined { problem })
    }

    /// Runs a read barrier in one group.
    async fn barrier(
        &self,
        group: GroupId,
        level: Consistency,
        (began, deadline): (Duration, Duration),
    ) -> Result<Position, ReadError> {
        let read = |sender| ForGroup::Read(level, deadline, Timed { sender, began });
        self.read(group, deadline, read).await
    }

    /// Queues a read for the next round, and waits for the answer until `deadline`.
    async fn read<T>(
        &self,
        group: GroupId,
        deadline: Duration,
        make_command: impl FnOnce(oneshot::Sender<Result<T, ReadError>>) -> ForGroup,
    ) -> Result<T, ReadError> {
        let answer = self.enqueue(self.readable(group)?, make_command);
        let answer = answer.map_err(|refused| self.read_refused(refused))?;
        let answer = self.watchdog.wait(answer, deadline).await.ok_or(ReadError::Timeout)?;
        answer.unwrap_or(Err(ReadError::Closed))
    }

    /// Returns the index of `group`, or an error if it does not exist.
    fn existing(&self, group: GroupId) -> Result<usize, UnknownGroup> {
        if group.number() < self.groups {
            return Ok(group.number() as usize);
        }
        Err(UnknownGroup { group, groups: self.groups })
    }

    fn deadline(&self, within: Duration) -> Duration {
        self.begin_call(within).1
    }

    /// Returns the start and the deadline of a call.
    fn begin_call(&self, within: Duration) -> (Duration, Duration) {
        let now = self.clock.now();
        (now, now.saturating_add(within))
    }

    /// Queues a request that has no deadline, and waits for the answer. Returns `lost` if the node
    /// stops without answering, in which case it may have executed the request.
    async fn request<T, E>(
        &self,
        group: usize,
        make_command: impl FnOnce(oneshot::Sender<Result<T, E>>) -> ForGroup,
        refused: impl FnOnce(NotQueued) -> E,
        lost: E,
    ) -> Result<T, E> {
        self.enqueue(group, make_command).map_err(refused)?.await.unwrap_or(Err(lost))
    }

    /// Queues a request for the next round, and returns the receiver of its answer.
    #[inline]
    fn enqueue<T>(
        &self,
        group: usize,
        make_command: impl FnOnce(oneshot::Sender<T>) -> ForGroup,
    ) -> Result<oneshot::Receiver<T>, NotQueued> {
        let (responder, answer) = oneshot::channel();
        self.shared.inbox.request(Command::Group(group, make_command(responder)))?;
        Ok(answer)
    }

    /// Checks frames with the group's inspector. Runs on the caller's thread to spread the work.
    fn admits(&self, group: usize, frames: &[Frame]) -> Result<(), ProposeError> {
        let inspector = self.inspectors.get(group).and_then(Option::as_ref);
        let admitted = inspector.map_or(Ok(()), |inspector| inspector.admits(frames));
        admitted.map_err(|reason| ProposeError::Invalid { reason })
    }

    fn read_refused(&self, refused: NotQueued) -> ReadError {
        match refused {
            NotQueued::Full => {
                ReadError::Overloaded { resource: Resource::Reads, limit: self.requests_max as u64 }
            }
            NotQueued::Closed => ReadError::Closed,
        }
    }
}

#[async_trait]
impl Backend for HostNode {
    async fn propose(&self, frame: Frame, within: Duration) -> Result<Decision, ProposeError> {
        self.propose_frame(frame, within).await
    }

    async fn propose_many(
        &self,
        frames: Vec<Frame>,
        within: Duration,
    ) -> Result<Vec<Decision>, ProposeError> {
        self.propose_frames(frames, within).await
    }

    fn propose_each(&self, frames: Vec<Frame>, within: Duration) -> Proposals<'_> {
        self.propose_list(frames, within)
    }

    fn end_session(&self, mut close: Frame) {
        let Ok(group) = self.readable(self.group(&close.shard)) else { return };
        let is_close = close.role() == FrameRole::CloseSession && self.routing.admits(&close);
        close.shard.clear_address();
        if is_close && self.admits(group, std::slice::from_ref(&close)).is_ok() {
            let (began, deadline) = self.begin_call(END_SESSION_TIMEOUT);
            let responder = FrameCaller { to: FrameChannel::Own(oneshot::channel().0), began };
            let propose =
                ForGroup::Propose(Proposed::One(HashedFrame::lazy(close), responder), deadline);
            // A destructor runs no round, because its thread may hold any lock.
            self.shared.inbox.report_to_thread(Command::Group(group, propose));
        }
    }

    async fn decision(
        &self,
        shard: &ShardKey,
        id: FrameId,
        within: Duration,
    ) -> Result<Decision, ReadError> {
        let deadline = self.deadline(within);
        let decision = |responder| ForGroup::Decision(id, deadline, responder);
        self.read(self.group(shard), deadline, decision).await
    }

    async fn subscribe(
        &self,
        scope: Scope,
        from: Cursor,
        handler: Arc<dyn Handler>,
    ) -> Result<Subscription, SubscribeError> {
        self.start_subscription(scope, from, handler).await
    }

    async fn read_barrier(
        &self,
        shard: &ShardKey,
        level: Consistency,
        within: Duration,
    ) -> Result<Position, ReadError> {
        let call = self.begin_call(within);
        let barrier = |group, level| self.barrier(group, level, call);
        let mut reached = None;
        if shard.address().is_some() || self.routing.moved(shard).is_none() {
            let group = self.group(shard);
            let position = barrier(group, level).await?;
            if self.routing.route(shard) == Route::Settled(group) {
                return Ok(position);
            }
            reached = shard.address().map(|_| position);
        }
        // Reads ignore an address, so the barrier must cover the namespace's own group, too.
        let routed = Box::pin(routed_barrier(level, || self.routing.route(shard), barrier)).await?;
        Ok(reached.unwrap_or(routed))
    }

    fn now(&self) -> std::time::Instant {
        if !self.shared.inbox.is_lockstep() {
            return std::time::Instant::now();
        }
        let _context = self.runtime.enter();
        tokio::time::Instant::now().into_std()
    }

    fn poll_budget(&self, context: &mut Context<'_>) -> Poll<()> {
        coop::poll_proceed(context).map(|budget| budget.made_progress())
    }

    fn group(&self, shard: &ShardKey) -> GroupId {
        self.routing.destination(shard)
    }

    fn status(&self) -> Status {
        let (health, mut groups) = {
            let status_cache = self.shared.status_cache();
            (status_cache.health(), status_cache.groups())
        };
        let health = self.current_health(health);
        if let (Some(transport), Some(snapshots)) = (&self.transport, &self.snapshots) {
            peer_status::add(&mut groups, &transport.peers(), snapshots);
        }
        let mut status = Status::new(self.node, self.driver, self.durability, health);
        status.groups = groups;
        status.capabilities = Some(self.capabilities);
        status.added_groups = self.groups - self.routing.home_groups;
        status
    }

    fn group_status(&self, group: GroupId) -> Option<GroupStatus> {
        let mut found = self.shared.status_cache().group(group.number() as usize);
        if let (Some(transport), Some(snapshots)) = (&self.transport, &self.snapshots) {
            peer_status::add(found.as_mut_slice(), &transport.peers(), snapshots);
        }
        found
    }

    fn newest_protocol(&self) -> Option<u8> {
        self.shared.status_cache().protocol
    }

    fn health(&self) -> Health {
        let health = self.shared.status_cache().health();
        self.current_health(health)
    }

    fn signer(&self) -> io::Result<Option<Signer>> {
        let inspector = self.inspectors.first().and_then(Option::as_ref);
        inspector.map_or(Ok(None), |inspector| inspector.signer(self.routing.home_groups))
    }

    /// Starts the shutdown, and waits for its outcome, which all callers share.
    async fn close(&self) -> Result<(), CloseError> {
        self.begin_close();
        let mut closed = self.shared.closed.subscribe();
        let outcome = closed.wait_for(Option::is_some).await;
        match outcome.expect("self owns the sender").clone().expect("wait_for returned Some") {
            Ok(()) => Ok(()),
            Err(error) => Err(CloseError::Faulted { cause: error.to_string() }),
        }
    }

    fn admin(&self) -> &dyn Admin {
        self
    }
}

#[async_trait]
impl Admin for HostNode {
    async fn release(&self, cursor: &Cursor, within: Duration) -> Result<(), AdminError> {
        self.release_frames(cursor, within).await
    }

    async fn change_members(
        &self,
        change: MemberChange,
        within: Duration,
    ) -> Result<(), AdminError> {
        if self.capabilities.lacking().any(|it| it == Capability::MemberChanges) {
            let reason = format!("driver {} does not offer changes of members", self.driver);
            return Err(AdminError::Refused { reason });
        }
        let deadline = self.deadline(within);
        let is_approval = matches!(change, MemberChange::Approve { .. });
        let change =
            |group| self.ask_engine(group, EngineRequest::Change(change.clone()), deadline);
        let (from, at_once) = if is_approval {
            // Approve in all groups at once. The first group may not finish during this call,
            // because the other operators may approve later.
            (0, self.groups as usize)
        } else {
            // The first group decides if the change is possible, and a retry completes the rest.
            change(0).await?;
            (1, CHANGES_AT_ONCE)
        };
        for first in (from..self.groups as usize).step_by(at_once) {
            let groups = (first..self.groups as usize).take(at_once);
            let changes = groups.map(|group| {
                let changed = change(group);
                async move { changed.await.err().map(|error| (group, error)) }
            });
            let failed = join_all(changes).await.into_iter().flatten();
            if let Some((group, error)) = failed.min_by_key(|(group, _)| *group) {
                if group == 0 {
                    return Err(error);
                }
                let reason = format!(
                    "the change is complete in {group} of {} groups; g{group}: {error}",
                    self.groups
                );
                return Err(AdminError::Unfinished { reason });
            }
        }
        Ok(())
    }

    async fn transfer(
        &self,
        group: GroupId,
        to: NodeId,
        within: Duration,
    ) -> Result<(), AdminError> {
        let group = self.existing(group)?;
        self.ask_engine(group, EngineRequest::Transfer(to), self.deadline(within)).await
    }

    async fn campaign(&self, group: GroupId, within: Duration) -> Result<(), AdminError> {
        let group = self.existing(group)?;
        self.ask_engine(group, EngineRequest::Campaign, self.deadline(within)).await
    }

    async fn compare_state(&self, group: GroupId, within: Duration) -> Result<(), AdminError> {
        let group = self.existing(group)?;
        let deadline = self.deadline(within);
        self.ask_group(group, deadline, |responder| ForGroup::Compare(deadline, responder)).await
    }

    /// Stores a checkpoint of each group, one after another.
    async fn checkpoint(&self, within: Duration) -> Result<(), AdminError> {
        let deadline = self.deadline(within);
        // One thread stores all checkpoints, so asking the groups together would gain nothing.
        for group in 0..self.groups as usize {
            self.ask_group(group, deadline, |responder| ForGroup::Checkpoint(deadline, responder))
                .await?;
        }
        Ok(())
    }

    /// Catches up as far as the request's consistency requires, and returns the data to back up.
    async fn backup(
        &self,
        request: BackupRequest,
        within: Duration,
    ) -> Result<Box<dyn BackupSource>, BackupSourceError> {
        let deadline = self.deadline(within);
        // A read barrier takes a namespace (`shard`), so use one from each group.
        for shard in self.shard_of_each_active_group() {
            let left = deadline.saturating_sub(self.clock.now());
            let passed = self.read_barrier(&shard, request.consistency, left).await;
            passed.map_err(BackupSourceError::new)?;
        }
        let source = self.backups.begin(&request, within).await?;
        // Wait until the members have confirmed that they have reached the same state, so that a
        // diverged one is not backed up. A backup with local consistency skips this, so that it
        // works without a majority.
        for group in (0..self.groups as usize).filter(|_| request.consistency != Consistency::Local)
        {
            let deadline = self.deadline(within);
            let confirm = |responder| ForGroup::Confirm(deadline, responder);
            self.ask_group(group, deadline, confirm).await.map_err(BackupSourceError::new)?;
        }
        Ok(source)
    }

    /// Returns the id of the sequence of frames in which subscribers' cursors are valid.
    async fn history_id(&self, within: Duration) -> Result<HistoryId, ReadError> {
        self.identify_history(within).await
    }

    /// Returns a view of the newest checkpoint of the group of `shard`. The view stays unchanged
    /// while newer checkpoints are written.
    async fn pinned(&self, shard: &ShardKey) -> Result<Arc<dyn Pinned>, ReadError> {
        if *self.shared.closing.borrow() {
            return Err(ReadError::Closed);
        }
        let group_index = self.group_index(shard);
        let store = self.checkpoints.get(group_index).ok_or(ReadError::NoCheckpoint)?;
        let store = store.upgrade().ok_or(ReadError::Closed)?;
        let pin = store
            .pin()
            .map_err(|error| ReadError::Checkpoint { problem: error.to_string() })?
            .ok_or(ReadError::NoCheckpoint)?;
        let group = self.group(shard);
        let position = checkpoint_position(group, pin.meta().index, &pin.meta().position)
            .map_err(|error| ReadError::Checkpoint { problem: error.to_string() })?;
        Ok(Arc::new(HostPinned { pin, position }))
    }

    fn events(&self) -> EventStream {
        self.shared.listeners.listen()
    }

    /// Returns the metrics that the event loop has last published, with current values for those
    /// that it does not track.
    fn metrics(&self) -> Metrics {
        let mut metrics = self.shared.status_cache().metrics.clone();
        metrics.inbox_commands = self.shared.inbox.waiting() as u64;
        metrics.failed_subscriptions = self.failed_subscriptions.load(Ordering::Relaxed);
        metrics.log_bytes = self.reader.segments() as u64 * self.segment_bytes;
        metrics.disk_free_bytes = self.disk.free_bytes();
        metrics
    }

    /// Returns the batch at `index` with the proof that it was decided, from memory or from the
    /// log.
    async fn decided(&self, group: GroupId, index: u64) -> Result<DecidedBatch, ReadError> {
        let group_index = self
            .existing(group)
            .map_err(|error| ReadError::NoProof { reason: error.to_string() })?;
        let refused = |refused| self.read_refused(refused);
        let make_command = |responder| ForGroup::Decided(index, responder);
        match self.request(group_index, make_command, refused, ReadError::Closed).await? {
            ProvedBatch::Here(batch) => Ok(batch),
            ProvedBatch::Nothing(reason) => Err(ReadError::NoProof { reason }),
            ProvedBatch::InLog => {
                let reader = self.reader.clone();
                // Reading may wait for the disk.
                let read = self.runtime.spawn_blocking(move || proved::read(&reader, group, index));
                read.await.unwrap_or(Err(ReadError::Closed))
            }
        }
    }

    /// Returns the decided batches after the index `after` that changed the members of `group`.
    async fn member_batches(
        &self,
        group: GroupId,
        after: u64,
    ) -> Result<Vec<DecidedBatch>, ReadError> {
        let group_index = self
            .existing(group)
            .map_err(|error| ReadError::NoProof { reason: error.to_string() })?;
        let refused = |refused| self.read_refused(refused);
        let make_command = |responder| ForGroup::MemberBatches(after, responder);
        self.request(group_index, make_command, refused, ReadError::Closed).await
    }
}

impl HostNode {
    async fn ask_engine(
        &self,
        group: usize,
        request: EngineRequest,
        deadline: Duration,
    ) -> Result<(), AdminError> {
        self.ask_group(group, deadline, |responder| ForGroup::Admin(request, deadline, responder))
            .await
    }

    /// Queues an operator's request for the next round, and waits for the answer until `deadline`.
    async fn ask_group(
        &self,
        group: usize,
        deadline: Duration,
        make_command: impl FnOnce(oneshot::Sender<AdminAnswer>) -> ForGroup,
    ) -> Result<(), AdminError> {
        let answer = self.enqueue(group, make_command);
        let answer = answer.map_err(|refused| match refused {
            NotQueued::Full => AdminError::Refused {
                reason: "too many requests are pending; try again".to_owned(),
            },
            NotQueued::Closed => AdminError::Closed,
        })?;
        let reason = match self.watchdog.wait(answer, deadline).await {
            Some(Ok(answer)) => return answer,
            Some(Err(_)) => "the node was closed",
            None => BLOCKED,
        };
        Err(AdminError::Unfinished { reason: reason.to_owned() })
    }

    /// Corrects the `health` that the last round published, if no further round can.
    fn current_health(&self, health: Health) -> Health {
        match health {
            Health::Faulted { .. } => health,
            _ if self.shared.closed.borrow().is_some() => Health::Closed,
            _ if self.shared.inbox.is_blocked_for(BLOCKED_AFTER) => {
                let reason = format!("{BLOCKED}, and has taken more than {BLOCKED_AFTER:?}");
                Health::Waiting { reason }
            }
            _ => health,
        }
    }

    fn begin_close(&self) {
        if !self.shared.closing.send_replace(true) {
            match &self.shared.inbox {
                // The task may have ended with its runtime.
                inbox if inbox.is_lockstep() => inbox.report(Command::Close),
                inbox => inbox.report_to_thread(Command::Close),
            }
        }
    }
}

impl Drop for HostNode {
    fn drop(&mut self) {
        // Do not wait: the threads exit and release the data directory in the background.
        self.begin_close();
    }
}
