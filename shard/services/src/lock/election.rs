//! Leader election on top of a lock.
//!
//! A *candidate* is a process of the application that *campaigns*: it waits for the election's
//! lock. The holder of the lock is the leader. This is unrelated to the leader of the consensus.

use std::sync::Arc;
use std::time::Duration;

use quorate_replicator::support::{Backoff, InFlight};
use quorate_replicator::{ErrorKind, ShardKey};
use quorate_shard::kv::{KvError, KvReadError, ReadOptions};
use tokio::time::{Instant, sleep};

use crate::lock::retry::RETRY_DELAY;
use crate::lock::{Guard, Leader, Lease, LockError, LockOptions, Locks, protocol, row, waiting};

/// An election among the clients of a cluster. The leader is the holder of the lock of this name.
///
/// A leader can be deposed while it is stalled, so it must pass its [token](Guard::token) with each
/// write to another system, as any holder of a lock.
///
/// [`run`](Self::run) keeps a task running on one candidate. Use the other methods to campaign,
/// resign and observe by hand.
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
    /// Runs `task` whenever this candidate is the leader, until the task returns.
    ///
    /// The task gets the [fencing token](Guard::token). Each run gets a larger token than all
    /// earlier runs, on any candidate.
    ///
    /// When the leadership is [lost](Guard::lost), the task is dropped, and the candidate campaigns
    /// again. It keeps trying through outages. When the task returns, the candidate resigns, and
    /// the next candidate starts its task. If the leader crashes, the next candidate takes over
    /// when the TTL of ten seconds expires.
    ///
    /// Inside `tokio::spawn`, write the task as `async move |token| ..`. The compiler cannot prove
    /// that a closure which borrows is `Send`.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), quorate::Error> {
    /// # let node = quorate::Node::open(quorate::Config::in_memory()).await?;
    /// let election = node.locks().election(&quorate::ShardKey::new("acme", "jobs")?, "scheduler");
    /// let first = election.run(async |token| token).await?;
    /// let second = election.run(async |token| token).await?;
    /// assert!(second > first);
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// [`ErrorKind::Closed`] once the node, the client or the lease has ended. Any other error is a
    /// refusal that a retry would not fix, such as a missing access right.
    ///
    /// # Panics
    ///
    /// As [`Locks::acquire`].
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: the task is dropped, and the candidate then resigns in the background.
    pub async fn run<T>(&self, task: impl AsyncFnMut(u64) -> T) -> Result<T, LockError> {
        self.run_with("", LockOptions::default(), task).await
    }

    /// Like [`run`](Self::run), with the arguments of a [campaign](Self::campaign): a `value` that
    /// others can read while this candidate leads, such as its address, and the lock's `options`.
    ///
    /// Each run of `task` must get a larger fencing token than the last. `options.holder` is
    /// therefore ignored: under a fixed holder name, a candidate could get its earlier lock back,
    /// with the old token. `options.wait` and `options.metadata` are ignored too, as in a campaign.
    ///
    /// ```
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), quorate::Error> {
    /// # let node = quorate::Node::open(quorate::Config::in_memory()).await?;
    /// let election = node.locks().election(&quorate::ShardKey::new("acme", "jobs")?, "scheduler");
    /// let quick = quorate::lock::LockOptions::default().ttl(std::time::Duration::from_secs(3));
    /// let task = async |_token| election.leader(Default::default()).await;
    /// let leader = election.run_with("10.0.0.7:8080", quick, task).await??;
    /// assert_eq!(leader.unwrap().value, "10.0.0.7:8080");
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// As `run`.
    ///
    /// # Panics
    ///
    /// As `run`.
    ///
    /// # Cancel safety
    ///
    /// As `run`.
    pub async fn run_with<T>(
        &self,
        value: &str,
        options: LockOptions,
        mut task: impl AsyncFnMut(u64) -> T,
    ) -> Result<T, LockError> {
        let options = LockOptions { holder: None, ..options };
        loop {
            // Each iteration is one period of leadership. Losing the lock drops the running task.
            let guard = self.win(value, &options).await?;
            let output = tokio::select! {
                biased;
                () = guard.lost() => continue,
                // The async block delays the call of `task` until this branch is polled. A leader
                // that is already deposed thus never calls it.
                output = async { task(guard.token()).await } => output,
            };
            // Ignore the error: if the cluster does not answer, the lock expires by itself.
            let _ = self.resign(guard).await;
            return Ok(output);
        }
    }

    /// Campaigns until this candidate is the leader. Retries through outages, and returns other
    /// errors. A fault counts as an outage, because a group that has halted at a panic continues
    /// once the operator skips that command.
    async fn win(&self, value: &str, options: &LockOptions) -> Result<Guard, LockError> {
        let mut backoff = Backoff::new(RETRY_DELAY, Duration::from_secs(2));
        loop {
            self.locks.check_open()?;
            if self.lease.as_ref().is_some_and(|(lease, _)| lease.is_lost()) {
                return Err(LockError::LeaseEnded);
            }
            match self.campaign(value, options.clone()).await {
                Err(error)
                    if matches!(
                        error.kind(),
                        ErrorKind::Unavailable | ErrorKind::OutcomeUnknown | ErrorKind::Fault
                    ) =>
                {
                    sleep(backoff.pause()).await;
                }
                outcome => return outcome,
            }
        }
    }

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
        // If the election belongs to a lease, the lock expires with the lease, and so has its TTL.
        let (lease, ttl) = self.lease.clone().unzip();
        let ttl = ttl.unwrap_or(options.ttl);
        // Observers read the leader's value from the metadata of the lock.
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
