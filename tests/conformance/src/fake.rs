//! A fake [`Replicator`] and [`Backend`], for tests of code that calls one.
//!
//! A test implements [`Script`] with the responses that it cares about, and [`FakeReplicator`]
//! supplies the others. The fake does not enforce the contract, so a script may violate it.
//!
//! ```
//! use std::sync::Arc;
//! use std::time::Duration;
//!
//! use async_trait::async_trait;
//! use quorate_conformance::fake::{FakeReplicator, Script};
//! use quorate_replicator::{Decision, Frame, ProposeError, Replicator};
//!
//! #[derive(Debug)]
//! struct FullDisk;
//!
//! #[async_trait]
//! impl Script for FullDisk {
//!     async fn propose(&self, _: Frame, _: Duration) -> Result<Decision, ProposeError> {
//!         Err(ProposeError::StorageFull)
//!     }
//! }
//!
//! let replicator: Arc<dyn Replicator> = FakeReplicator::new(FullDisk);
//! ```

use std::ops::Deref;
use std::pin::Pin;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use std::time::Duration;
use std::{fmt, io};

use async_trait::async_trait;
use futures_core::Stream;
use quorate_replicator::{
    Admin, AdminError, Backend, BackupRequest, BackupSource, BackupSourceError, CloseError,
    Consistency, Cursor, DecidedBatch, Decision, Durability, ErrorKind, Event, EventStream, Frame,
    FrameId, GroupId, Handler, Health, HistoryId, MemberChange, Metrics, NodeId, Pinned, Position,
    Proposal, Proposals, ProposeError, ReadError, Replicator, Reply, Scope, Session, SessionError,
    ShardKey, Signer, Status, SubscribeError, Subscription, propose_separately,
};

/// A [`Replicator`] and [`Backend`] that responds as its [`Script`] specifies.
///
/// It dereferences to the script, so a test can inspect and change the script while it runs.
#[derive(Debug)]
pub struct FakeReplicator<S> {
    script: Arc<S>,
    /// Numbers the proposals. Its backend is another fake with the same script.
    session: OnceLock<Session>,
}

impl<S: Script> FakeReplicator<S> {
    /// Returns a replicator that follows `script`.
    pub fn new(script: S) -> Arc<Self> {
        Self::sharing(Arc::new(script))
    }

    fn sharing(script: Arc<S>) -> Arc<Self> {
        Arc::new(Self { script, session: OnceLock::new() })
    }

    fn session(&self) -> &Session {
        self.session.get_or_init(|| {
            let backend = Self::sharing(Arc::clone(&self.script));
            Session::new(backend).expect("the system has a random source")
        })
    }
}

impl<S> Deref for FakeReplicator<S> {
    type Target = S;

    fn deref(&self) -> &S {
        &self.script
    }
}

/// The responses of a [`FakeReplicator`].
///
/// Each method answers the method of [`Backend`] or [`Admin`] with the same name. Unless it is
/// overridden, it forwards to [`inner`](Self::inner), or returns the documented default if there is
/// none. [`propose`](Self::propose) also gets the frames that open sessions.
///
/// # Cancel safety
///
/// The defaults are as cancel safe as the methods that they call.
#[async_trait]
pub trait Script: fmt::Debug + Send + Sync + 'static {
    /// Returns the backend that the script wraps, if any.
    fn inner(&self) -> Option<&dyn Backend> {
        None
    }

    /// Decides a frame.
    async fn propose(&self, frame: Frame, within: Duration) -> Result<Decision, ProposeError>;

    /// Passes the frames to [`propose`](Self::propose) one by one, and never to `inner`.
    async fn propose_many(
        &self,
        frames: Vec<Frame>,
        within: Duration,
    ) -> Result<Vec<Decision>, ProposeError> {
        let mut decisions = Vec::new();
        for frame in frames {
            decisions.push(self.propose(frame, within).await?);
        }
        Ok(decisions)
    }

    /// Defaults to [`Decision::Undecided`].
    async fn decision(
        &self,
        shard: &ShardKey,
        id: FrameId,
        within: Duration,
    ) -> Result<Decision, ReadError> {
        let Some(inner) = self.inner() else { return Ok(Decision::Undecided) };
        inner.decision(shard, id, within).await
    }

    /// Defaults to [`SubscribeError::Closed`].
    async fn subscribe(
        &self,
        scope: Scope,
        from: Cursor,
        handler: Arc<dyn Handler>,
    ) -> Result<Subscription, SubscribeError> {
        self.inner().ok_or(SubscribeError::Closed)?.subscribe(scope, from, handler).await
    }

    /// Defaults to the origin of the shard's group.
    async fn read_barrier(
        &self,
        shard: &ShardKey,
        level: Consistency,
        within: Duration,
    ) -> Result<Position, ReadError> {
        let Some(inner) = self.inner() else { return Ok(Position::origin(self.group(shard))) };
        inner.read_barrier(shard, level, within).await
    }

    /// Defaults to [`ReadError::NoCheckpoint`].
    async fn pinned(&self, shard: &ShardKey) -> Result<Arc<dyn Pinned>, ReadError> {
        self.inner().ok_or(ReadError::NoCheckpoint)?.admin().pinned(shard).await
    }

    /// Defaults to success.
    async fn checkpoint(&self, within: Duration) -> Result<(), AdminError> {
        let Some(inner) = self.inner() else { return Ok(()) };
        inner.admin().checkpoint(within).await
    }

    /// Defaults to an error.
    async fn backup(
        &self,
        request: BackupRequest,
        within: Duration,
    ) -> Result<Box<dyn BackupSource>, BackupSourceError> {
        let inner = self.inner().ok_or_else(|| BackupSourceError::new("the fake has no data"))?;
        inner.admin().backup(request, within).await
    }

    /// Defaults to group 0.
    fn group(&self, shard: &ShardKey) -> GroupId {
        self.inner().map_or_else(|| GroupId::new(0), |inner| inner.group(shard))
    }

    /// Defaults to a ready node n1 that lists no groups.
    fn status(&self) -> Status {
        let ready = || Status::new(NodeId::new(1), DRIVER, Durability::Memory, Health::Ready);
        self.inner().map_or_else(ready, Backend::status)
    }

    /// Defaults to unsigned frames.
    fn signer(&self) -> io::Result<Option<Signer>> {
        self.inner().map_or(Ok(None), Backend::signer)
    }

    /// Defaults to [`ReadError::NoProof`].
    async fn decided(&self, group: GroupId, index: u64) -> Result<DecidedBatch, ReadError> {
        self.inner().ok_or_else(no_proof)?.admin().decided(group, index).await
    }

    /// Defaults to [`ReadError::NoProof`].
    async fn member_batches(
        &self,
        group: GroupId,
        after: u64,
    ) -> Result<Vec<DecidedBatch>, ReadError> {
        self.inner().ok_or_else(no_proof)?.admin().member_batches(group, after).await
    }

    /// Defaults to [`AdminError::Unsupported`].
    async fn change_members(
        &self,
        change: MemberChange,
        within: Duration,
    ) -> Result<(), AdminError> {
        self.inner().ok_or_else(unsupported)?.admin().change_members(change, within).await
    }

    /// Defaults to [`AdminError::Unsupported`].
    async fn transfer(
        &self,
        group: GroupId,
        to: NodeId,
        within: Duration,
    ) -> Result<(), AdminError> {
        self.inner().ok_or_else(unsupported)?.admin().transfer(group, to, within).await
    }

    /// Defaults to [`AdminError::Unsupported`].
    async fn campaign(&self, group: GroupId, within: Duration) -> Result<(), AdminError> {
        self.inner().ok_or_else(unsupported)?.admin().campaign(group, within).await
    }

    /// Defaults to [`AdminError::Unsupported`].
    async fn release(&self, cursor: &Cursor, within: Duration) -> Result<(), AdminError> {
        self.inner().ok_or_else(unsupported)?.admin().release(cursor, within).await
    }

    /// Defaults to no refusal.
    fn refusal(&self, frame: &Frame, reply: &Reply) -> Option<(ErrorKind, String)> {
        self.inner()?.refusal(frame, reply)
    }

    /// Defaults to a stream that has ended.
    fn events(&self) -> EventStream {
        let Some(inner) = self.inner() else { return Box::pin(NoEvents) };
        inner.admin().events()
    }

    /// Defaults to success.
    async fn close(&self) -> Result<(), CloseError> {
        let Some(inner) = self.inner() else { return Ok(()) };
        inner.close().await
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl<S: Script> Backend for FakeReplicator<S> {
    async fn propose(&self, frame: Frame, within: Duration) -> Result<Decision, ProposeError> {
        self.script.propose(frame, within).await
    }

    async fn propose_many(
        &self,
        frames: Vec<Frame>,
        within: Duration,
    ) -> Result<Vec<Decision>, ProposeError> {
        self.script.propose_many(frames, within).await
    }

    fn propose_each(&self, frames: Vec<Frame>, within: Duration) -> Proposals<'_> {
        propose_separately(self, frames, within)
    }

    async fn decision(
        &self,
        shard: &ShardKey,
        id: FrameId,
        within: Duration,
    ) -> Result<Decision, ReadError> {
        self.script.decision(shard, id, within).await
    }

    async fn subscribe(
        &self,
        scope: Scope,
        from: Cursor,
        handler: Arc<dyn Handler>,
    ) -> Result<Subscription, SubscribeError> {
        self.script.subscribe(scope, from, handler).await
    }

    async fn read_barrier(
        &self,
        shard: &ShardKey,
        level: Consistency,
        within: Duration,
    ) -> Result<Position, ReadError> {
        self.script.read_barrier(shard, level, within).await
    }

    fn group(&self, shard: &ShardKey) -> GroupId {
        self.script.group(shard)
    }

    fn status(&self) -> Status {
        self.script.status()
    }

    fn group_status(&self, group: GroupId) -> Option<quorate_replicator::GroupStatus> {
        self.script.status().groups.into_iter().find(|status| status.group == group)
    }

    fn newest_protocol(&self) -> Option<u8> {
        self.script.status().groups.iter().filter_map(|group| group.protocol).max()
    }

    fn health(&self) -> Health {
        self.script.status().health
    }

    fn signer(&self) -> io::Result<Option<Signer>> {
        self.script.signer()
    }

    // A script sees only the frames of calls that wait for its decision.
    fn end_session(&self, _: Frame) {}

    fn now(&self) -> std::time::Instant {
        std::time::Instant::now()
    }

    fn poll_budget(&self, _: &mut Context<'_>) -> Poll<()> {
        Poll::Ready(())
    }

    fn unprivileged(&self) -> Option<Arc<dyn Backend>> {
        None
    }

    async fn close(&self) -> Result<(), CloseError> {
        self.script.close().await
    }

    fn admin(&self) -> &dyn Admin {
        self
    }

    fn refusal(&self, frame: &Frame, reply: &Reply) -> Option<(ErrorKind, String)> {
        self.script.refusal(frame, reply)
    }

    fn first_try(&self, _: &ShardKey, within: Duration) -> Duration {
        within
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl<S: Script> Admin for FakeReplicator<S> {
    async fn release(&self, cursor: &Cursor, within: Duration) -> Result<(), AdminError> {
        self.script.release(cursor, within).await
    }

    async fn change_members(
        &self,
        change: MemberChange,
        within: Duration,
    ) -> Result<(), AdminError> {
        self.script.change_members(change, within).await
    }

    async fn transfer(
        &self,
        group: GroupId,
        to: NodeId,
        within: Duration,
    ) -> Result<(), AdminError> {
        self.script.transfer(group, to, within).await
    }

    async fn campaign(&self, group: GroupId, within: Duration) -> Result<(), AdminError> {
        self.script.campaign(group, within).await
    }

    async fn compare_state(&self, group: GroupId, within: Duration) -> Result<(), AdminError> {
        let inner = self.script.inner().ok_or_else(unsupported)?;
        inner.admin().compare_state(group, within).await
    }

    async fn checkpoint(&self, within: Duration) -> Result<(), AdminError> {
        self.script.checkpoint(within).await
    }

    async fn backup(
        &self,
        request: BackupRequest,
        within: Duration,
    ) -> Result<Box<dyn BackupSource>, BackupSourceError> {
        self.script.backup(request, within).await
    }

    async fn history_id(&self, within: Duration) -> Result<HistoryId, ReadError> {
        self.script.inner().ok_or(ReadError::NoHistoryId)?.admin().history_id(within).await
    }

    async fn pinned(&self, shard: &ShardKey) -> Result<Arc<dyn Pinned>, ReadError> {
        self.script.pinned(shard).await
    }

    fn events(&self) -> EventStream {
        self.script.events()
    }

    fn metrics(&self) -> Metrics {
        Metrics::default()
    }

    async fn decided(&self, group: GroupId, index: u64) -> Result<DecidedBatch, ReadError> {
        self.script.decided(group, index).await
    }

    async fn member_batches(
        &self,
        group: GroupId,
        after: u64,
    ) -> Result<Vec<DecidedBatch>, ReadError> {
        self.script.member_batches(group, after).await
    }
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl<S: Script> Replicator for FakeReplicator<S> {
    async fn propose(&self, proposal: &Proposal) -> Result<Decision, SessionError> {
        self.session().decide_proposal(proposal).await
    }

    async fn subscribe(
        &self,
        scope: Scope,
        from: Cursor,
        handler: Arc<dyn Handler>,
    ) -> Result<Subscription, SubscribeError> {
        self.script.subscribe(scope, from, handler).await
    }

    async fn read_barrier(
        &self,
        namespace: &ShardKey,
        level: Consistency,
        within: Duration,
    ) -> Result<Position, ReadError> {
        self.script.read_barrier(namespace, level, within).await
    }

    fn status(&self) -> Status {
        self.script.status()
    }

    async fn close(&self) -> Result<(), CloseError> {
        self.script.close().await
    }

    fn admin(&self) -> &dyn Admin {
        self
    }
}

/// The driver name that the defaults report.
const DRIVER: &str = "fake";

fn no_proof() -> ReadError {
    ReadError::NoProof { reason: format!("driver {DRIVER} has no proofs") }
}

fn unsupported() -> AdminError {
    AdminError::Unsupported { driver: DRIVER.into() }
}

struct NoEvents;

impl Stream for NoEvents {
    type Item = Event;

    fn poll_next(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Event>> {
        Poll::Ready(None)
    }
}
