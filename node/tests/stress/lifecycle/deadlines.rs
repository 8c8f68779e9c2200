//! Keys and locks that must expire neither early nor late.
//!
//! "Early" is measured in real time. "Late" is measured in the time for which the test saw the
//! cluster serve promptly, so a slow machine weakens that check, but cannot fail it.

use std::time::{Duration, Instant};

use quorate::Client;
use quorate::kv::{PutOptions, Scan};
use quorate::lock::{LockOptions, Locks};

use super::model::{EXPIRING, Violations, shard};
use super::users::read_options;
use crate::common::wait::PATIENCE;

const TTL: Duration = Duration::from_secs(7);

/// The log time that a restart may lose: the interval of the empty batches for this TTL, and the
/// delay of the last one.
const RESTART_LOSS_MAX: Duration = Duration::from_millis(1500);

/// Allows for the latencies that log time loses when another node begins to propose.
const LATENESS_MAX: Duration = Duration::from_secs(1);

/// Log time counts whole milliseconds, on each node that carries it on.
const ROUNDING: Duration = Duration::from_millis(20);

#[derive(Clone, Debug, Default)]
pub(super) struct Deadlines(Vec<Deadline>);

#[derive(Clone, Debug)]
struct Deadline {
    is_lock: bool,
    name: String,
    requested: Instant,
    /// The log time that has certainly passed since the reply.
    served: Duration,
}

impl Deadlines {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Writes a key with a TTL, and acquires a lock for a holder that crashes at once.
    pub(super) async fn add(&mut self, client: &Client, locks: &Locks, name: &str) {
        let (shard, requested) = (shard(EXPIRING), Instant::now());
        let options = PutOptions::default().ttl_ms(TTL.as_millis() as u64).within(PATIENCE);
        client.kv().put(&shard, name.as_bytes(), b"", options).await.unwrap();
        locks.acquire(&shard, name, LockOptions::default().ttl(TTL)).await.unwrap().detach();
        for is_lock in [false, true] {
            self.0.push(Deadline { is_lock, name: name.into(), requested, served: Duration::ZERO });
        }
    }

    pub(super) fn note_service(&mut self, time: Duration) {
        self.0.iter_mut().for_each(|it| it.served += time);
    }

    pub(super) fn note_restart(&mut self) {
        self.0.iter_mut().for_each(|it| it.served = it.served.saturating_sub(RESTART_LOSS_MAX));
    }

    /// Checks which keys and locks exist. The driver lets log time deviate by `drift`.
    pub(super) async fn check(
        &mut self,
        client: &Client,
        locks: &Locks,
        drift: Duration,
        violations: &mut Violations,
    ) {
        let shard = shard(EXPIRING);
        let is_overdue = |it: &Deadline| it.served > TTL + LATENESS_MAX + drift;
        if self.0.iter().any(is_overdue) {
            // The batch that expires them may still be in flight. This write follows it.
            locks.log_time(&shard).await.unwrap();
        }
        let keys = client.kv().scan(&shard, &Scan::all(), read_options()).await.unwrap().entries;
        let held = locks.list(&shard, "", None, u32::MAX, read_options()).await.unwrap();
        self.0.retain(|it| {
            let (kind, exists) = match it.is_lock {
                true => ("lock", held.iter().any(|lock| lock.name == it.name)),
                false => ("key", keys.iter().any(|entry| entry.key == it.name)),
            };
            let (age, served) = (it.requested.elapsed(), it.served);
            if !exists && age + drift + ROUNDING < TTL {
                violations.report(format!("a {kind} with a TTL of {TTL:?} ended after {age:.1?}"));
            } else if exists && is_overdue(it) {
                violations.report(format!(
                    "a {kind} with a TTL of {TTL:?} still exists after {age:.1?}, of which the \
                     cluster served at least {served:.1?}"
                ));
            }
            exists && !is_overdue(it)
        });
    }
}
