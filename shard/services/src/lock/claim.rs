//! One holder's claim on one lock: waiting, holding and leaving.
//!
//! A dedicated task sends all requests in sequence, even after the caller is gone. Otherwise a
//! release could overtake the acquire. The task retries leaving the queue or releasing until the
//! cluster has expired the claim anyway.

use std::time::Duration;

use quorate_replicator::Attempt;
use quorate_shard::kv::KvError;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout_at};

use crate::lock::guard::Grant;
use crate::lock::keeper::{Keeper, Subject};
use crate::lock::protocol::{self, Acquired, Target};
use crate::lock::retry::{REQUEST_TIMEOUT, RETRY_DELAY, is_retryable};
use crate::lock::{LockError, LockOptions, waiting};

/// The reply channel of an acquire.
type Responder = oneshot::Sender<Result<Grant, LockError>>;

pub(crate) struct Claim {
    keeper: Keeper,
    name: String,
    holder: String,
    options: LockOptions,
    /// Whether the holder may have had the lock before this claim. If so, a failed claim must not
    /// release the lock.
    may_be_resumed: bool,
    /// The request in a lease whose outcome is unknown. It is resolved before any other: applied
    /// after the release, it would hold the lock for as long as the lease lives.
    unresolved: Option<Attempt>,
    /// How long the next request is expected to take.
    latency: Duration,
}

impl Claim {
    pub(crate) fn new(keeper: Keeper, name: String, holder: String, options: LockOptions) -> Self {
        let may_be_resumed = options.holder.is_some();
        Self {
            keeper,
            name,
            holder,
            options,
            may_be_resumed,
            unresolved: None,
            latency: Duration::ZERO,
        }
    }

    pub(crate) async fn run(mut self, mut caller: Responder) {
        match self.acquire(&mut caller).await {
            Ok(Some((token, sent_at))) => {
                let (grant, holding) = self.keeper.grant(token, sent_at);
                // If the caller is gone, the grant is dropped, which the keeper notices.
                let _ = caller.send(Ok(grant));
                let (name, may_be_resumed) = (self.name.as_str(), self.may_be_resumed);
                self.keeper.hold(Subject::Lock { name, token, may_be_resumed }, holding).await;
            }
            Ok(None) => self.leave().await,
            Err(error) => {
                let has_left = matches!(
                    error,
                    LockError::Held { .. } | LockError::QueueFull | LockError::LeaseEnded
                );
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
    async fn acquire(
        &mut self,
        caller: &mut Responder,
    ) -> Result<Option<(u64, Instant)>, LockError> {
        let began = Instant::now();
        let deadline = began.checked_add(self.options.wait);
        let mut answered = began;
        let mut may_commit = false;
        while !caller.is_closed() {
            let sent_at = Instant::now();
            // A request that does not wait either gets the lock or leaves the queue.
            let is_last = deadline.is_some_and(|at| at <= sent_at);
            let answer = self.request(!is_last).await;
            // The request may have been lost, so the next one must leave time for another.
            let within = self.keeper.within.unwrap_or_default().saturating_sub(answered.elapsed());
            let left = self.options.wait.saturating_sub(began.elapsed()).max(within);
            self.latency = sent_at.elapsed().min(left / 4);
            match answer {
                Ok(Some(Acquired::Granted { token, .. })) => return Ok(Some((token, sent_at))),
                Ok(Some(Acquired::Held { by, left_ms })) => {
                    return Err(LockError::Held { by, left: Duration::from_millis(left_ms) });
                }
                Ok(Some(Acquired::QueueFull)) => return Err(LockError::QueueFull),
                Ok(None) => return Err(LockError::LeaseEnded),
                Ok(Some(Acquired::Waiting { .. })) => {
                    answered = Instant::now();
                    may_commit = true;
                    self.may_be_resumed = false;
                    let again = sent_at + self.keeper.ttl / 3;
                    let until = deadline.map_or(again, |deadline| deadline.min(again));
                    let Keeper { kv, shard, .. } = &self.keeper;
                    let granted = waiting::granted(kv, shard, &self.name, &self.holder);
                    tokio::select! {
                        biased;
                        _ = timeout_at(until, granted) => {}
                        () = caller.closed() => {}
                    }
                }
                Err(error) => {
                    let within = self.keeper.within.unwrap_or_default();
                    let has_time = !is_last || answered.elapsed() < within;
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

    /// Requests the lock once. Returns `None` if the lease has ended.
    async fn request(&mut self, waits: bool) -> Result<Option<Acquired>, KvError> {
        let (keeper, name, holder) = (&self.keeper, &self.name, &self.holder);
        let LockOptions { priority, metadata, .. } = &self.options;
        let within = keeper.request_timeout(self.latency);
        if let Some(lease) = &keeper.lease {
            let result = match self.unresolved.take() {
                Some(attempt) => {
                    keeper.kv.resume_call(attempt, REQUEST_TIMEOUT).await.map(|it| it.answer)
                }
                None => {
                    let body = (name, holder, lease.token(), waits, priority, metadata);
                    keeper.call(protocol::ACQUIRE_IN_LEASE, &body, within).await
                }
            };
            self.unresolved = result.as_ref().err().and_then(KvError::unresolved);
            return result;
        }
        let wait_ms = if waits { keeper.ttl_ms() } else { 0 };
        let body = (name, holder, keeper.ttl_ms(), wait_ms, priority, metadata);
        keeper.call(protocol::ACQUIRE, &body, within).await.map(Some)
    }

    /// Leaves the queue, and releases the lock if it was granted in the meantime.
    async fn leave(&mut self) {
        if self.may_be_resumed {
            return;
        }
        while self.unresolved.is_some() && self.keeper.is_lease_alive() {
            if self.request(false).await.is_err() {
                sleep(RETRY_DELAY).await;
            }
        }
        self.keeper.end(Target::Claim { name: &self.name, holder: &self.holder }, None).await;
    }
}
