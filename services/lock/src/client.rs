//! The lock client API.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use quorate_replicator::{ProposeError, Session, SessionError, ShardKey};
use quorate_shard::Kv;
use quorate_shard::kv::{KvError, KvReadError, ReadOptions};
use tokio::sync::oneshot;
use tokio::time::Instant;

use crate::claim::Claim;
use crate::release::{RELEASE_TIMEOUT, Release};
use crate::tracker::Tracker;
use crate::{Guard, Lock, LockError, LockOptions, Waiter, protocol};

/// Upper bound of [`Locks::within`], so that deadlines cannot overflow.
const TIMEOUT_MAX: Duration = Duration::from_secs(365 * 24 * 60 * 60);

/// A client for the locks of all namespaces. It has its own session, which clones share.
///
/// Each [`acquire`](Self::acquire) call is a separate holder, so tasks in one program exclude each
/// other just as separate programs do.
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
    /// [extension](crate::LockExtension).
    ///
    /// # Errors
    ///
    /// The system's random source failed, so holder names could collide.
    pub fn new(kv: Kv) -> io::Result<Self> {
        let mut id = [0; 16];
        getrandom::fill(&mut id).map_err(io::Error::other)?;
        // A separate session isolates renewals from the application's unsettled serials.
        let session = Session::new(Arc::clone(kv.session().replicator()))?;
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
    /// | [`release_token`](Self::release_token) | 10 s | `within` |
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
    /// After any error, the caller does not hold the lock.
    ///
    /// # Panics
    ///
    /// Panics if called outside of a tokio runtime.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe. After a cancellation or an error, a background task leaves the queue and
    /// releases the lock if it was granted in the meantime.
    pub async fn acquire(
        &self,
        shard: &ShardKey,
        name: &str,
        options: LockOptions,
    ) -> Result<Guard, LockError> {
        let claim = self.claims.fetch_add(1, Ordering::Relaxed);
        let holder = format!("{:032x}-{claim}", self.id);
        let (owner, task) = self.tracker.register(claim);
        // Checked after registering, so that `close` cannot miss a claim that proceeds.
        if self.tracker.is_closed() {
            let closed = SessionError::Propose(ProposeError::Closed { submitted: false });
            return Err(KvError::Session(closed).into());
        }
        let (kv, shard) = (self.kv.clone(), shard.clone());
        let claim = Claim::new(kv, shard, name.into(), holder, options, self.within, task)
            .map_err(KvError::Refused)?;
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

    /// Releases another holder's lock by its token, for example after that holder crashed.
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
        let mut release = Release::new(&self.kv, shard, name, token);
        release.run(Instant::now() + self.within.unwrap_or(RELEASE_TIMEOUT)).await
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
    /// Returns at most `max` locks, capped at [`PAGE_LOCKS_MAX`](crate::limits::PAGE_LOCKS_MAX). If
    /// the page is full, there may be more.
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
}
