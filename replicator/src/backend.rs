//! The trait through which applications use a node or a client, and its convenience methods.

use std::collections::BTreeSet;
use std::fmt;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use async_trait::async_trait;

use crate::closure_handler::ClosureHandler;
use crate::limits::{GROUPS_MAX, SYSTEM_ORG};
use crate::{
    Accepted, AcceptedStream, AdminError, BackupRequest, BackupSource, BackupSourceError,
    CloseError, Consistency, Cursor, DecidedBatch, Decision, EventStream, Frame, FrameId, GroupId,
    GroupStatus, Handler, Health, HistoryId, MemberChange, Metrics, NodeId, Pinned, Position,
    ProposeError, ReadError, Scope, ShardKey, Signer, Status, SubscribeError, Subscription,
};

/// A handle to one node, which decides frames, applies them, and notifies subscribers.
///
/// # Contract
///
/// **Deadline.** `within` is the caller's timeout. A call returns by then, allowing 50 ms for
/// scheduling. A forwarded request carries the remaining duration, never an absolute time.
///
/// **Order.** The frames of one [`propose_many`](Self::propose_many) call are decided in order.
/// Concurrent proposals may be decided in any order. A frame proposed after another frame's
/// decision was returned is ordered after that frame.
///
/// **Cancel safety.** Dropping a [`propose`](Self::propose) future withdraws the frame only if it
/// has not yet been submitted to the group. The outcome is therefore unknown, as with
/// [`Decision::Timeout`]. No resources leak.
///
/// **Threads.** All methods may be called concurrently.
///
/// **Wrappers** must forward every method, also those with a default.
///
/// [`BackendExt`] adds default timeouts and streams to every driver.
#[async_trait]
pub trait Backend: fmt::Debug + Send + Sync + 'static {
    /// Proposes one frame and waits until it is decided and applied on this node.
    ///
    /// # Errors
    ///
    /// This node could not submit the frame, or cannot learn its outcome.
    /// [`may_commit`](ProposeError::may_commit) distinguishes the two.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future leaves the outcome unknown. Propose the same frame again, or call
    /// [`decision`](Self::decision).
    async fn propose(&self, frame: Frame, within: Duration) -> Result<Decision, ProposeError>;

    /// Proposes several frames, and returns their decisions in the same order.
    ///
    /// Either all frames are admitted or none is. Each is decided separately, so this is not a
    /// transaction. Frames of the same group are decided in order.
    ///
    /// # Errors
    ///
    /// As for [`propose`](Self::propose). [`ProposeError::SessionEnded`] refers to the first
    /// affected frame; call [`decision`](Self::decision) to learn whether the others were decided.
    /// If a session has capacity for only some frames, the rest get [`Decision::Timeout`].
    ///
    /// # Cancel safety
    ///
    /// As for [`propose`](Self::propose), for each frame.
    async fn propose_many(
        &self,
        frames: Vec<Frame>,
        within: Duration,
    ) -> Result<Vec<Decision>, ProposeError>;

    /// Returns the outcome of an earlier frame.
    ///
    /// Runs a linearizable barrier first, so [`Decision::Undecided`] means that the frame was not
    /// decided when this call began. Never returns [`Decision::Timeout`].
    ///
    /// # Errors
    ///
    /// [`ReadError::Forgotten`] if the session has ended or has settled the serial.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: it has no effect.
    async fn decision(
        &self,
        shard: &ShardKey,
        id: FrameId,
        within: Duration,
    ) -> Result<Decision, ReadError>;

    /// Delivers every accepted frame in `scope` after `from` to `handler`, including future ones.
    ///
    /// A node that lags behind `from` catches up first, for a few seconds.
    ///
    /// # Errors
    ///
    /// - [`SubscribeError::Compacted`] if frames after `from` are gone from the log.
    /// - [`SubscribeError::Ahead`] if the whole group has not reached `from`.
    /// - [`SubscribeError::Unreachable`] if this node did not catch up in time. Try again.
    /// - [`SubscribeError::NoSuchGroup`] if `scope` needs a group that this node lacks.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future must leak nothing: a subscription that is not returned ends immediately.
    async fn subscribe(
        &self,
        scope: Scope,
        from: Cursor,
        handler: Arc<dyn Handler>,
    ) -> Result<Subscription, SubscribeError>;

    /// Waits until this node's state for the group of `shard` is as fresh as `level` requires.
    ///
    /// Returns the applied position. Concurrent reads share one confirmation round. If the
    /// namespace has [moved](crate::Moved), the barrier follows it, and the position is in the
    /// group that has it now.
    ///
    /// # Errors
    ///
    /// [`ReadError::Timeout`] or [`ReadError::TooStale`] if freshness was not confirmed in time.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: it has no effect.
    async fn read_barrier(
        &self,
        shard: &ShardKey,
        level: Consistency,
        within: Duration,
    ) -> Result<Position, ReadError>;

    /// Pins the newest durable checkpoint of the group of `shard` until the result is dropped.
    ///
    /// Use it to recover from [`SubscribeError::Compacted`], or to read a large state consistently
    /// without blocking writes.
    ///
    /// # Errors
    ///
    /// [`ReadError::NoCheckpoint`] if the node keeps none, or has made none yet.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: it has no effect.
    async fn pinned(&self, shard: &ShardKey) -> Result<Arc<dyn Pinned>, ReadError>;

    /// Returns the group that decides the frames of `shard`: its [address](ShardKey::in_group), or
    /// else its home group.
    fn group(&self, shard: &ShardKey) -> GroupId;

    /// Returns this node's current status. Never blocks on a group.
    fn status(&self) -> Status;

    /// Returns a stream of this node's future events.
    fn events(&self) -> EventStream;

    /// Shuts the node down gracefully.
    ///
    /// New requests are refused, pending proposals fail with [`ProposeError::Closed`], and
    /// subscriptions end. Durable data is kept, and the data directory is unlocked when this
    /// returns. Repeated calls wait for the same shutdown.
    ///
    /// # Errors
    ///
    /// A fault had already stopped the node. It is closed regardless.
    ///
    /// # Cancel safety
    ///
    /// Closing continues if the future is dropped. Call again to wait for completion.
    async fn close(&self) -> Result<(), CloseError>;

    /// Proposes a frame that [closes a session](Frame::close_session), and returns at once.
    ///
    /// A [`Session`](crate::Session) calls this when it is dropped, on any thread. Other frames are
    /// ignored. The default does nothing, so that the session ends after the idle timeout.
    fn end_session(&self, close: Frame) {
        let _ = close;
    }

    /// Returns the id of the cluster's history, to store beside a cursor.
    ///
    /// The id is derived from the first decided frames. If there are none yet, the node opens and
    /// closes a session, which needs a quorum.
    ///
    /// # Errors
    ///
    /// - [`ReadError::Timeout`] if the node does not learn the id in time.
    /// - [`ReadError::NoHistoryId`] below protocol version 6, and by default.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: at most, a session stays open until its idle timeout.
    async fn history_id(&self, within: Duration) -> Result<HistoryId, ReadError> {
        let _ = within;
        Err(ReadError::NoHistoryId)
    }

    /// Returns the time by which a call with several steps divides its timeout.
    ///
    /// The default is the system's time. A node that repeats a test's run returns the paused time.
    fn now(&self) -> Instant {
        Instant::now()
    }

    /// Returns `Pending` if the calling task has run for so long that other tasks need a turn.
    ///
    /// Reads that need no barrier call this, because they would otherwise never yield. The default
    /// is always ready.
    fn poll_budget(&self, context: &mut Context<'_>) -> Poll<()> {
        let _ = context;
        Poll::Ready(())
    }

    /// Waits until this node has durable checkpoints that cover all batches it has applied so far.
    ///
    /// It starts the checkpoints that are missing. A restart then replays none of these batches.
    /// The call needs no quorum, and does not concern other nodes.
    ///
    /// # Errors
    ///
    /// - [`AdminError::Refused`] on a client, and on a node that stores no checkpoints.
    /// - [`AdminError::Unfinished`] if a checkpoint is not durable in time.
    ///
    /// # Cancel safety
    ///
    /// A dropped future leaves it unknown which groups make a checkpoint.
    async fn checkpoint(&self, within: Duration) -> Result<(), AdminError> {
        let _ = within;
        let reason = "this backend makes no checkpoints on request; ask a node that stores them";
        Err(AdminError::Refused { reason: reason.into() })
    }

    /// Fixes the state of all groups at one instant, and returns it for a backup.
    ///
    /// `within` limits each wait, such as that for a fresh state or for a group that is starting,
    /// but not the reads from the source. The source must be used in a tokio runtime.
    ///
    /// # Errors
    ///
    /// The driver has no backups, a group has stopped, or freshness was not confirmed in time.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: it has no effect.
    async fn backup(
        &self,
        request: BackupRequest,
        within: Duration,
    ) -> Result<Box<dyn BackupSource>, BackupSourceError> {
        let _ = (request, within);
        Err(BackupSourceError::new(format!("driver {} has no backups", self.status().driver)))
    }

    /// Returns one group of [`status`](Self::status). Override it to avoid copying all groups.
    fn group_status(&self, group: GroupId) -> Option<GroupStatus> {
        self.status().groups.into_iter().find(|status| status.group == group)
    }

    /// Returns the newest protocol version of any group, if one is known. All groups have the same
    /// members, so every member supports that version. Override this method to avoid copying all
    /// groups.
    fn newest_protocol(&self) -> Option<u8> {
        self.status().groups.iter().filter_map(|group| group.protocol).max()
    }

    /// Returns the `health` of [`status`](Self::status).
    ///
    /// A session calls this after every timeout. Override it to avoid copying all groups.
    fn health(&self) -> Health {
        self.status().health
    }

    /// Returns this node's measurements. Never blocks on a group.
    ///
    /// They are empty for a client, and for a driver that measures nothing.
    fn metrics(&self) -> Metrics {
        Metrics::default()
    }

    /// Returns a new signer if the groups require signed frames.
    ///
    /// Frames must use the signer's session. [`Session`](crate::Session) does this automatically.
    ///
    /// # Errors
    ///
    /// The system's random source failed.
    fn signer(&self) -> io::Result<Option<Signer>> {
        Ok(None)
    }

    /// If this handle proposes with the privileges of the embedding program, returns the handle
    /// that does not. A server uses that one for the requests of its clients.
    fn unprivileged(&self) -> Option<Arc<dyn Backend>> {
        None
    }

    /// Returns the decided batch at `index`, with a proof that needs no trust in this node.
    ///
    /// `index` is the index of a [`Position`].
    ///
    /// # Errors
    ///
    /// [`ReadError::NoProof`] if the driver has no proofs, or if the batch is not yet decided on
    /// this node or no longer in its log.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: it has no effect.
    async fn decided(&self, group: GroupId, index: u64) -> Result<DecidedBatch, ReadError> {
        let _ = (group, index);
        let reason = format!("driver {} has no proofs", self.status().driver);
        Err(ReadError::NoProof { reason })
    }

    /// Returns the decided batches after index `after` that changed the group's members, in order.
    ///
    /// A verifier needs them to check later batches.
    ///
    /// # Errors
    ///
    /// As for [`decided`](Self::decided).
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: it has no effect.
    async fn member_batches(
        &self,
        group: GroupId,
        after: u64,
    ) -> Result<Vec<DecidedBatch>, ReadError> {
        let _ = (group, after);
        let reason = format!("driver {} has no proofs", self.status().driver);
        Err(ReadError::NoProof { reason })
    }

    /// Changes the membership of every group, and waits for the change to complete.
    ///
    /// On success, an added voter has caught up and votes, and a removed member has left. Any
    /// member accepts this request. Groups change one after another, and a retry continues where
    /// the last call stopped.
    ///
    /// # Errors
    ///
    /// - [`AdminError::Refused`] if the change would lose the quorum, another change is in
    ///   progress, or the affected node does not respond.
    /// - [`AdminError::Unfinished`] if the change does not complete in time.
    ///
    /// # Cancel safety
    ///
    /// A dropped future leaves it unknown whether the change is made.
    async fn change_members(
        &self,
        change: MemberChange,
        within: Duration,
    ) -> Result<(), AdminError> {
        let _ = (change, within);
        Err(AdminError::Unsupported { driver: self.status().driver })
    }

    /// Transfers the leadership of `group` to `to`, and waits for completion. Any member accepts
    /// this request.
    ///
    /// # Errors
    ///
    /// - [`AdminError::Refused`] if `to` is not eligible to lead.
    /// - [`AdminError::Unfinished`] if `to` does not take over in time. The previous leader then
    ///   continues.
    ///
    /// # Cancel safety
    ///
    /// A dropped future leaves it unknown whether leadership moves.
    async fn transfer(
        &self,
        group: GroupId,
        to: NodeId,
        within: Duration,
    ) -> Result<(), AdminError> {
        let _ = (group, to, within);
        Err(AdminError::Unsupported { driver: self.status().driver })
    }

    /// Makes this node start an election in `group` at once, and waits until it leads.
    ///
    /// This is for tests and debugging. Unlike [`transfer`](Self::transfer) it needs no leader, but
    /// it deposes the current one even if this node then loses. On a client, the connected node
    /// campaigns.
    ///
    /// # Errors
    ///
    /// - [`AdminError::Refused`] if this node is not eligible to lead.
    /// - [`AdminError::Unfinished`] if another node wins, or none does in time.
    ///
    /// # Cancel safety
    ///
    /// A dropped future does not stop the election.
    async fn campaign(&self, group: GroupId, within: Duration) -> Result<(), AdminError> {
        let _ = (group, within);
        Err(AdminError::Unsupported { driver: self.status().driver })
    }

    /// Compares the replicated values, or the database, of all members of a group at one index.
    ///
    /// # Errors
    ///
    /// [`AdminError::Refused`] names the members that differ. [`AdminError::Unfinished`] says why
    /// the members were not compared.
    ///
    /// # Cancel safety
    ///
    /// The comparison goes on if the future is dropped.
    async fn compare_state(&self, group: GroupId, within: Duration) -> Result<(), AdminError> {
        let _ = (group, within);
        Err(AdminError::Unsupported { driver: self.status().driver })
    }
}

/// Candidate names per group when searching for a shard of each. Enough for `GROUPS_MAX` groups.
const NAMES_TRIED: usize = 64;

/// Convenience methods, implemented for every [`Backend`].
pub trait BackendExt: Backend {
    /// Returns one shard key per group, in no particular order.
    ///
    /// Use them for operations that must run once per group. The shards need not contain data.
    #[doc(hidden)]
    fn shard_of_each_group(&self) -> Vec<ShardKey> {
        let status = self.status();
        let groups = status.home_groups().len().clamp(1, GROUPS_MAX as usize);
        let mut seen = BTreeSet::new();
        // Shards map to groups by hash, so try several names per group. The search is bounded
        // because a remote node's status may list groups that have no shards.
        let name = |number: usize| {
            ShardKey::new(SYSTEM_ORG, &number.to_string()).expect("both names are valid")
        };
        let names = (0..groups * NAMES_TRIED).map(name);
        let home = names.filter(|shard| seen.insert(self.group(shard))).take(groups);
        // No name maps to an added group.
        let added = status.groups.iter().skip(groups).take(status.added_groups as usize);
        home.chain(added.map(|added| name(0).in_group(added.group))).collect()
    }

    /// Like [`shard_of_each_group`](Self::shard_of_each_group), for the
    /// [active groups](Status::active_groups) only.
    #[doc(hidden)]
    fn shard_of_each_active_group(&self) -> Vec<ShardKey> {
        let mut shards = self.shard_of_each_group();
        if shards.last().is_some_and(|shard| shard.address().is_some()) {
            let active: BTreeSet<_> = self.status().active_groups().map(|it| it.group).collect();
            shards.retain(|shard| active.contains(&self.group(shard)));
        }
        shards
    }

    /// Waits until this node has applied `position`. Use it to read your own writes on another
    /// node.
    ///
    /// # Errors
    ///
    /// [`ReadError::Timeout`] if it was not applied in time.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: it has no effect.
    fn wait_applied(
        &self,
        shard: &ShardKey,
        position: Position,
        within: Duration,
    ) -> impl Future<Output = Result<Position, ReadError>> + Send {
        async move {
            // The position was already acknowledged, so a linearizable barrier covers it.
            let reached = self.read_barrier(shard, Consistency::Linearizable, within).await?;
            // The namespace may have moved to another group since.
            let is_comparable = reached.group == position.group;
            if is_comparable && (reached.epoch, reached.index) < (position.epoch, position.index) {
                return Err(ReadError::Timeout);
            }
            Ok(reached)
        }
    }

    /// Calls [`subscribe`](Backend::subscribe) with a closure as the handler.
    ///
    /// The closure gets frames and the cursor after them, as [`Handler::handle_with_cursor`] does,
    /// so the list of frames may be empty. The closure runs in a task of the runtime, and should
    /// not block for long.
    ///
    /// # Errors
    ///
    /// As [`Backend::subscribe`].
    ///
    /// # Cancel safety
    ///
    /// As [`Backend::subscribe`].
    fn subscribe_fn(
        &self,
        scope: Scope,
        from: Cursor,
        handler: impl FnMut(
            &[Accepted],
            &Cursor,
        ) -> Result<(), Box<dyn std::error::Error + Send + Sync>>
        + Send
        + 'static,
    ) -> impl Future<Output = Result<Subscription, SubscribeError>> + Send {
        let handler = Arc::new(ClosureHandler::new(handler, &from));
        self.subscribe(scope, from, handler)
    }

    /// Returns a stream of the accepted frames in `scope` after `from`.
    ///
    /// The stream ends with its [subscription](AcceptedStream::subscription), which says why. It
    /// buffers at most one batch, even if the reader stalls.
    ///
    /// # Errors
    ///
    /// As [`Backend::subscribe`].
    ///
    /// # Cancel safety
    ///
    /// As [`Backend::subscribe`].
    fn accepted(
        &self,
        scope: Scope,
        from: Cursor,
    ) -> impl Future<Output = Result<AcceptedStream, SubscribeError>> + Send {
        AcceptedStream::start(|handler| self.subscribe(scope, from, handler))
    }
}

impl<R: Backend + ?Sized> BackendExt for R {}
