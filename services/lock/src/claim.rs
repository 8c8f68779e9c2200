//! One holder's claim on one lock: waiting, renewing and releasing.
//!
//! A dedicated task sends all requests in sequence, even after the caller is gone. Otherwise a
//! release could overtake the acquire. The task retries leaving the queue or releasing for one TTL,
//! after which the cluster has expired the claim anyway.

use std::time::Duration;

use quorate_replicator::ShardKey;
use quorate_shard::kv::{KvError, ReadOptions};
use quorate_shard::{Kv, Refusal};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep, sleep_until};

use crate::guard::{Grant, ReleaseResponder};
use crate::protocol::{self, Acquired};
use crate::release::{RELEASE_TIMEOUT, Release};
use crate::retry::{REQUEST_TIMEOUT, RETRY_DELAY, is_retryable};
use crate::tracker::Task;
use crate::{LockError, LockOptions, row};

/// The longest renewal interval. Bounds how late a holder with a long TTL notices a lost lock.
const RENEW_MAX: Duration = Duration::from_secs(10);

/// The shortest and longest intervals at which the first waiter polls for its grant.
///
/// Polling starts fast because many locks are held briefly, and a poll is only a local read.
/// Waiters further back poll less often.
const POLL_INTERVALS: [Duration; 2] = [Duration::from_millis(5), Duration::from_millis(50)];

/// The queue position at which the poll interval stops growing.
const POLL_POSITION_MAX: u32 = 10;

/// The reply channel of an acquire.
type Responder = oneshot::Sender<Result<Grant, LockError>>;

pub(crate) struct Claim {
    kv: Kv,
    shard: ShardKey,
    name: String,
    holder: String,
    options: LockOptions,
    ttl_ms: u64,
    /// See [`Locks::within`](crate::Locks::within).
    within: Option<Duration>,
    task: Task,
}

impl Claim {
    /// Fails with the same refusal that the cluster would return.
    pub(crate) fn new(
        kv: Kv,
        shard: ShardKey,
        name: String,
        holder: String,
        mut options: LockOptions,
        within: Option<Duration>,
        task: Task,
    ) -> Result<Self, Refusal> {
        let ttl_ms = u64::try_from(options.ttl.as_millis()).unwrap_or(u64::MAX);
        row::check_names(&name, &holder, &options.metadata)?;
        row::check_ttl(ttl_ms)?;
        options.ttl = Duration::from_millis(ttl_ms);
        Ok(Self { kv, shard, name, holder, options, ttl_ms, within, task })
    }

    pub(crate) async fn run(self, mut caller: Responder) {
        match self.acquire(&mut caller).await {
            Ok(Some((token, sent_at))) => {
                let (renewed, until) = watch::channel(sent_at + self.safe_ttl());
                let (end, ended) = oneshot::channel();
                // If the caller is gone, the grant is dropped, which releases the lock.
                let _ = caller.send(Ok(Grant { token, until, end }));
                self.hold(token, sent_at, renewed, ended).await;
            }
            Ok(None) => self.leave().await,
            Err(error) => {
                let has_left = matches!(error, LockError::Held { .. } | LockError::QueueFull);
                // Reply first, so that the caller does not wait for the cleanup.
                let _ = caller.send(Err(error));
                if !has_left {
                    self.leave().await;
                }
            }
        }
    }

    /// Returns the token and the time at which the successful request was sent, or `None` if the
    /// caller is gone.
    async fn acquire(&self, caller: &mut Responder) -> Result<Option<(u64, Instant)>, LockError> {
        let began = Instant::now();
        let deadline = began.checked_add(self.options.wait);
        let mut answered = began;
        let mut may_commit = false;
        while !caller.is_closed() {
            let sent_at = Instant::now();
            // A request with a wait of zero either gets the lock or leaves the queue.
            let is_last = deadline.is_some_and(|at| at <= sent_at);
            let wait_ms = if is_last { 0 } else { self.ttl_ms };
            let LockOptions { priority, metadata, .. } = &self.options;
            let body = (&self.name, &self.holder, self.ttl_ms, wait_ms, priority, metadata);
            match self.call(protocol::ACQUIRE, &body).await {
                Ok(Acquired::Granted { token, .. }) => return Ok(Some((token, sent_at))),
                Ok(Acquired::Held { by, left_ms }) => {
                    return Err(LockError::Held { by, left: Duration::from_millis(left_ms) });
                }
                Ok(Acquired::QueueFull) => return Err(LockError::QueueFull),
                Ok(Acquired::Waiting { place, .. }) => {
                    answered = Instant::now();
                    may_commit = true;
                    let again = sent_at + self.options.ttl / 3;
                    let until = deadline.map_or(again, |deadline| deadline.min(again));
                    self.poll_for_grant(place, began, until, caller).await;
                }
                Err(error) => {
                    let has_time = !is_last || answered.elapsed() < self.within.unwrap_or_default();
                    if !has_time || !is_retryable(&error) {
                        return Err(LockError::of_last_request(error, may_commit));
                    }
                    may_commit |= error.may_commit();
                    sleep(RETRY_DELAY).await;
                }
            }
        }
        Ok(None)
    }

    /// Polls until the lock is granted, `until` passes, or the caller is gone.
    async fn poll_for_grant(
        &self,
        place: u32,
        began: Instant,
        until: Instant,
        caller: &mut Responder,
    ) {
        let [shortest, longest] = POLL_INTERVALS;
        while Instant::now() < until {
            let pause =
                (began.elapsed() / 8).clamp(shortest, longest) * place.min(POLL_POSITION_MAX);
            tokio::select! {
                () = sleep_until(until.min(Instant::now() + pause)) => {}
                () = caller.closed() => return,
            }
            let options = ReadOptions::local();
            let holder = self.kv.ask(&self.shard, protocol::HOLDER, &self.name, options).await;
            // Ignore errors: the next acquire request reports them.
            let holder: Option<(String, u64)> = holder.unwrap_or_default();
            if holder.is_some_and(|(holder, _)| holder == self.holder) {
                return;
            }
        }
    }

    /// Leaves the queue, and releases the lock if it was granted in the meantime.
    async fn leave(&self) {
        let began = Instant::now();
        let body = (&self.name, &self.holder);
        while let Err(error) = self.call::<bool>(protocol::LEAVE, &body).await
            && is_retryable(&error)
            && began.elapsed() < self.options.ttl
        {
            sleep(RETRY_DELAY).await;
        }
    }

    /// Renews the lock until it is lost or the guard is gone. Releases it once the guard is gone.
    async fn hold(
        &self,
        token: u64,
        sent_at: Instant,
        until: watch::Sender<Instant>,
        mut ended: oneshot::Receiver<ReleaseResponder>,
    ) {
        let caller = tokio::select! {
            caller = &mut ended => caller,
            () = self.renew(token, sent_at, &until) => ended.await,
            // Work may still run under the lock, so only its guard may release it.
            () = self.task.tracker.closed() => ended.await,
        };
        // Release even a lost lock: a renewal may have succeeded although its reply was lost.
        let mut release = Release::new(&self.kv, &self.shard, &self.name, token);
        let began = Instant::now();
        if let Ok(caller) = caller {
            let within = self.within.unwrap_or(RELEASE_TIMEOUT);
            let released = release.run(began + self.options.ttl.min(within)).await;
            let is_released = released.is_ok();
            let _ = caller.send(released);
            if is_released {
                return;
            }
        }
        // No caller is left to receive an error, and the lock expires anyway.
        let _ = release.run(began + self.options.ttl).await;
    }

    /// Renews the lock, which was granted after `sent_at`, until it is lost.
    async fn renew(&self, token: u64, sent_at: Instant, until: &watch::Sender<Instant>) {
        let body = (&self.name, token, self.ttl_ms);
        let pause = (self.options.ttl / 3).min(RENEW_MAX);
        let mut next = sent_at + pause;
        loop {
            sleep_until(next).await;
            let sent_at = Instant::now();
            if sent_at >= *until.borrow() {
                return;
            }
            next = match self.call(protocol::RENEW, &body).await {
                Ok(true) => sent_at + pause,
                Ok(false) => {
                    until.send_replace(sent_at);
                    return;
                }
                Err(_) => {
                    sleep(RETRY_DELAY).await;
                    continue;
                }
            };
            let is_held = until.send_if_modified(|until| {
                // Once a guard may have reported the lock as lost, it must stay lost.
                let is_held = Instant::now() < *until;
                if is_held {
                    *until = sent_at + self.safe_ttl();
                }
                is_held
            });
            if !is_held {
                return;
            }
        }
    }

    /// Returns how long after a request the lock is guaranteed to be held. The rest of the TTL is a
    /// margin for clock drift and for the holder to stop.
    fn safe_ttl(&self) -> Duration {
        self.options.ttl - self.options.ttl / 5
    }

    async fn call<T: DeserializeOwned>(
        &self,
        kind: u16,
        body: &(impl Serialize + Sync),
    ) -> Result<T, KvError> {
        // A grant that arrives any later would already count as lost.
        let within = REQUEST_TIMEOUT.min(self.safe_ttl());
        Ok(self.kv.call(&self.shard, kind, body, within).await?.answer)
    }
}
