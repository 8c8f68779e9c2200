//! Keeps a lock or a lease alive for its guard, and ends it when the guard is gone.

use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::Duration;

use quorate_replicator::ShardKey;
use quorate_shard::Kv;
use quorate_shard::kv::{KvError, ReadOptions};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{oneshot, watch};
use tokio::time::{Instant, sleep, sleep_until};

use crate::lock::ending::Ending;
use crate::lock::guard::{End, Grant, ReleaseResponder};
use crate::lock::protocol::Target;
use crate::lock::request::CALL_TIMEOUT;
use crate::lock::retry::{REQUEST_TIMEOUT, RETRY_DELAY};
use crate::lock::tracker::Task;
use crate::lock::{Guard, protocol};

/// The longest renewal interval. Bounds how late a holder with a long TTL notices a lost lock.
const RENEW_MAX: Duration = Duration::from_secs(10);

/// The number of renewals in one TTL. The usual interval leaves three fifths of the TTL for a
/// renewal that is suddenly slow.
const RENEWALS_MIN: u32 = 5;
const RENEWALS_MAX: u32 = 50;

/// The state of the background task of one lock or lease.
pub(crate) struct Keeper {
    pub(crate) kv: Kv,
    pub(crate) shard: ShardKey,
    /// A whole number of milliseconds.
    pub(crate) ttl: Duration,
    /// See [`Locks::within`](crate::lock::Locks::within).
    pub(crate) within: Option<Duration>,
    /// The guard of the lease that the lock belongs to.
    pub(crate) lease: Option<Arc<Guard>>,
    pub(crate) task: Task,
}

/// The thing that a guard stands for.
#[derive(Clone, Copy)]
pub(crate) enum Subject<'a> {
    /// With `may_be_resumed`, its holder may have had the lock before this claim.
    Lock {
        name: &'a str,
        token: u64,
        may_be_resumed: bool,
    },
    Lease {
        id: u64,
    },
}

/// The task's side of a [`Grant`].
pub(crate) struct Holding {
    sent_at: Instant,
    until: watch::Sender<Instant>,
    ended: oneshot::Receiver<End>,
}

impl Keeper {
    pub(crate) fn ttl_ms(&self) -> u64 {
        self.ttl.as_millis() as u64
    }

    pub(crate) fn is_lease_alive(&self) -> bool {
        self.lease.as_ref().is_some_and(|lease| !lease.is_lost())
    }

    /// Returns both sides of a grant whose request was sent at `sent_at`.
    pub(crate) fn grant(&self, token: u64, sent_at: Instant) -> (Grant, Holding) {
        let (renewed, until) = watch::channel(sent_at + self.safe_ttl());
        let (end, ended) = oneshot::channel();
        let grant = Grant { token, until, end, lease: self.lease.clone() };
        (grant, Holding { sent_at, until: renewed, ended })
    }

    /// Renews the subject until it is lost or the guard is gone. Ends it once the guard is gone.
    pub(crate) async fn hold(&self, subject: Subject<'_>, holding: Holding) {
        let Holding { sent_at, until, mut ended } = holding;
        let end = tokio::select! {
            biased;
            end = &mut ended => end,
            () = self.renew(subject, sent_at, &until) => ended.await,
            // Work may still run under the lock, so only its guard may release it.
            () = self.task.tracker.closed() => ended.await,
        };
        let caller = match (end, subject) {
            (Ok(End::Release(caller)), _) => caller,
            (Ok(End::Detach), _) => return,
            // The acquire was cancelled, and its caller may rely on the earlier grant.
            (Err(_), Subject::Lock { may_be_resumed: true, .. }) => return,
            (Err(_), _) => None,
        };
        // Release even a lost lock: a renewal may have succeeded although its reply was lost.
        match subject {
            Subject::Lock { name, token, .. } => {
                self.end(Target::Grant { name, token }, caller).await;
            }
            Subject::Lease { id } => {
                // The guards of its locks are lost before the next holders can begin.
                until.send_replace(sent_at);
                self.end(Target::Lease { id }, caller).await;
            }
        }
    }

    /// Ends a claim or a lease, and retries until it has expired.
    pub(crate) async fn end(&self, target: Target<'_>, caller: Option<ReleaseResponder>) {
        let mut ending = Ending::new(&self.kv, &self.shard, target);
        if !self.task.is_resumable() {
            ending.skip_intent();
        }
        let began = Instant::now();
        let is_superseded = || self.task.is_superseded();
        if let Some(caller) = caller {
            let within = self.within.unwrap_or(CALL_TIMEOUT);
            let ended = ending.run(began + self.ttl.min(within), is_superseded).await;
            let is_ended = ended.is_ok();
            let _ = caller.send(ended);
            if is_ended {
                return;
            }
        }
        // No caller is left to receive an error. A claim in a lease expires only with the lease.
        let mut deadline = began + self.ttl;
        while ending.run(deadline, is_superseded).await.is_err()
            && Instant::now() >= deadline
            && self.is_lease_alive()
        {
            deadline += self.ttl;
        }
    }

    /// Renews the subject, which was granted after `sent_at`, until it is lost.
    ///
    /// Each renewal must be answered before the previous one has run out. On a slow cluster, it
    /// must therefore be sent before that one is answered.
    async fn renew(&self, subject: Subject<'_>, sent_at: Instant, until: &watch::Sender<Instant>) {
        let (mut last_sent_at, mut latency) = (sent_at, sent_at.elapsed());
        let mut pending = Vec::new();
        loop {
            let pause = self.pause(latency);
            let pause = if pending.is_empty() { pause.min(RENEW_MAX) } else { pause };
            let end = *until.borrow();
            let (position, answer) = tokio::select! {
                biased;
                answered = first_of(&mut pending) => answered,
                () = sleep_until(end) => return,
                () = sleep_until(last_sent_at + pause) => {
                    last_sent_at = Instant::now();
                    pending.push(Box::pin(self.renewal(subject, latency)));
                    continue;
                }
            };
            pending.drain(..=position);
            let Some((sent_at, is_renewed)) = answer else { continue };
            if !is_renewed {
                until.send_replace(sent_at);
                return;
            }
            (last_sent_at, latency) = (last_sent_at.max(sent_at), sent_at.elapsed());
            let is_held = until.send_if_modified(|until| {
                // Once a guard may have reported the lock as lost, it must stay lost.
                let is_held = Instant::now() < *until;
                if is_held {
                    *until = (sent_at + self.safe_ttl()).max(*until);
                }
                is_held
            });
            if !is_held {
                return;
            }
        }
    }

    /// Returns the time between two renewals. It takes half of what their `latency` leaves of the
    /// safe time, so that they may become slower by the other half.
    fn pause(&self, latency: Duration) -> Duration {
        (self.safe_ttl().saturating_sub(latency) / 2)
            .clamp(self.ttl / RENEWALS_MAX, self.ttl / RENEWALS_MIN)
    }

    /// Renews the subject once. A late answer to the first request counts. It may be lost, so
    /// others follow when it is overdue.
    async fn renewal(&self, subject: Subject<'_>, latency: Duration) -> Option<(Instant, bool)> {
        let end = Instant::now() + self.safe_ttl();
        let timeout = self.request_timeout(latency);
        tokio::select! {
            biased;
            Some(answer) = self.renew_until(subject, end, Duration::MAX) => Some(answer),
            Some(answer) = async {
                sleep(timeout).await;
                self.renew_until(subject, end, timeout).await
            } => Some(answer),
            else => None,
        }
    }

    /// Repeats a renewal until it is answered. Returns when it was sent, and whether the subject is
    /// still held.
    async fn renew_until(
        &self,
        subject: Subject<'_>,
        end: Instant,
        timeout: Duration,
    ) -> Option<(Instant, bool)> {
        loop {
            let sent_at = Some(Instant::now()).filter(|now| *now < end)?;
            match self.renew_once(subject, timeout.min(end - sent_at)).await {
                Some(is_held) => return Some((sent_at, is_held)),
                None => sleep(RETRY_DELAY).await,
            }
        }
    }

    /// Returns whether the subject is still held, or `None` if the request failed.
    async fn renew_once(&self, subject: Subject<'_>, within: Duration) -> Option<bool> {
        match subject {
            // The lease extends the lock. A read is enough to notice a forced release.
            Subject::Lock { name, token, .. } if self.lease.is_some() => {
                let options = ReadOptions::default().within(within);
                let holder: Option<(String, u64)> =
                    self.kv.ask(&self.shard, protocol::HOLDER, &name, options).await.ok()?;
                Some(holder.is_some_and(|(_, present)| present == token))
            }
            Subject::Lock { name, token, .. } => {
                let body = (name, token, self.ttl_ms());
                Some(self.kv.call(&self.shard, protocol::RENEW, &body, within).await.ok()?.answer)
            }
            Subject::Lease { id } => {
                let ttl_ms: Option<u64> =
                    self.kv.call(&self.shard, protocol::KEEP_ALIVE, &id, within).await.ok()?.answer;
                Some(ttl_ms.is_some())
            }
        }
    }

    /// Returns how long after a request the lock is guaranteed to be held. The rest of the TTL is a
    /// margin for clock drift and for the holder to stop.
    fn safe_ttl(&self) -> Duration {
        self.ttl - self.ttl / 5
    }

    /// Returns the timeout of a request after one that has taken `latency`.
    pub(crate) fn request_timeout(&self, latency: Duration) -> Duration {
        // A grant that arrives any later would already count as lost.
        REQUEST_TIMEOUT.max(2 * latency).min(self.safe_ttl())
    }

    pub(crate) async fn call<T: DeserializeOwned>(
        &self,
        kind: u16,
        body: &(impl Serialize + Sync),
        within: Duration,
    ) -> Result<T, KvError> {
        Ok(self.kv.call(&self.shard, kind, body, within).await?.answer)
    }
}

/// Returns the position and the output of the first future that ends.
async fn first_of<F: Future + Unpin>(futures: &mut [F]) -> (usize, F::Output) {
    poll_fn(|context| {
        let poll = |(at, future)| match F::poll(Pin::new(future), context) {
            Poll::Ready(output) => Some(Poll::Ready((at, output))),
            Poll::Pending => None,
        };
        futures.iter_mut().enumerate().find_map(poll).unwrap_or(Poll::Pending)
    })
    .await
}
