//! The [`Replicator`] of a client, which keeps the connection open.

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

/// How long `close` waits for the end of locks or of a session, which expire otherwise.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// The parts that a client shares with the holders of its replicator.
#[derive(Debug)]
pub(super) struct Shared {
    pub(super) remote: Arc<Remote>,
    /// Numbers the proposals.
    pub(super) session: Session,
    pub(super) locks: Locks,
    /// `None` unless the nodes have a custom state machine.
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

    async fn close(&self) -> Result<(), CloseError> {
        self.locks.close(CLOSE_TIMEOUT).await;
        if let Some(database) = &self.database {
            // Otherwise the session ends when it has been idle for long enough.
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
