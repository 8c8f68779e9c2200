//! The handles of a node's services: keys, watches, locks, events, types and databases.

#[cfg(feature = "quic")]
use quorate_client::Authorizer;
use quorate_events::EventStore;
use quorate_lock::Locks;
use quorate_shard::Kv;
use quorate_shard::access::Access;
use quorate_shard::moves::Moves;
use quorate_shard::state::{Emits, Replicated};
use quorate_state::database::{self, Database};
use quorate_state::{EffectHandler, State, Types, run_effects_until};
#[cfg(feature = "watch")]
use quorate_watch::{Watch, WatchError, WatchOptions};

use super::{Namespaces, Node};
use crate::problem_kind::ProblemKind;

impl Node<Namespaces> {
    /// Returns the key-value store. The handle and its clones share one session.
    pub fn kv(&self) -> &Kv {
        &self.state.kv
    }

    /// Starts a watch of a namespace's keys.
    ///
    /// # Errors
    ///
    /// See [`Watch::start`].
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: it has no effect.
    #[cfg(feature = "watch")]
    pub async fn watch(
        &self,
        shard: &crate::ShardKey,
        options: WatchOptions,
    ) -> Result<Watch, WatchError> {
        Watch::start(self.kv(), shard, options).await
    }

    /// Returns the lock service, which uses its own session.
    pub fn locks(&self) -> &Locks {
        &self.state.locks
    }

    /// Returns the event store, which shares the session of [`kv`](Self::kv).
    pub fn event_store(&self) -> &EventStore {
        &self.state.event_store
    }

    /// Returns the value of a [registered](crate::NodeBuilder::register) type in a namespace. The
    /// handle shares the session of [`kv`](Self::kv).
    pub fn state<T: Replicated>(&self, namespace: &crate::ShardKey) -> State<T> {
        State::new(self.kv().clone(), namespace)
    }

    /// Runs `handler` for the [effects](crate::state::Emits) of `T`, until the node is closed.
    ///
    /// Call this in several processes. They elect one, which runs each effect at least once, in
    /// order within its namespace, and repeats one that fails. At a failover, two may overlap.
    ///
    /// # Errors
    ///
    /// The nodes lack the type, or the lock service.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: the running effects are dropped, and run again later.
    pub async fn run_effects<T: Emits>(
        &self,
        handler: impl EffectHandler<T::Effect>,
    ) -> Result<(), crate::Error> {
        self.run_effects_until::<T>(handler, std::future::pending()).await
    }

    /// Like [`run_effects`](Self::run_effects), until `stop` completes. The running calls then get
    /// five seconds to finish, so that the next runner does not repeat them.
    ///
    /// # Errors
    ///
    /// As `run_effects`.
    ///
    /// # Cancel safety
    ///
    /// As `run_effects`.
    pub async fn run_effects_until<T: Emits>(
        &self,
        handler: impl EffectHandler<T::Effect>,
        stop: impl Future<Output = ()>,
    ) -> Result<(), crate::Error> {
        let report = self.problems.reports.of(ProblemKind::EffectFailing);
        run_effects_until::<T>((self.kv().clone(), self.locks().clone()), handler, report, stop)
            .await
    }

    /// Returns the versions of the cluster's replicated types.
    pub fn types(&self) -> Types {
        Types::new(self.kv().clone())
    }

    /// Returns a client for the access policy.
    ///
    /// The embedding program has every right, except under driver `quorum`.
    pub fn access(&self) -> Access {
        Access::new(self.kv().clone())
    }

    /// Returns the node as `principal` may use it, for a server that authenticates its own clients.
    ///
    /// The node's other handles have every right.
    #[cfg(feature = "quic")]
    pub fn authorizer(&self, principal: &str) -> Authorizer {
        self.any_authorizer(principal).expect("the node has shards")
    }

    /// Returns a mover of namespaces. It trusts this node, also under driver `quorum`.
    pub fn moves(&self) -> Moves {
        Moves::new(self.kv().clone()).trusting_node()
    }
}

impl Node<()> {
    /// Returns the database of the group of `namespace`, on a node that was opened with a
    /// [`database::Machine`]. All handles of a node share one session.
    pub fn database<D: Database>(&self, namespace: &crate::ShardKey) -> database::Handle<D> {
        database::Handle::new(self.database.clone(), namespace)
    }
}
