//! The [`Replicator`] of a node, which keeps the node running.
//!
//! A *replicator* is the handle through which a program proposes and subscribes to writes. `Shared`
//! implements it on top of the *backend*, which is the running consensus driver with its state
//! machine.

use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use quorate_replicator::{
    Admin, Backend, Clock, CloseError, Consistency, Cursor, Decision, Durability, GroupStatus,
    Handler, Health, Position, Proposal, ReadError, Replicator, Scope, Session, SessionError,
    ShardKey, Status, SubscribeError, Subscription, Transport,
};
use quorate_services::lock::Locks;
use quorate_services::state::Activator;
use quorate_shard::Kv;

#[cfg(feature = "quic")]
use crate::NodeError;
use crate::close::{self, CloseReport, LastCheckpoint};
use crate::cold::Cooler;
use crate::dropped_nodes::Directory;
use crate::problems::Problems;
use crate::revocations::Revocations;
use crate::tasks::Tasks;

/// The parts of a running node. The `Node` and the replicator handles that it gives out share them.
pub(super) struct Shared {
    pub(super) backend: Arc<dyn Backend>,
    pub(super) transport: Option<Arc<dyn Transport>>,
    pub(super) clock: Arc<dyn Clock>,
    /// The session that assigns frame ids to the node's proposals.
    pub(super) session: Session,
    /// The locks to close with the node; `None` with a custom state machine.
    pub(super) locks: Option<Locks>,
    /// The thread that moves idle namespaces to disk, if that is enabled.
    pub(super) cooler: Option<Cooler>,
    /// The task that switches the cluster to a new version of a replicated type once all members
    /// have it. `None` if the node has neither such types nor a database.
    pub(super) activator: Option<Activator>,
    /// Sends commands and queries to the application's database, if the state machine has one.
    pub(super) database: Option<Arc<quorate_services::state::Link>>,
    /// A client of the store that holds the access rules and type versions. It is set only if the
    /// node runs a database, or a custom state machine that wraps the built-in store.
    pub(super) guards: Option<Kv>,
    /// Finds the problems that the status lists.
    pub(super) problems: Arc<Problems>,
    /// The revoked TLS keys.
    pub(super) revocations: Arc<Revocations>,
    /// The background tasks, which stop when the node closes.
    pub(super) tasks: Tasks,
    /// The setting `node.operators`: the ids of the TLS keys that may approve validator changes.
    pub(super) operators: Vec<String>,
    /// Tracks the use of the data directory, so that the next open in this process can wait for it.
    pub(super) directory: Directory,
    pub(super) opened_at: std::time::SystemTime,
    /// Tracks the node's phase, such as catching up, serving or removed.
    #[cfg(feature = "quic")]
    pub(super) life: Arc<crate::stage_task::StageTask>,
    /// Renews the node's TLS certificate. `None` unless the node has a cluster's secret.
    #[cfg(all(feature = "raft", feature = "quic"))]
    pub(super) renewer: Option<Arc<crate::forming::Renewer>>,
    /// A node that lags or is cut off may not know that a client has lost its access. This limits
    /// how long it may keep serving that client's reads.
    #[cfg_attr(not(feature = "quic"), allow(dead_code, reason = "only servers have principals"))]
    pub(super) access_staleness_max: Duration,
}

impl Shared {
    /// Closes the node, and stops its background tasks. The report lists the leadership transfers.
    pub(super) async fn close_with_report(&self) -> Result<CloseReport, CloseError> {
        let Self { backend, transport, locks, clock, cooler, activator, .. } = self;
        activator.iter().for_each(Activator::stop);
        // Decide whether to end with a checkpoint. That matters if the node runs the application's
        // types or database, which is when it has an `activator`: the application's next build may
        // replay the logged commands differently.
        //
        // A single node must write the checkpoint, because no peer has the results of its commands.
        // A cluster member only tries, so that its next start can notice a field that the new build
        // drops from a replicated type. A member that runs a database skips this.
        let last_checkpoint = activator.as_ref().and_then(|_| {
            let status = backend.status();
            match status.groups.iter().all(is_alone) {
                _ if status.durability != Durability::Disk => None,
                true => Some(LastCheckpoint::Required),
                false => self.database.is_none().then_some(LastCheckpoint::WithQuorum),
            }
        });
        let report = close::close(
            &**backend,
            transport.as_deref(),
            locks.as_ref(),
            &**clock,
            last_checkpoint,
        )
        .await;
        self.tasks.stop();
        self.directory.released();
        if let Some(cooler) = cooler {
            cooler.stop();
        }
        report
    }

    /// Returns the node's QUIC or TCP transport, or an error that says how to enable one.
    #[cfg(feature = "quic")]
    pub(super) fn network(&self) -> Result<Arc<crate::network::Network>, NodeError> {
        self.transport.as_ref().and_then(crate::network::transport).ok_or_else(|| {
            NodeError::Transport {
                kind: "quic".into(),
                problem: "not enabled on this node; set transport.kind = \"quic\", or \"tcp\""
                    .into(),
            }
        })
    }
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
        self.backend.subscribe(scope, from, handler).await
    }

    async fn read_barrier(
        &self,
        namespace: &ShardKey,
        level: Consistency,
        within: Duration,
    ) -> Result<Position, ReadError> {
        self.backend.read_barrier(namespace, level, within).await
    }

    /// Returns the backend's status, with the problems and the health that only the node knows.
    fn status(&self) -> Status {
        let mut status = self.backend.status();
        status.has_operators = Some(!self.operators.is_empty());
        status.problems = self.problems.find(&status);
        #[cfg(feature = "quic")]
        {
            // The node's phase can override the backend's health, for example while it catches up.
            status.health = self.life.cycle.health(status.health);
        }
        // A background task has stopped the node.
        if let Some(cause) = self.problems.reports.fault.get() {
            status.health = Health::Faulted { cause: cause.clone() };
        }
        status
    }

    async fn close(&self) -> Result<(), CloseError> {
        self.close_with_report().await.map(drop)
    }

    fn admin(&self) -> &dyn Admin {
        self.backend.admin()
    }
}

impl Drop for Shared {
    fn drop(&mut self) {
        // Break the reference cycle between client service, backend and transport.
        #[cfg(feature = "quic")]
        if let Ok(network) = self.network() {
            network.refuse_clients();
        }
    }
}

impl fmt::Debug for Shared {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Node").field("backend", &self.backend).finish_non_exhaustive()
    }
}

/// Returns whether the consensus group has exactly one node, counting voters and learners.
pub(super) const fn is_alone(group: &GroupStatus) -> bool {
    group.members.len() + group.learners.len() == 1
}
