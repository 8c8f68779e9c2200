//! The [`Replicator`] of a client, which keeps the connection open.
//!
//! A replicator is the interface for proposing, subscribing and read barriers. This one proposes
//! through the client's session, and passes the other calls to `Remote`, which sends them to a
//! node.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use quorate_replicator::{
    Admin, Backend, CloseError, Consistency, Cursor, Decision, Handler, Position, Proposal,
    ReadError, Replicator, Scope, Session, SessionError, ShardKey, Status, SubscribeError,
    Subscription,
};
use quorate_services::lock::Locks;

use crate::remote::Remote;

/// How long `close` waits to release the locks, and again to close the database session. After a
/// timeout, the cluster lets them expire.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The state that a `Client` and its replicator handles share. Dropping the last of them closes the
/// connection.
#[derive(Debug)]
pub(super) struct Shared {
    /// Sends calls to the nodes.
    pub(super) remote: Arc<Remote>,
    /// Assigns a frame id to each proposal, so that a retry is applied only once.
    pub(super) session: Session,
    /// The client's distributed locks, which `close` releases.
    pub(super) locks: Locks,
    /// The session and connection for database commands. `None` unless the nodes have a custom
    /// state machine.
    pub(super) database: Option<Arc<quorate_services::state::Link>>,
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl Replicator for Shared {
    async fn propose(&self, proposal: &Proposal) -> Result<Decision, SessionError> {
        self.session.decide_proposal(proposal).await
    }

    async fn subscribe(
        &self,
        scope: Scope,
        from: Cursor,
        handler: Arc<dyn Handler>,
    ) -> Result<Subscription, SubscribeError> {
        self.remote.subscribe(scope, from, handler).await
    }

    async fn read_barrier(
        &self,
        namespace: &ShardKey,
        level: Consistency,
        within: Duration,
    ) -> Result<Position, ReadError> {
        self.remote.read_barrier(namespace, level, within).await
    }

    fn status(&self) -> Status {
        self.remote.status()
    }

    /// Releases the client's locks and ends its database session, and then closes the connection.
    async fn close(&self) -> Result<(), CloseError> {
        self.locks.close(CLOSE_TIMEOUT).await;
        if let Some(database) = &self.database {
            // If this fails, the group ends the session after its idle timeout.
            let _ = database.kv.session().close(CLOSE_TIMEOUT).await;
        }
        self.remote.close().await
    }

    fn admin(&self) -> &dyn Admin {
        self.remote.admin()
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        // This also closes the backends and handles that the client has returned.
        self.remote.links().close();
    }
}
