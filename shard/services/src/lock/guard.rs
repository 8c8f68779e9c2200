//! The guard of a held lock.

use std::future::pending;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep_until, timeout_at};

use crate::lock::LockError;
use crate::lock::tracker::Owner;

/// The reply channel of a release.
pub(crate) type ReleaseResponder = oneshot::Sender<Result<bool, LockError>>;

/// The last message of a guard to its task.
#[derive(Debug)]
pub(crate) enum End {
    Release(Option<ReleaseResponder>),
    Detach,
}

/// A granted lock or lease, as its task hands it to the caller.
#[derive(Debug)]
pub(crate) struct Grant {
    pub(crate) token: u64,
    /// The time until which the lock is guaranteed to be held, if its lease lasts that long.
    pub(crate) until: watch::Receiver<Instant>,
    pub(crate) end: oneshot::Sender<End>,
    pub(crate) lease: Option<Arc<Guard>>,
}

/// A held lock, renewed in the background until the guard is released, detached or dropped.
///
/// Dropping the guard releases the lock in the background, as soon as the cluster is reachable. If
/// the runtime has shut down, the lock expires after its TTL.
#[derive(Debug)]
#[must_use = "dropping the guard releases the lock"]
pub struct Guard {
    token: u64,
    until: watch::Receiver<Instant>,
    /// Behind a mutex, because the locks in a lease share the guard of the lease.
    end: Mutex<Option<oneshot::Sender<End>>>,
    lease: Option<Arc<Self>>,
    owner: Owner,
}

impl Guard {
    pub(crate) fn new(grant: Grant, owner: Owner) -> Self {
        let Grant { token, until, end, lease } = grant;
        Self { token, until, end: Mutex::new(Some(end)), lease, owner }
    }

    /// Returns the fencing token, which is larger than those of all previous holders.
    pub fn token(&self) -> u64 {
        self.token
    }

    /// Returns whether another holder may have the lock by now. Once true, this stays true.
    pub fn is_lost(&self) -> bool {
        // Read the clock first, so that a concurrent renewal is not mistaken for a loss.
        let now = Instant::now();
        now >= *self.until.borrow()
            || self.owner.tracker.is_closed()
            || self.lease.as_ref().is_some_and(|lease| lease.is_lost())
    }

    /// Waits until another holder may have the lock.
    ///
    /// The lock counts as lost when four fifths of its TTL pass without a renewal. This is measured
    /// on the local monotonic clock, from before the last successful request. The remaining fifth
    /// gives the holder time to stop its work.
    ///
    /// If that clock pauses while the machine is suspended, the holder only notices the loss at the
    /// next answered renewal. Renewals are sent five times per TTL, and at least every ten
    /// seconds.
    ///
    /// After [`Locks::close`](crate::lock::Locks::close), this method returns at once.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: it has no effect.
    pub async fn lost(&self) {
        let lease_expired = async {
            match &self.lease {
                Some(lease) => lease.expired().await,
                None => pending().await,
            }
        };
        tokio::select! {
            biased;
            () = self.expired() => {}
            () = lease_expired => {}
            () = self.owner.tracker.closed() => {}
        }
    }

    async fn expired(&self) {
        let mut until = self.until.clone();
        while !self.is_lost() {
            let deadline = *until.borrow_and_update();
            if let Ok(Err(_)) = timeout_at(deadline, until.changed()).await {
                // Renewals have stopped, so the deadline is final.
                sleep_until(deadline).await;
            }
        }
    }

    /// Releases the lock. Returns true if it was held without interruption until now.
    ///
    /// If a later acquire with the same holder name has
    /// [superseded](crate::lock::LockOptions::holder) this guard, the call releases nothing, and
    /// returns false.
    ///
    /// # Errors
    ///
    /// The cluster did not reply in time: by default ten seconds, or the TTL if that is shorter. A
    /// background task retries until the lock expires.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: the release continues in the background.
    pub async fn release(self) -> Result<bool, LockError> {
        self.release_shared().await
    }

    pub(crate) async fn release_shared(&self) -> Result<bool, LockError> {
        let (caller, answer) = oneshot::channel();
        self.end(End::Release(Some(caller)));
        answer.await.unwrap_or(Err(LockError::RuntimeEnded))
    }

    /// Stops the renewals without releasing the lock, and returns the token.
    ///
    /// The lock outlives the guard and the process, until its TTL has passed since the last renewal
    /// or its lease ends. Any client can [renew](crate::lock::Locks::renew) or
    /// [release](crate::lock::Locks::release_token) it with the token, or get a new guard with the
    /// name of its [holder](crate::lock::LockOptions::holder).
    pub fn detach(self) -> u64 {
        self.detach_shared()
    }

    pub(crate) fn detach_shared(&self) -> u64 {
        self.end(End::Detach);
        self.token
    }

    /// Only the first call has an effect.
    fn end(&self, end: End) {
        if let Some(task) = self.end.lock().take() {
            // Sending fails only if the runtime has shut down.
            let _ = task.send(end);
        }
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        self.end(End::Release(None));
    }
}
