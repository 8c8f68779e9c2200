//! A fake [`Backend`], for tests of code that calls one.
//!
//! A test implements [`Script`] with the responses that it cares about, and [`FakeReplicator`]
//! supplies the others. The fake does not enforce the contract, so a script may violate it.
//!
//! ```
//! use std::time::Duration;
//!
//! use async_trait::async_trait;
//! use quorate_conformance::fake::{FakeReplicator, Script};
//! use quorate_replicator::{Decision, Frame, ProposeError, Session};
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
//! let session = Session::new(FakeReplicator::new(FullDisk))?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```

use std::ops::Deref;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;
use std::{fmt, io};

use async_trait::async_trait;
use futures_core::Stream;
use quorate_replicator::{
    AdminError, BackupRequest, BackupSource, BackupSourceError, CloseError, Consistency, Cursor,
    DecidedBatch, Decision, Durability, Event, EventStream, Frame, FrameId, GroupId, Handler,
    Health, HistoryId, MemberChange, Metrics, NodeId, Pinned, Position, ProposeError, ReadError,
    Backend, Scope, ShardKey, Signer, Status, SubscribeError, Subscription,
};

/// A [`Backend`] that responds as its [`Script`] specifies.
///
/// It dereferences to the script, so a test can inspect and change the script while it runs.
#[derive(Debug)]
pub struct FakeReplicator<S>(S);

impl<S: Script> FakeReplicator<S> {
    /// Returns a replicator that follows `script`.
    pub fn new(script: S) -> Arc<Self> {
        Arc::new(Self(script))
    }
}

impl<S> Deref for FakeReplicator<S> {
    type Target = S;

    fn deref(&self) -> &S {
        &self.0
    }
}

/// The responses of a [`FakeReplicator`].
///
/// Each method answers the [`Backend`] method of the same name. Unless it is overridden, it
/// forwards to [`inner`](Self::inner), or returns the documented default if there is none.
///
/// # Cancel safety
///
/// The defaults are as cancel safe as the methods that they call.
#[async_trait]
pub trait Script: fmt::Debug + Send + Sync + 'static {
    /// Returns the replicator that the script wraps, if any.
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
        self.inner().ok_or(ReadError::NoCheckpoint)?.pinned(shard).await
    }

    /// Defaults to success.
    async fn checkpoint(&self, within: Duration) -> Result<(), AdminError> {
        let Some(inner) = self.inner() else { return Ok(()) };
        inner.checkpoint(within).await
    }

    /// Defaults to an error.
    async fn backup(
        &self,
        request: BackupRequest,
        within: Duration,
    ) -> Result<Box<dyn BackupSource>, BackupSourceError> {
        let inner = self.inner().ok_or_else(|| BackupSourceError::new("the fake has no data"))?;
        inner.backup(request, within).await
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
        self.inner().ok_or_else(no_proof)?.decided(group, index).await
    }

    /// Defaults to [`ReadError::NoProof`].
    async fn member_batches(
        &self,
        group: GroupId,
        after: u64,
    ) -> Result<Vec<DecidedBatch>, ReadError> {
        self.inner().ok_or_else(no_proof)?.member_batches(group, after).await
    }

    /// Defaults to [`AdminError::Unsupported`].
    async fn change_members(
        &self,
        change: MemberChange,
        within: Duration,
    ) -> Result<(), AdminError> {
        self.inner().ok_or_else(unsupported)?.change_members(change, within).await
    }

    /// Defaults to [`AdminError::Unsupported`].
    async fn transfer(
        &self,
        group: GroupId,
        to: NodeId,
        within: Duration,
    ) -> Result<(), AdminError> {
        self.inner().ok_or_else(unsupported)?.transfer(group, to, within).await
    }

    /// Defaults to [`AdminError::Unsupported`].
    async fn campaign(&self, group: GroupId, within: Duration) -> Result<(), AdminError> {
        self.inner().ok_or_else(unsupported)?.campaign(group, within).await
    }

    /// Defaults to a stream that has ended.
    fn events(&self) -> EventStream {
        let Some(inner) = self.inner() else { return Box::pin(NoEvents) };
        inner.events()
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
        self.0.propose(frame, within).await
    }

    async fn propose_many(
        &self,
        frames: Vec<Frame>,
        within: Duration,
    ) -> Result<Vec<Decision>, ProposeError> {
        self.0.propose_many(frames, within).await
    }

    async fn decision(
        &self,
        shard: &ShardKey,
        id: FrameId,
        within: Duration,
    ) -> Result<Decision, ReadError> {
        self.0.decision(shard, id, within).await
    }

    async fn subscribe(
        &self,
        scope: Scope,
        from: Cursor,
        handler: Arc<dyn Handler>,
    ) -> Result<Subscription, SubscribeError> {
        self.0.subscribe(scope, from, handler).await
    }

    async fn history_id(&self, within: Duration) -> Result<HistoryId, ReadError> {
        self.0.inner().ok_or(ReadError::NoHistoryId)?.history_id(within).await
    }

    async fn read_barrier(
        &self,
        shard: &ShardKey,
        level: Consistency,
        within: Duration,
    ) -> Result<Position, ReadError> {
        self.0.read_barrier(shard, level, within).await
    }

    async fn pinned(&self, shard: &ShardKey) -> Result<Arc<dyn Pinned>, ReadError> {
        self.0.pinned(shard).await
    }

    async fn checkpoint(&self, within: Duration) -> Result<(), AdminError> {
        self.0.checkpoint(within).await
    }

    async fn compare_state(&self, group: GroupId, within: Duration) -> Result<(), AdminError> {
        let inner = self
            .0
            .inner()
            .ok_or_else(|| AdminError::Unsupported { driver: self.status().driver })?;
        inner.compare_state(group, within).await
    }

    async fn backup(
        &self,
        request: BackupRequest,
        within: Duration,
    ) -> Result<Box<dyn BackupSource>, BackupSourceError> {
        self.0.backup(request, within).await
    }

    fn group(&self, shard: &ShardKey) -> GroupId {
        self.0.group(shard)
    }

    fn status(&self) -> Status {
        self.0.status()
    }

    fn group_status(&self, group: GroupId) -> Option<quorate_replicator::GroupStatus> {
        self.0.status().groups.into_iter().find(|status| status.group == group)
    }

    fn newest_protocol(&self) -> Option<u8> {
        self.0.status().groups.iter().filter_map(|group| group.protocol).max()
    }

    fn health(&self) -> Health {
        self.0.status().health
    }

    fn metrics(&self) -> Metrics {
        Metrics::default()
    }

    fn signer(&self) -> io::Result<Option<Signer>> {
        self.0.signer()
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

    async fn decided(&self, group: GroupId, index: u64) -> Result<DecidedBatch, ReadError> {
        self.0.decided(group, index).await
    }

    async fn member_batches(
        &self,
        group: GroupId,
        after: u64,
    ) -> Result<Vec<DecidedBatch>, ReadError> {
        self.0.member_batches(group, after).await
    }

    async fn change_members(
        &self,
        change: MemberChange,
        within: Duration,
    ) -> Result<(), AdminError> {
        self.0.change_members(change, within).await
    }

    async fn transfer(
        &self,
        group: GroupId,
        to: NodeId,
        within: Duration,
    ) -> Result<(), AdminError> {
        self.0.transfer(group, to, within).await
    }

    async fn campaign(&self, group: GroupId, within: Duration) -> Result<(), AdminError> {
        self.0.campaign(group, within).await
    }

    fn events(&self) -> EventStream {
        self.0.events()
    }

    async fn close(&self) -> Result<(), CloseError> {
        self.0.close().await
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
