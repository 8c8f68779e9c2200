//! The trait through which applications use a node or a client, and its convenience methods.

use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use async_trait::async_trait;

use crate::admin::Unsupported;
use crate::limits::DEFAULT_TIMEOUT;
use crate::subscriptions::closure_handler::ClosureHandler;
use crate::{
    Accepted, AcceptedStream, Admin, AdminError, Backend, CloseError, Consistency, Cursor,
    Decision, Handler, HistoryId, MemberChange, Position, Proposal, ReadError, Scope, Session,
    SessionError, ShardKey, Status, SubscribeError, Subscription,
};

/// Proposes payloads, and delivers the accepted ones to handlers.
///
/// Get one from `replicator()` on a node or a client, with any driver. Any number of tasks can
/// share it, and the node or client keeps running while it exists. [`ReplicatorExt`] adds
/// subscriptions with a closure or as a stream.
///
/// ```
/// use quorate::kv::Op;
/// use quorate::{Config, Cursor, Node, Proposal, ReplicatorExt as _, Scope, ShardKey};
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> Result<(), quorate::Error> {
/// let node = Node::open(Config::in_memory()).await?;
/// let replicator = node.replicator();
/// let printer = replicator.subscribe_fn(Scope::All, Cursor::now(), |frames, _cursor| {
///     for accepted in frames {
///         println!("{} in {}", accepted.position, accepted.frame.shard);
///     }
///     Ok(())
/// }).await?;
///
/// let put = Proposal::new(&ShardKey::new("acme", "tasks")?, Op::put(b"7", b"ship it").encode());
/// let commit = replicator.propose(&put).await?.into_result()?;
/// printer.wait_handled(commit.position).await?;
/// replicator.close().await?;
/// # Ok(()) }
/// ```
///
/// To test error handling, implement this trait with a fake that forwards to an in-memory node, and
/// returns errors from the calls that should fail.
#[async_trait]
pub trait Replicator: fmt::Debug + Send + Sync + 'static {
    /// Proposes a payload, and waits for its decision until the [timeout](Proposal::within).
    ///
    /// After [`Decision::Timeout`], pass the same proposal again, to any node or client of the
    /// cluster. It is applied at most once. Concurrent proposals are decided in any order.
    ///
    /// # Errors
    ///
    /// The call has no decision, for example because the node is closed or short of space.
    /// [`SessionError::may_commit`] says whether the payload may be applied nevertheless.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future leaves the outcome unknown, as a timeout does.
    async fn propose(&self, proposal: &Proposal) -> Result<Decision, SessionError>;

    /// Delivers every accepted frame in `scope` after `from` to `handler`, including future ones.
    ///
    /// If the node has not reached `from` yet, the call waits a few seconds for it to catch up.
    ///
    /// # Errors
    ///
    /// - [`SubscribeError::Compacted`] if the node no longer has all frames after `from`.
    /// - [`SubscribeError::Ahead`] if the whole group has not reached `from`.
    /// - [`SubscribeError::Unreachable`] if this node did not catch up in time. Try again.
    /// - [`SubscribeError::NoSuchGroup`] if `scope` needs a group that this node lacks.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: a subscription that is not returned ends.
    async fn subscribe(
        &self,
        scope: Scope,
        from: Cursor,
        handler: Arc<dyn Handler>,
    ) -> Result<Subscription, SubscribeError>;

    /// Waits until this node's state of `namespace` is as fresh as `level` requires.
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
        namespace: &ShardKey,
        level: Consistency,
        within: Duration,
    ) -> Result<Position, ReadError>;

    /// Returns the current status of the node. A client returns that of its connected node.
    fn status(&self) -> Status;

    /// Shuts the node or the client down, and ends its subscriptions. It may be called again.
    ///
    /// # Errors
    ///
    /// A fault had stopped the node, or its last checkpoint has failed. It is closed regardless.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: call it again to wait for the end.
    async fn close(&self) -> Result<(), CloseError>;

    /// Returns the interface for admin requests. The default supports none.
    fn admin(&self) -> &dyn Admin {
        &Unsupported
    }
}

impl dyn Replicator {
    /// Wraps a backend in a replicator with a new session, for the tests of a driver. Closing the
    /// replicator closes the backend.
    ///
    /// # Errors
    ///
    /// The system has no random source.
    pub fn over(backend: Arc<dyn Backend>) -> io::Result<Arc<Self>> {
        Ok(Arc::new(OverBackend(Session::new(backend)?)))
    }

    /// Calls [`Admin::release`] with the [default timeout](DEFAULT_TIMEOUT).
    ///
    /// # Errors
    ///
    /// As [`Admin::release`].
    ///
    /// # Cancel safety
    ///
    /// As [`Admin::release`].
    pub async fn release(&self, cursor: &Cursor) -> Result<(), AdminError> {
        self.admin().release(cursor, DEFAULT_TIMEOUT).await
    }

    /// Calls [`Admin::history_id`].
    ///
    /// # Errors
    ///
    /// As [`Admin::history_id`].
    ///
    /// # Cancel safety
    ///
    /// As [`Admin::history_id`].
    pub async fn history_id(&self, within: Duration) -> Result<HistoryId, ReadError> {
        self.admin().history_id(within).await
    }

    /// Calls [`Admin::change_members`].
    ///
    /// # Errors
    ///
    /// As [`Admin::change_members`].
    ///
    /// # Cancel safety
    ///
    /// As [`Admin::change_members`].
    pub async fn change_members(
        &self,
        change: MemberChange,
        within: Duration,
    ) -> Result<(), AdminError> {
        self.admin().change_members(change, within).await
    }
}

/// Further ways to subscribe, implemented for every [`Replicator`].
pub trait ReplicatorExt: Replicator {
    /// Calls [`subscribe`](Replicator::subscribe) with a closure as the handler.
    ///
    /// The closure gets frames and the cursor after them, as [`Handler::handle_with_cursor`] does,
    /// so the list of frames may be empty. The closure runs in a task of the runtime, and should
    /// not block for long.
    ///
    /// # Errors
    ///
    /// As [`Replicator::subscribe`].
    ///
    /// # Cancel safety
    ///
    /// As [`Replicator::subscribe`].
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
        let handler = Arc::new(ClosureHandler::new(handler));
        self.subscribe(scope, from, handler)
    }

    /// Returns a stream of the accepted frames in `scope` after `from`.
    ///
    /// The stream ends with its [subscription](AcceptedStream::subscription), which says why. It
    /// buffers at most one batch, even if the reader stalls.
    ///
    /// # Errors
    ///
    /// As [`Replicator::subscribe`].
    ///
    /// # Cancel safety
    ///
    /// As [`Replicator::subscribe`].
    fn accepted(
        &self,
        scope: Scope,
        from: Cursor,
    ) -> impl Future<Output = Result<AcceptedStream, SubscribeError>> + Send {
        AcceptedStream::start(|handler| self.subscribe(scope, from, handler))
    }
}

impl<R: Replicator + ?Sized> ReplicatorExt for R {}

/// The `Replicator` that `Replicator::over` builds on a driver's `Backend`.
///
/// Proposals go through the session, which numbers them so that a retry is applied only once. All
/// other calls go directly to the session's backend.
#[derive(Debug)]
struct OverBackend(Session);

#[async_trait]
impl Replicator for OverBackend {
    async fn propose(&self, proposal: &Proposal) -> Result<Decision, SessionError> {
        self.0.decide_proposal(proposal).await
    }

    async fn subscribe(
        &self,
        scope: Scope,
        from: Cursor,
        handler: Arc<dyn Handler>,
    ) -> Result<Subscription, SubscribeError> {
        self.0.backend().subscribe(scope, from, handler).await
    }

    async fn read_barrier(
        &self,
        namespace: &ShardKey,
        level: Consistency,
        within: Duration,
    ) -> Result<Position, ReadError> {
        self.0.backend().read_barrier(namespace, level, within).await
    }

    fn status(&self) -> Status {
        self.0.backend().status()
    }

    async fn close(&self) -> Result<(), CloseError> {
        self.0.backend().close().await
    }

    fn admin(&self) -> &dyn Admin {
        self.0.backend().admin()
    }
}
