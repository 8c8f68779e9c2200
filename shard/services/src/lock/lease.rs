//! Leases, which give all locks of a client one lifetime.

use std::sync::Arc;
use std::time::Duration;

use quorate_replicator::ShardKey;
use quorate_shard::kv::{KvError, KvReadError, ReadOptions};
use tokio::time::Instant;

use crate::lock::keeper::Subject;
use crate::lock::limits::MS_MAX;
use crate::lock::request::Request;
use crate::lock::row::{self, Leased};
use crate::lock::tracker::Identity;
use crate::lock::{Guard, LeaseInfo, LockError, LockOptions, Locks, protocol};

/// A lease in one namespace, kept alive in the background.
///
/// The locks and queue positions in a lease last as long as it does. One keep-alive extends all of
/// them, and they all end at the same log time if the client crashes.
///
/// The lease is revoked in the background when this handle, its [elections](Self::election) and
/// the guards of its locks are dropped.
#[derive(Debug)]
#[must_use = "dropping the lease revokes it"]
pub struct Lease {
    pub(crate) locks: Locks,
    pub(crate) shard: ShardKey,
    pub(crate) ttl: Duration,
    /// Its token is the lease's id.
    pub(crate) guard: Arc<Guard>,
}

impl Lease {
    /// Returns the id, with which any client can keep the lease alive, resume it or revoke it.
    pub fn id(&self) -> u64 {
        self.guard.token()
    }

    /// Returns how long the lease lasts after each keep-alive.
    pub fn ttl(&self) -> Duration {
        self.ttl
    }

    /// Like [`Locks::acquire`], but the lock belongs to this lease. `options.ttl` is ignored.
    ///
    /// The guard is lost when the lease is lost.
    ///
    /// # Errors
    ///
    /// As [`Locks::acquire`], or [`LockError::LeaseEnded`].
    ///
    /// # Panics
    ///
    /// As [`Locks::acquire`].
    ///
    /// # Cancel safety
    ///
    /// As [`Locks::acquire`].
    pub async fn acquire(&self, name: &str, options: LockOptions) -> Result<Guard, LockError> {
        let lease = Some(Arc::clone(&self.guard));
        self.locks.claim(&self.shard, name, options.ttl(self.ttl), lease).await
    }

    /// Returns whether the lease may have ended by now. Once true, this stays true.
    pub fn is_lost(&self) -> bool {
        self.guard.is_lost()
    }

    /// Waits until the lease may have ended, by the rules of [`Guard::lost`].
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: it has no effect.
    pub async fn lost(&self) {
        self.guard.lost().await;
    }

    /// Ends the lease and all its claims. Returns true if it was alive until now.
    ///
    /// The guards of its locks are lost at once, so stop the work under them first.
    ///
    /// # Errors
    ///
    /// As [`Guard::release`].
    ///
    /// # Cancel safety
    ///
    /// As [`Guard::release`].
    pub async fn revoke(self) -> Result<bool, LockError> {
        self.guard.release_shared().await
    }

    /// Stops the keep-alives without revoking the lease, and returns its id.
    ///
    /// The lease expires unless a client [keeps it alive](Locks::keep_alive) or
    /// [resumes](Locks::resume_lease) it. Remaining guards of its locks are lost within its TTL.
    pub fn detach(self) -> u64 {
        self.guard.detach_shared()
    }
}

impl Locks {
    /// Creates a lease that lasts for `ttl` after each keep-alive. Other clients see `metadata`.
    ///
    /// Choose `ttl` as that of a [lock](LockOptions::ttl).
    ///
    /// # Errors
    ///
    /// The cluster refused, or did not reply [in time](Self::within).
    ///
    /// # Panics
    ///
    /// Panics if called outside of a tokio runtime.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe. A cancellation, an error or a retry may leave an empty lease, which expires.
    pub async fn grant_lease(
        &self,
        shard: &ShardKey,
        ttl: Duration,
        metadata: &str,
    ) -> Result<Lease, LockError> {
        let lease = Leased { ttl_ms: row::ttl_ms(ttl), metadata };
        row::check_lease(lease).map_err(KvError::Refused)?;
        self.check_open()?;
        let mut request =
            Request::new(self.kv(), shard, protocol::GRANT_LEASE, lease).without_resuming();
        let id = request.run(self.deadline()).await?;
        Ok(self.keep(shard, id, lease.ttl_ms, request.sent_at))
    }

    /// Continues to keep a lease alive, for example after a restart.
    ///
    /// To get the guard of a lock in it, acquire that lock again with the same
    /// [holder](LockOptions::holder).
    ///
    /// The new handle supersedes earlier ones from this client and its clones: while it exists,
    /// they do not revoke the lease. From protocol version 5 on, neither does a late request from
    /// the handle of a process that has exited.
    ///
    /// # Errors
    ///
    /// As [`grant_lease`](Self::grant_lease), or [`LockError::LeaseEnded`].
    ///
    /// # Panics
    ///
    /// Panics if called outside of a tokio runtime.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: at most, the lease was kept alive once.
    pub async fn resume_lease(&self, shard: &ShardKey, id: u64) -> Result<Lease, LockError> {
        self.check_open()?;
        let identity = Identity::Lease { shard: shard.clone(), id };
        self.await_earlier_release(&identity, Duration::ZERO).await?;
        // An earlier handle that is dropped during the request must not revoke the lease.
        let _successor =
            self.keeper(self.next_claim(), Some(identity), shard, Duration::ZERO, None);
        let mut request =
            Request::new(self.kv(), shard, protocol::KEEP_ALIVE, id).without_resuming();
        let ttl_ms: Option<u64> = request.run(self.deadline()).await?;
        Ok(self.keep(shard, id, ttl_ms.ok_or(LockError::LeaseEnded)?, request.sent_at))
    }

    fn keep(&self, shard: &ShardKey, id: u64, ttl_ms: u64, sent_at: Instant) -> Lease {
        // The TTL may come from a node, and must not overflow a deadline.
        let ttl = Duration::from_millis(ttl_ms.clamp(1, MS_MAX));
        let identity = Identity::Lease { shard: shard.clone(), id };
        let (owner, keeper) = self.keeper(self.next_claim(), Some(identity), shard, ttl, None);
        let (grant, holding) = keeper.grant(id, sent_at);
        tokio::spawn(async move { keeper.hold(Subject::Lease { id }, holding).await });
        let guard = Arc::new(Guard::new(grant, owner));
        Lease { locks: self.clone(), shard: shard.clone(), ttl, guard }
    }

    /// Keeps a lease alive once. Returns its TTL, or `None` if it has ended.
    ///
    /// Count the TTL from before this call.
    ///
    /// # Errors
    ///
    /// The cluster refused, or did not reply [in time](Self::within).
    ///
    /// # Cancel safety
    ///
    /// A dropped future leaves the outcome unknown.
    pub async fn keep_alive(
        &self,
        shard: &ShardKey,
        id: u64,
    ) -> Result<Option<Duration>, LockError> {
        let ttl_ms: Option<u64> = self.call(shard, protocol::KEEP_ALIVE, id).await?;
        Ok(ttl_ms.map(Duration::from_millis))
    }

    /// Ends a lease and all its claims by its id. Returns whether it was alive.
    ///
    /// An owner that is still running only notices at its next keep-alive, and until then runs
    /// concurrently with the next holders.
    ///
    /// If the outcome is unknown, do not resume the lease: the request may still be applied.
    ///
    /// # Errors
    ///
    /// As [`keep_alive`](Self::keep_alive).
    ///
    /// # Cancel safety
    ///
    /// A dropped future leaves the outcome unknown.
    pub async fn revoke_lease(&self, shard: &ShardKey, id: u64) -> Result<bool, LockError> {
        self.call(shard, protocol::REVOKE_LEASE, id).await
    }

    /// Lists the leases from id `from` on. [`find`](Self::find) lists the locks in one.
    ///
    /// Returns at most `max` leases, capped at
    /// [`PAGE_LEASES_MAX`](crate::lock::limits::PAGE_LEASES_MAX). If the page is full, there may be
    /// more.
    ///
    /// # Errors
    ///
    /// As [`check`](Self::check).
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn leases(
        &self,
        shard: &ShardKey,
        from: u64,
        max: u32,
        options: ReadOptions,
    ) -> Result<Vec<LeaseInfo>, KvReadError> {
        self.kv().ask(shard, protocol::LEASES, &(from, max), options).await
    }
}
