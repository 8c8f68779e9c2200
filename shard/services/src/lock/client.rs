//! The lock client API.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quorate_replicator::{LogTime, ProposeError, Session, SessionError, ShardKey};
use quorate_shard::Kv;
use quorate_shard::kv::{KvError, KvReadError, ReadOptions};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout};

use crate::lock::claim::Claim;
use crate::lock::ending::Ending;
use crate::lock::keeper::Keeper;
use crate::lock::protocol::Target;
use crate::lock::request::{CALL_TIMEOUT, Request};
use crate::lock::tracker::{Identity, Owner, Tracker};
use crate::lock::{
    Guard, Lock, LockError, LockFilter, LockInfo, LockOptions, LockPage, LockStatistics, Waiter,
    protocol, row, waiting,
};

/// Upper bound of [`Locks::within`], so that deadlines cannot overflow.
const TIMEOUT_MAX: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// A client for the locks of all namespaces. It has its own session, which clones share.
///
/// Each [`acquire`](Self::acquire) call is a separate holder, so tasks in one program exclude each
/// other just as separate programs do, unless they choose the same [name](LockOptions::holder).
#[derive(Clone, Debug)]
pub struct Locks {
    kv: Kv,
    /// The unique prefix of this client's holder names.
    id: u128,
    claims: Arc<AtomicU64>,
    tracker: Tracker,
    within: Option<Duration>,
}

impl Locks {
    /// Creates a client for the cluster of `kv`, which must have the
    /// [extension](crate::lock::LockExtension).
    ///
    /// # Errors
    ///
    /// The system's random source failed, so holder names could collide.
    pub fn new(kv: Kv) -> io::Result<Self> {
        let mut id = [0; 16];
        getrandom::fill(&mut id).map_err(io::Error::other)?;
        // A separate session isolates renewals from the application's unsettled serials.
        let session = Session::new(Arc::clone(kv.session().backend()))?;
        let kv = Kv::with_reads(Arc::new(session), Arc::clone(kv.reads()));
        Ok(Self {
            kv,
            id: u128::from_le_bytes(id),
            claims: Arc::default(),
            tracker: Tracker::default(),
            within: None,
        })
    }

    /// Sets how long calls through this handle wait for a cluster that does not answer.
    ///
    /// Choose more than an election takes. A request in flight may add two seconds.
    ///
    /// | call | without this setting | with it |
    /// |---|---|---|
    /// | [`acquire`](Self::acquire) | [`LockOptions::wait`] | also `within` since the last answer |
    /// | [`Guard::release`] | 10 s, at most the TTL | `within`, at most the TTL |
    /// | other writes, [`Observer::next`](crate::lock::Observer::next) | 10 s | `within` |
    /// | [`check`](Self::check) | 2 s | `within` |
    #[must_use]
    pub fn within(mut self, within: Duration) -> Self {
        self.within = Some(within.min(TIMEOUT_MAX));
        self
    }

    /// Waits until dropped guards have released their locks, and cancelled waiters have left.
    ///
    /// Both happen in the background, and end with the runtime. Call this before the program
    /// exits, or others must wait for the TTL. It does not wait for live guards and waiters. If the
    /// cluster does not answer, it takes about one TTL.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: it has no effect.
    pub async fn settled(&self) {
        self.tracker.settled().await;
    }

    /// Ends the locks of this handle and its clones, and waits up to `within` for their release.
    ///
    /// Every guard reports that it is [lost](Guard::lost), and renewals stop. A lock is released
    /// when its guard is dropped. Otherwise it expires, because work may still run under it.
    /// Waiters leave the queue, and fail with [`LockError::Unanswered`]. Later calls of
    /// [`acquire`](Self::acquire) fail with [`LockError::Kv`]. Both hold [`ProposeError::Closed`].
    /// Outside of a tokio runtime, this does not wait.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: the locks stay closed, and another call continues to wait.
    pub async fn close(&self, within: Duration) {
        self.tracker.close(within).await;
    }

    /// Acquires a lock, waiting for up to `options.wait`.
    ///
    /// # Errors
    ///
    /// After any error, the caller has no guard, and must not act as the holder.
    ///
    /// # Panics
    ///
    /// Panics if called outside of a tokio runtime.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe. After a cancellation or an error, a background task leaves the queue and
    /// releases the lock if it was granted in the meantime. For a holder with a name, see
    /// [`LockOptions::holder`].
    pub async fn acquire(
        &self,
        shard: &ShardKey,
        name: &str,
        options: LockOptions,
    ) -> Result<Guard, LockError> {
        self.claim(shard, name, options, None).await
    }

    /// Acquires a lock, in the lease of the guard `lease` if there is one.
    pub(crate) async fn claim(
        &self,
        shard: &ShardKey,
        name: &str,
        mut options: LockOptions,
        lease: Option<Arc<Guard>>,
    ) -> Result<Guard, LockError> {
        let number = self.next_claim();
        let holder = options.holder.clone().unwrap_or_else(|| format!("{:032x}-{number}", self.id));
        let ttl_ms = row::ttl_ms(options.ttl);
        // Fail with the same refusal that the cluster would return.
        row::check_names(name, &holder, &options.metadata).map_err(KvError::Refused)?;
        row::check_ttl(ttl_ms).map_err(KvError::Refused)?;
        let identity = options.holder.clone().map(|holder| Identity::Claim {
            shard: shard.clone(),
            name: name.into(),
            holder,
        });
        if let Some(identity) = &identity {
            options.wait = self.await_earlier_release(identity, options.wait).await?;
        }
        let ttl = Duration::from_millis(ttl_ms);
        let (owner, keeper) = self.keeper(number, identity, shard, ttl, lease);
        // Checked after registering, so that `close` cannot miss a claim that proceeds.
        self.check_open()?;
        let claim = Claim::new(keeper, name.into(), holder, options);
        let (caller, answer) = oneshot::channel();
        tokio::spawn(claim.run(caller));
        let grant = tokio::select! {
            biased;
            // The claim may be queued or even granted. A closed node reports the same error.
            () = self.tracker.closed() => {
                Err(LockError::Unanswered(Some(ProposeError::Closed { submitted: true })))
            }
            answer = answer => answer.unwrap_or(Err(LockError::RuntimeEnded)),
        };
        Ok(Guard::new(grant?, owner))
    }

    /// Waits for the background release of an earlier claim with this identity, which would
    /// otherwise end the resumed lock or lease. Returns the rest of `wait`.
    pub(crate) async fn await_earlier_release(
        &self,
        identity: &Identity,
        wait: Duration,
    ) -> Result<Duration, LockError> {
        let began = Instant::now();
        let within = wait.max(self.within.unwrap_or(CALL_TIMEOUT));
        let settled = timeout(within, self.tracker.settled_as(identity)).await;
        settled.map_err(|_| LockError::Unanswered(None))?;
        Ok(wait.saturating_sub(began.elapsed()))
    }

    /// Acquires a lock if it is free, without queueing.
    ///
    /// # Errors
    ///
    /// As [`acquire`](Self::acquire).
    ///
    /// # Panics
    ///
    /// As [`acquire`](Self::acquire).
    ///
    /// # Cancel safety
    ///
    /// As [`acquire`](Self::acquire).
    pub async fn try_acquire(
        &self,
        shard: &ShardKey,
        name: &str,
        options: LockOptions,
    ) -> Result<Guard, LockError> {
        self.acquire(shard, name, options.wait(Duration::ZERO)).await
    }

    /// Extends a lock to at least `ttl` from now. Returns whether `token` holds it.
    ///
    /// This is for a [detached](Guard::detach) lock; a guard renews by itself. Count the TTL from
    /// before this call, and stop working after four fifths of it.
    ///
    /// # Errors
    ///
    /// As [`release_token`](Self::release_token). The cluster refuses to renew a lock in a lease.
    ///
    /// # Cancel safety
    ///
    /// A dropped future leaves the outcome unknown.
    pub async fn renew(
        &self,
        shard: &ShardKey,
        name: &str,
        token: u64,
        ttl: Duration,
    ) -> Result<bool, LockError> {
        self.call(shard, protocol::RENEW, (name, token, row::ttl_ms(ttl))).await
    }

    /// Releases a lock by its token, for example after its holder crashed or detached it.
    ///
    /// Returns whether the token held the lock. A holder that is still running only notices at its
    /// next renewal, and until then runs concurrently with the next holder.
    ///
    /// # Errors
    ///
    /// The cluster refused, or did not reply in time (ten seconds by default). After a timeout the
    /// lock may have been released; call again.
    ///
    /// # Cancel safety
    ///
    /// A dropped future leaves the outcome unknown.
    pub async fn release_token(
        &self,
        shard: &ShardKey,
        name: &str,
        token: u64,
    ) -> Result<bool, LockError> {
        self.end(shard, Target::Grant { name, token }).await
    }

    /// Releases the lock of `holder`, or removes it from the queue. Returns whether it had either.
    ///
    /// A waiter that is still running joins the queue again, at its end.
    ///
    /// # Errors
    ///
    /// As [`release_token`](Self::release_token).
    ///
    /// # Cancel safety
    ///
    /// A dropped future leaves the outcome unknown.
    pub async fn release_holder(
        &self,
        shard: &ShardKey,
        name: &str,
        holder: &str,
    ) -> Result<bool, LockError> {
        self.end(shard, Target::Claim { name, holder }).await
    }

    /// Waits until a node's state shows that `holder` has the lock.
    ///
    /// This is for clients that queue with the operations of the [`protocol`] themselves. That
    /// state may be stale, so they must confirm the grant by repeating their request.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: it has no effect.
    pub async fn granted(&self, shard: &ShardKey, name: &str, holder: &str) {
        waiting::granted(&self.kv, shard, name, holder).await;
    }

    /// Returns whether `token` held the lock at the time of the read.
    ///
    /// The lock may change hands before this returns. See [the crate docs](crate) on using tokens.
    ///
    /// # Errors
    ///
    /// Freshness could not be confirmed in time. This applies to all reads.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: reads have no side effects.
    pub async fn check(
        &self,
        shard: &ShardKey,
        name: &str,
        token: u64,
    ) -> Result<bool, KvReadError> {
        let options = ReadOptions::default();
        let options = self.within.map_or(options, |within| options.within(within));
        let holder: Option<(String, u64)> =
            self.kv.ask(shard, protocol::HOLDER, &name, options).await?;
        Ok(holder.is_some_and(|(_, present)| present == token))
    }

    /// Returns a lock with its waiters in queue order, or `None` if the lock is free.
    ///
    /// # Errors
    ///
    /// As [`check`](Self::check).
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn get(
        &self,
        shard: &ShardKey,
        name: &str,
        options: ReadOptions,
    ) -> Result<Option<(Lock, Vec<Waiter>)>, KvReadError> {
        self.kv.ask(shard, protocol::LOCK, &name, options).await
    }

    /// Lists the held locks whose names start with `prefix` and follow `after`, in byte order.
    ///
    /// Returns at most `max` locks, capped at
    /// [`PAGE_LOCKS_MAX`](crate::lock::limits::PAGE_LOCKS_MAX). If the page is full, there may be
    /// more.
    ///
    /// # Errors
    ///
    /// As [`check`](Self::check).
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn list(
        &self,
        shard: &ShardKey,
        prefix: &str,
        after: Option<&str>,
        max: u32,
        options: ReadOptions,
    ) -> Result<Vec<Lock>, KvReadError> {
        self.kv.ask(shard, protocol::LOCKS, &(prefix, after, max), options).await
    }

    /// Like [`get`](Self::get), with times and leases.
    ///
    /// # Errors
    ///
    /// As [`check`](Self::check).
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn inspect(
        &self,
        shard: &ShardKey,
        name: &str,
        options: ReadOptions,
    ) -> Result<Option<LockInfo>, KvReadError> {
        // A name sorts before all others that start with it.
        let page = self.find(shard, &LockFilter::default().prefix(name), None, 1, options).await?;
        Ok(page.locks.into_iter().find(|info| info.lock.name == name))
    }

    /// Returns a page of the locks that match `filter` and follow `after`, with their waiters.
    ///
    /// The page has at most `max` locks, capped at
    /// [`PAGE_LOCKS_MAX`](crate::lock::limits::PAGE_LOCKS_MAX). Continue after [`LockPage::next`].
    ///
    /// # Errors
    ///
    /// As [`check`](Self::check).
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn find(
        &self,
        shard: &ShardKey,
        filter: &LockFilter,
        after: Option<&str>,
        max: u32,
        options: ReadOptions,
    ) -> Result<LockPage, KvReadError> {
        self.kv.ask(shard, protocol::FIND, &(filter, after, max), options).await
    }

    /// Returns the statistics of all locks in a namespace.
    ///
    /// # Errors
    ///
    /// As [`check`](Self::check).
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn statistics(
        &self,
        shard: &ShardKey,
        options: ReadOptions,
    ) -> Result<LockStatistics, KvReadError> {
        self.kv.ask(shard, protocol::STATISTICS, &(), options).await
    }

    /// Returns the present log time of a namespace, to compare with the times of its locks.
    ///
    /// This is a write that changes nothing, because log time advances only with the log.
    ///
    /// # Errors
    ///
    /// The cluster refused, or did not reply [in time](Self::within).
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: it has no effect.
    pub async fn log_time(&self, shard: &ShardKey) -> Result<LogTime, LockError> {
        self.call(shard, protocol::CLOCK, ()).await
    }

    pub(crate) fn kv(&self) -> &Kv {
        &self.kv
    }

    /// Returns when a call that begins now stops retrying.
    pub(crate) fn deadline(&self) -> Instant {
        Instant::now() + self.within.unwrap_or(CALL_TIMEOUT)
    }

    pub(crate) async fn call<T: DeserializeOwned>(
        &self,
        shard: &ShardKey,
        kind: u16,
        body: impl Serialize + Sync,
    ) -> Result<T, LockError> {
        Request::new(&self.kv, shard, kind, body).run(self.deadline()).await
    }

    async fn end(&self, shard: &ShardKey, target: Target<'_>) -> Result<bool, LockError> {
        Ending::new(&self.kv, shard, target).run(self.deadline(), || false).await
    }

    pub(crate) fn check_open(&self) -> Result<(), LockError> {
        if self.tracker.is_closed() {
            let closed = SessionError::Propose(ProposeError::Closed { submitted: false });
            return Err(KvError::Session(closed).into());
        }
        Ok(())
    }

    pub(crate) fn next_claim(&self) -> u64 {
        self.claims.fetch_add(1, Ordering::Relaxed)
    }

    /// Registers a claim or a lease, and returns the parts for its guard and its task.
    pub(crate) fn keeper(
        &self,
        number: u64,
        identity: Option<Identity>,
        shard: &ShardKey,
        ttl: Duration,
        lease: Option<Arc<Guard>>,
    ) -> (Owner, Keeper) {
        let (owner, task) = self.tracker.register(number, identity);
        let (kv, shard) = (self.kv.clone(), shard.clone());
        (owner, Keeper { kv, shard, ttl, within: self.within, lease, task })
    }
}
