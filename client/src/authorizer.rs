//! Applies the access rules to the requests of a remote principal.
//!
//! ```text
//!   lane --------+                 +-- AuthorizedReads ------> Applied
//!                +-- Authorizer ---+            Rights
//!   HTTP route --+                 +-- AuthorizedBackend --> Caller --> Backend
//! ```
//!
//! Both wrappers implement every method of their trait, which a lint enforces. A new kind of
//! request therefore reaches the node only through a method that states the right that it needs.

mod backend;
mod reads;
mod rights;
mod status;
mod subscription;

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_replicator::support::own_disk::Answer;
use quorate_replicator::{Backend, ReadError, Session, ShardKey};
use quorate_services::state::Queries;
use quorate_shard::access::{Caller, Denial, Right};
use quorate_shard::kv::ReadOptions;
use quorate_shard::{Kv, Shards};

use crate::account::Account;
pub(crate) use backend::AuthorizedBackend;
pub(crate) use reads::{AuthorizedReads, Barrier};
use rights::{Need, Rights, STATUS, read_error};
pub(crate) use status::redact;

/// A node as one principal may use it. The servers for lanes and HTTP serve requests through it.
///
/// It does not authenticate: the caller vouches for the name of the principal.
#[derive(Clone, Debug)]
pub struct Authorizer {
    pub(crate) backend: Arc<AuthorizedBackend>,
    pub(crate) reads: Arc<AuthorizedReads>,
    rights: Arc<Rights>,
    principal: Arc<str>,
}

impl Authorizer {
    /// The default of `staleness_max`. It is longer than an election.
    pub const STALENESS_MAX: Duration = Duration::from_secs(5);

    /// Creates an authorizer. `shards` must belong to the state machine of `backend`.
    ///
    /// Once the node knows of an access rule, a read fails unless the node can confirm that its
    /// copy of the rules is at most `staleness_max` old.
    pub fn new(
        backend: Arc<dyn Backend>,
        shards: &Shards,
        principal: &str,
        staleness_max: Duration,
    ) -> Self {
        let caller = Caller::new(Arc::clone(&backend), shards, principal);
        let rights = Arc::new(Rights::new(backend, shards, principal, staleness_max));
        Self {
            backend: Arc::new(AuthorizedBackend::new(caller, Arc::clone(&rights))),
            reads: Arc::new(AuthorizedReads::new(Arc::clone(&rights))),
            rights,
            principal: principal.into(),
        }
    }

    /// Creates a key-value client with its own session, which acts as the principal.
    ///
    /// # Errors
    ///
    /// The system has no random source.
    pub fn kv(&self) -> io::Result<Kv> {
        let session = Session::new(Arc::clone(&self.backend) as _)?;
        Ok(Kv::with_reads(Arc::new(session), Arc::clone(&self.reads) as _)
            .known_as(&self.principal))
    }

    /// Returns the account of the principal, which all its authorizers on this node share.
    #[doc(hidden)]
    pub fn account(&self) -> &Arc<Account> {
        &self.rights.account
    }

    /// Checks the right to read a namespace against this node's rules, however stale they are.
    ///
    /// # Errors
    ///
    /// The principal lacks the right.
    pub fn check_read(&self, shard: &ShardKey) -> Result<(), Denial> {
        self.rights.check(Need::Namespace(Right::Read, shard))
    }

    /// Checks the right to see the node's metrics and its full status, which is the right to read
    /// the namespace `quorate/status`. Monitoring must work without a quorum, so this uses the
    /// node's rules, however stale they are.
    ///
    /// # Errors
    ///
    /// The principal lacks the right.
    pub fn check_monitor(&self) -> Result<(), Denial> {
        self.rights.check_monitor()
    }

    /// Answers a query of a database. Such a query can read the data of all namespaces in that
    /// database.
    pub(crate) async fn ask_database(
        &self,
        queries: &dyn Queries,
        (shard, query): (&ShardKey, Bytes),
        options: ReadOptions,
    ) -> Result<Answer, ReadError> {
        let asked = async { Ok(queries.ask(shard, query, options).await?) };
        self.rights.around(Need::Whole(shard), options.within, asked).await.map_err(read_error)
    }

    /// Returns whether this node's rules give the principal any right, however stale they are.
    pub fn has_any_right(&self) -> bool {
        self.rights.check(Need::Position(&STATUS)).is_ok()
    }

    /// Refuses a request early, before a server spends memory on it or begins its response.
    ///
    /// The principal needs `right` on `shard`, or without one on all namespaces. This waits only to
    /// confirm a denial, so it replaces none of the checks of [`kv`](Self::kv).
    ///
    /// # Errors
    ///
    /// The principal lacks the right.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: it has no effect.
    pub async fn precheck(
        &self,
        right: Right,
        shard: Option<&ShardKey>,
        within: Duration,
    ) -> Result<(), Denial> {
        let need = shard.map_or(Need::All(right), |shard| Need::Namespace(right, shard));
        self.rights.precheck(need, within).await
    }

    /// Like [`precheck`](Self::precheck), for a request whose namespace is not known yet.
    ///
    /// # Errors
    ///
    /// The principal has no right at all.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: it has no effect.
    pub async fn precheck_any(&self, within: Duration) -> Result<(), Denial> {
        self.rights.precheck(Need::Position(&STATUS), within).await
    }
}
