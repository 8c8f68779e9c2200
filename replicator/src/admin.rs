//! Admin requests, such as membership changes, leader transfers and backups.
//!
//! A *frame* is one write, and a *group* is one instance of consensus, which orders frames in
//! *batches*. A *driver* is the consensus protocol. A *cursor* is a subscriber's bookmark in the
//! log. The parameter `within` is always a timeout.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use async_trait::async_trait;
use futures_core::Stream;

use crate::{
    AdminError, BackupRequest, BackupSource, BackupSourceError, Cursor, DecidedBatch, Event,
    EventStream, GroupId, HistoryId, MemberChange, Metrics, NodeId, Pinned, ReadError, ShardKey,
};

/// Administers a node or its cluster: members, leaders, checkpoints, backups and metrics.
///
/// Get it from [`Replicator::admin`](crate::Replicator::admin). A driver implements the methods
/// that it supports. The default implementations return an error or an empty result.
#[async_trait]
pub trait Admin: fmt::Debug + Send + Sync + 'static {
    /// Lets all nodes delete the frames up to `cursor`. [`Stateless`](crate::Stateless) keeps every
    /// frame for subscribers until this call releases it.
    ///
    /// First save a copy of the data that your handler has built from the frames, at `cursor` or
    /// later. A subscriber that is behind `cursor`, for example on a new node, can no longer get
    /// the deleted frames, and must start from that copy.
    ///
    /// A node that is short of space still accepts this request. Repeating the request is safe.
    ///
    /// # Errors
    ///
    /// - [`AdminError::Refused`] if the state machine keeps no frames, or if `cursor` is not in
    ///   this cluster's history. A cursor does not identify its cluster, so take it from this one.
    /// - [`AdminError::Unfinished`] if a group does not decide in time.
    ///
    /// # Cancel safety
    ///
    /// A dropped future leaves it unknown which groups release their frames.
    async fn release(&self, cursor: &Cursor, within: Duration) -> Result<(), AdminError> {
        let _ = (cursor, within);
        Err(AdminError::Refused { reason: lacks("releases of frames") })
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
        Err(AdminError::Refused { reason: lacks("changes of members") })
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
        Err(AdminError::Refused { reason: lacks("transfers of leadership") })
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
        Err(AdminError::Refused { reason: lacks("elections on request") })
    }

    /// Checks that all members of `group` have the same application state at one log index.
    ///
    /// It compares the values of the application's replicated types, or its database. This finds
    /// nondeterministic code even if all replies were equal.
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
        Err(AdminError::Refused { reason: lacks("comparisons of the state") })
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
        let reason = lacks("checkpoints on request; ask a node that stores them");
        Err(AdminError::Refused { reason })
    }

    /// Captures the state of all groups at one instant, and returns a source from which to read it.
    ///
    /// `request` says how fresh the state must be, and where the previous backup ends. `within`
    /// limits each wait, such as that for a fresh state or for a group that is starting, but not
    /// the reads from the source. The source must be used in a tokio runtime.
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
        Err(BackupSourceError::new(lacks("backups")))
    }

    /// Returns the id of the cluster's history: the sequence of frames in which a cursor is valid.
    ///
    /// Store it beside a cursor, to notice later that the cursor belongs to another history.
    ///
    /// The id is derived from the first decided frames. If there are none yet, the node creates
    /// some by opening and closing a writer's session, which needs a quorum.
    ///
    /// # Errors
    ///
    /// - [`ReadError::Timeout`] if the node does not learn the id in time.
    /// - [`ReadError::NoHistoryId`] below protocol version 6, or if the driver has no history id.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: at most, a session stays open until its idle timeout.
    async fn history_id(&self, within: Duration) -> Result<HistoryId, ReadError> {
        let _ = within;
        Err(ReadError::NoHistoryId)
    }

    /// Returns the newest durable checkpoint of the group that has the namespace `shard`. It stays
    /// readable and unchanged (*pinned*) until the result is dropped.
    ///
    /// Use it to recover from [`Compacted`](crate::SubscribeError::Compacted), where the log no
    /// longer has a subscriber's next frame, or to read a large state consistently without blocking
    /// writes.
    ///
    /// # Errors
    ///
    /// [`ReadError::NoCheckpoint`] if the node keeps none, or has made none yet.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: it has no effect.
    async fn pinned(&self, shard: &ShardKey) -> Result<Arc<dyn Pinned>, ReadError> {
        let _ = shard;
        Err(ReadError::NoCheckpoint)
    }

    /// Returns a stream of this node's future events, such as changes of the leader. The default
    /// stream ends at once.
    fn events(&self) -> EventStream {
        Box::pin(NoEvents)
    }

    /// Returns this node's metrics. Never blocks on a group.
    ///
    /// They are empty for a client, and for a driver that measures nothing.
    fn metrics(&self) -> Metrics {
        Metrics::default()
    }

    /// Returns the decided batch at `index`, with a proof that needs no trust in this node.
    ///
    /// `index` is the index of a [`Position`](crate::Position).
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
        Err(ReadError::NoProof { reason: lacks("proofs") })
    }

    /// Returns the decided batches after index `after` that changed the group's members, in order.
    ///
    /// The proof of a batch is signed by the members of its time. A verifier therefore needs these
    /// batches to learn whose signatures count for later ones.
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
        Err(ReadError::NoProof { reason: lacks("proofs") })
    }
}

/// The [`Admin`] of a driver that supports no admin requests.
#[derive(Debug)]
pub(crate) struct Unsupported;

impl Admin for Unsupported {}

/// Returns the reason with which a default method of `Admin` refuses the feature `what`.
fn lacks(what: &str) -> String {
    format!("this replicator offers no {what}")
}

/// An event stream that ends at once, for a driver without events.
struct NoEvents;

impl Stream for NoEvents {
    type Item = Event;

    fn poll_next(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<Option<Event>> {
        Poll::Ready(None)
    }
}
