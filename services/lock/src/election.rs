//! Leader election on top of a lock.

use std::sync::Arc;
use std::time::Duration;

use quorate_replicator::{ErrorKind, InFlight, ShardKey};
use quorate_shard::kv::{KvError, KvReadError, ReadOptions};
use tokio::time::{Instant, sleep};

use crate::retry::RETRY_DELAY;
use crate::{Guard, Leader, Lease, LockError, LockOptions, Locks, protocol, row, waiting};

/// An election among the clients of a cluster. The leader is the holder of the lock of this name.
///
/// A leader can be deposed while it is stalled, so it must pass its [token](Guard::token) with each
/// write to another system, as any holder of a lock.
///
/// ```no_run
/// # use quorate_lock::{LockError, LockOptions, Locks};
/// # async fn example(locks: Locks, jobs: quorate_replicator::ShardKey) -> Result<(), LockError> {
/// let election = locks.election(&jobs, "scheduler");
/// let guard = election.campaign("10.0.0.7:8080", LockOptions::default()).await?;
/// tokio::select! {
///     () = schedule(guard.token()) => {}
///     () = guard.lost() => eprintln!("no longer the leader"),
/// }
/// election.resign(guard).await?;
/// # Ok(())
/// # }
/// # async fn schedule(_token: u64) {}
/// ```
#[derive(Clone, Debug)]
pub struct Election {
    locks: Locks,
    shard: ShardKey,
    name: String,
    /// The guard and the TTL of the lease that campaigns belong to.
    lease: Option<(Arc<Guard>, Duration)>,
}

impl Locks {
    /// Returns a handle for the election `name`. This sends no request.
    pub fn election(&self, shard: &ShardKey, name: &str) -> Election {
        Election { locks: self.clone(), shard: shard.clone(), name: name.into(), lease: None }
    }
}

impl Lease {
    /// Returns a handle for the election `name`, whose campaigns belong to this lease.
    pub fn election(&self, name: &str) -> Election {
        let lease = Some((Arc::clone(&self.guard), self.ttl));
        Election { lease, ..self.locks.election(&self.shard, name) }
    }
}

impl Election {
    /// Waits until this candidate is the leader, and publishes `value` to the observers.
    ///
    /// `options.wait` and `options.metadata` are ignored: the campaign lasts until it is won or
    /// cancelled, also through outages. A leader that is [resumed](LockOptions::holder) keeps its
    /// earlier value.
    ///
    /// # Errors
    ///
    /// As [`Locks::acquire`].
    ///
    /// # Panics
    ///
    /// As [`Locks::acquire`].
    ///
    /// # Cancel safety
    ///
    /// As [`Locks::acquire`].
    pub async fn campaign(&self, value: &str, options: LockOptions) -> Result<Guard, LockError> {
        let (lease, ttl) = self.lease.clone().unzip();
        let ttl = ttl.unwrap_or(options.ttl);
        let options = options.ttl(ttl).wait(Duration::MAX).metadata(value);
        self.locks.claim(&self.shard, &self.name, options, lease).await
    }

    /// Publishes a new value without an election. Returns whether `guard` is that of the leader.
    ///
    /// # Errors
    ///
    /// The cluster refused, or did not reply [in time](Locks::within).
    ///
    /// # Cancel safety
    ///
    /// A dropped future leaves the outcome unknown.
    pub async fn proclaim(&self, guard: &Guard, value: &str) -> Result<bool, LockError> {
        row::check_metadata(value).map_err(KvError::Refused)?;
        let body = (&self.name, guard.token(), value);
        self.locks.call(&self.shard, protocol::SET_METADATA, body).await
    }

    /// Passes the leadership to the next candidate. Returns true if it lasted until now.
    ///
    /// # Errors
    ///
    /// As [`Guard::release`].
    ///
    /// # Cancel safety
    ///
    /// As [`Guard::release`].
    pub async fn resign(&self, guard: Guard) -> Result<bool, LockError> {
        guard.release().await
    }

    /// Returns the leader, or `None` if there is no candidate.
    ///
    /// # Errors
    ///
    /// As [`Locks::check`].
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn leader(&self, options: ReadOptions) -> Result<Option<Leader>, KvReadError> {
        let body = (&self.name, None::<Leader>);
        self.locks.kv().ask(&self.shard, protocol::LEADER, &body, options).await
    }

    /// Returns an observer of the leader. It does not take part in the election.
    pub fn observe(&self) -> Observer {
        let election = self.locks.election(&self.shard, &self.name);
        Observer { election, seen: None, change: InFlight::default() }
    }

    /// Waits until the leader differs from `seen`, and returns it.
    async fn change(self, seen: Option<Option<Leader>>) -> Result<Option<Leader>, KvReadError> {
        // Linearizable, so that a node that lags shows no earlier leader.
        let options = ReadOptions::default();
        let mut give_up_at: Option<Instant> = None;
        loop {
            let read = match &seen {
                // After an error, the node may have too many waiting queries.
                Some(seen) if give_up_at.is_none() => {
                    let query = waiting::query(protocol::LEADER, &(&self.name, seen));
                    self.locks.kv().ask_waiting(&self.shard, &query, options).await
                }
                _ => self.leader(options).await,
            };
            match read {
                Ok(leader) if seen.as_ref() == Some(&leader) => give_up_at = None,
                Ok(leader) => return Ok(leader),
                Err(error) => {
                    let deadline = give_up_at.get_or_insert_with(|| self.locks.deadline());
                    if error.kind() != ErrorKind::Unavailable || Instant::now() >= *deadline {
                        return Err(error);
                    }
                    sleep(RETRY_DELAY).await;
                }
            }
        }
    }
}

/// Reports the leader of an [`Election`] whenever it or its value changes.
///
/// An observer reports the present state, so it may skip a leader that came and went. It never
/// returns to an earlier one.
#[derive(Debug)]
pub struct Observer {
    election: Election,
    /// The last result of [`next`](Self::next).
    seen: Option<Option<Leader>>,
    change: InFlight<(), Result<Option<Leader>, KvReadError>>,
}

impl Observer {
    /// Waits for a change, and returns the leader, or `None` if there is no candidate.
    ///
    /// The first call returns the present state.
    ///
    /// # Errors
    ///
    /// The node or client is closed, or the cluster refused or did not answer [in
    /// time](Locks::within). Another call continues to observe.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: the next call continues where this one stopped.
    pub async fn next(&mut self) -> Result<Option<Leader>, KvReadError> {
        if self.change.key().is_none() {
            self.change.start((), self.election.clone().change(self.seen.clone()));
        }
        let ((), leader) = self.change.finish().await;
        Ok(self.seen.insert(leader?).clone())
    }
}
