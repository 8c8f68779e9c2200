//! Makes backups in the background, and removes old ones.
//!
//! The nodes of a cluster can share a location. Each waits until the newest backup there is due,
//! plus a random delay. The first node then makes the backup, and the others see it.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use quorate::config::BackupConfig;
use quorate::plugin::{BackupRequest, BackupSourceError};
use quorate::status::{BackupMetrics, ProblemKind};
use quorate::{Consistency, Node};
use tokio::sync::oneshot;
use tokio::time::{sleep, timeout};

use crate::create::{BackupOptions, Created};
use crate::error::BackupError;
use crate::info::BackupInfo;
use crate::lease;
use crate::owner::Owner;
use crate::repository::Repository;

/// The delay after a failure, unless half the interval is shorter.
const RETRY_AFTER: Duration = Duration::from_secs(60);

/// How long an attempt waits for the node to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// The shortest time that a backup waits for a prune or for the quorum.
const WITHIN_MIN: Duration = Duration::from_secs(5);

/// The longest random delay. It is also at most a tenth of the interval.
const JITTER_MAX: Duration = Duration::from_secs(10);

/// A backup dated further in the future has a wrong time, and must not delay the next one.
const CLOCK_SKEW_MAX: Duration = Duration::from_secs(5 * 60);

/// How long a stop waits for the store to delete a lease.
const RELEASE_TIMEOUT: Duration = Duration::from_secs(2);

/// The scheduled backups of a node. They run on a thread of their own, until this is dropped.
#[derive(Debug)]
pub struct Schedule {
    /// Dropping it stops the thread.
    running: oneshot::Sender<()>,
    ended: oneshot::Receiver<()>,
}

impl Schedule {
    /// Checks the location and the credentials of a schedule, without contacting the store.
    ///
    /// # Errors
    ///
    /// See [`Repository::open`].
    pub fn check(config: &BackupConfig) -> Result<(), BackupError> {
        if config.url.is_empty() { Ok(()) } else { Self::open(config).map(drop) }
    }

    /// Returns the repository, and how many backups to keep.
    fn open(config: &BackupConfig) -> Result<(Repository, NonZeroU32), BackupError> {
        let Some(keep) = NonZeroU32::new(config.keep).filter(|_| !config.interval.is_zero()) else {
            let problem = "backup.keep and backup.interval must be greater than zero".into();
            return Err(BackupError::Refused { problem });
        };
        Ok((Repository::open(&config.url)?, keep))
    }

    /// Starts the schedule, or returns `None` if `config.url` is empty.
    ///
    /// If the URL is a malformed path, such as one with an unexpanded `~`, no schedule starts
    /// either. The node then reports a problem in its status.
    ///
    /// The schedule logs its failures and tries again. [`Node::metrics`] reports its results.
    ///
    /// # Errors
    ///
    /// The settings are invalid, or the thread cannot be started.
    pub fn start<S: Send + Sync + 'static>(
        node: Arc<Node<S>>,
        config: &BackupConfig,
    ) -> Result<Option<Self>, BackupError> {
        if config.url.is_empty() {
            return Ok(None);
        }
        // Notify the node that this setting is handled, or it reports that no backup service runs.
        node.report_service("backup.url");
        if let Some(unusual) = config.unusual_path() {
            let problem = format!("this node makes no backups, because backup.url {unusual}");
            node.report_problem(ProblemKind::BackupFailing, Some(problem));
            return Ok(None);
        }
        let (repository, keep) = Self::open(config)?;
        let mut metrics = BackupMetrics::default();
        metrics.interval = config.interval;
        node.report_backups(Some(metrics));
        let mut worker = Worker {
            node,
            repository,
            keep,
            keep_for: config.keep_for,
            metrics,
            owner: None,
            is_prune_due: false,
            backups: Task::new("backup"),
            prunes: Task::new("prune"),
        };
        // Both channels signal by being dropped. Dropping `running` stops the thread, and the
        // thread drops `ending` when it has finished.
        let ((running, stopped), (ending, ended)) = (oneshot::channel(), oneshot::channel());
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
        let runtime = runtime.map_err(BackupError::Thread)?;
        let work = move || {
            runtime.block_on(async {
                tokio::select! {
                    _ = stopped => {}
                    () = worker.run() => {}
                }
                // Delete the lease of an interrupted backup, so that it delays no other node.
                let _ = timeout(RELEASE_TIMEOUT, worker.repository.release()).await;
            });
            // A stalled backup disk must not keep the node from closing.
            runtime.shutdown_timeout(RELEASE_TIMEOUT);
            drop((worker, ending));
        };
        let spawned = thread::Builder::new().name("quorate-backup".into()).spawn(work);
        spawned.map_err(BackupError::Thread)?;
        Ok(Some(Self { running, ended }))
    }

    /// Cancels a running backup, and waits until the thread has released the node.
    ///
    /// # Cancel safety
    ///
    /// The schedule also stops if the future is dropped.
    pub async fn stop(self) {
        drop(self.running);
        let _ = self.ended.await;
    }
}

struct Worker<S> {
    node: Arc<Node<S>>,
    repository: Repository,
    keep: NonZeroU32,
    keep_for: Duration,
    metrics: BackupMetrics,
    /// The cluster and timeline of the node, once known.
    owner: Option<Owner>,
    /// Stays set until a prune succeeds.
    is_prune_due: bool,
    backups: Task,
    prunes: Task,
}

impl<S> Worker<S> {
    async fn run(&mut self) {
        let interval = self.metrics.interval;
        let mut pause = Duration::ZERO;
        loop {
            let jitter = (interval / 10).min(JITTER_MAX).mul_f64(fastrand::f64());
            sleep(pause.saturating_add(jitter)).await;
            let has_backup = self.try_backup().await;
            if self.is_prune_due {
                self.try_prune().await;
            }
            pause = if has_backup { self.time_to_next() } else { self.retry_after() };
            if self.is_prune_due {
                pause = pause.min(self.retry_after());
            }
        }
    }

    fn retry_after(&self) -> Duration {
        (self.metrics.interval / 2).min(RETRY_AFTER)
    }

    fn time_to_next(&self) -> Duration {
        let (interval, now) = (self.metrics.interval, SystemTime::now());
        self.metrics.newest.map_or(Duration::ZERO, |newest| time_to_next(newest, interval, now))
    }

    /// Returns whether the location now has a recent backup of this cluster and timeline.
    async fn try_backup(&mut self) -> bool {
        let began = Instant::now();
        let result = self.back_up_if_due().await;
        let tolerance = match &result {
            // Another node is probably making the backup.
            Err(BackupError::Busy { lease, .. }) if lease::is_of_backup(lease) => {
                self.metrics.interval
            }
            _ => self.retry_after(),
        };
        self.metrics.failures += u64::from(self.backups.record(&result, began, tolerance));
        self.report();
        result.is_ok()
    }

    async fn try_prune(&mut self) {
        let (began, tolerance) = (Instant::now(), self.retry_after());
        let result = self.repository.prune_as(self.owner, self.keep, self.keep_for).await.map(drop);
        self.is_prune_due = result.is_err();
        self.metrics.failures += u64::from(self.prunes.record(&result, began, tolerance));
        self.report();
    }

    async fn back_up_if_due(&mut self) -> Result<(), BackupError> {
        let ids = self.repository.list().await?;
        let newest = self.repository.newest_intact(&ids).await?;
        let owner = match self.owner {
            Some(owner) if newest.iter().all(|it| Owner::of_backup(it) == owner) => owner,
            _ => self.identify().await?,
        };
        self.owner = Some(owner);
        let checked = newest.iter().try_for_each(|it| owner.check(&self.repository.store, it));
        self.observe(newest.as_ref().filter(|_| checked.is_ok()));
        checked?;
        if !self.time_to_next().is_zero() {
            return Ok(());
        }
        // Wait for a quorum before taking the lease. While this node holds the lease, the other
        // nodes skip their backups.
        self.node.ready(READY_TIMEOUT).await.map_err(BackupSourceError::new)?;
        let within = self.retry_after().max(WITHIN_MIN);
        let options = BackupOptions { unless_running: true, within, ..BackupOptions::default() };
        let began = Instant::now();
        let created = self.repository.backup(self.node.replicator().as_ref(), &options).await;
        // The chunks of failed backups can fill the location. Those of the first failure stay, so
        // that the next attempt continues from them.
        let fails_again =
            matches!(created, Err(BackupError::Store(_))) && self.backups.problem.is_some();
        self.is_prune_due |= created.is_ok() || fails_again;
        let Created { backup, written_bytes, .. } = created?;
        tracing::info!(
            "made backup {} of {} bytes; wrote {written_bytes}",
            backup.id,
            backup.bytes
        );
        self.metrics.duration = began.elapsed();
        self.metrics.written_bytes += written_bytes;
        self.observe(Some(&backup));
        Ok(())
    }

    /// Returns the owner that a backup of the node would have.
    async fn identify(&self) -> Result<Owner, BackupSourceError> {
        if self.node.status().timeline().is_none() {
            // A new member learns its timeline from the cluster.
            self.node.ready(READY_TIMEOUT).await.map_err(BackupSourceError::new)?;
        }
        let request = BackupRequest { consistency: Consistency::Local, previous: Vec::new() };
        let source = self.node.backend().admin().backup(request, READY_TIMEOUT).await?;
        Ok(Owner::of_source(&*source))
    }

    /// Records the newest backup.
    fn observe(&mut self, newest: Option<&BackupInfo>) {
        self.metrics.newest = newest.map(|backup| backup.time);
        self.metrics.newest_bytes = newest.map_or(0, |backup| backup.bytes);
        self.report();
    }

    fn report(&self) {
        self.node.report_problem(ProblemKind::BackupFailing, self.backups.problem.clone());
        self.node.report_problem(ProblemKind::PruneFailing, self.prunes.problem.clone());
        self.node.report_backups(Some(self.metrics));
    }
}

/// How the latest backups or the latest prunes have ended.
struct Task {
    name: &'static str,
    /// Why the last attempt failed, for the status of the node.
    problem: Option<String>,
    /// When another process's lease first blocked the current series of attempts.
    blocked_since: Option<Instant>,
}

impl Task {
    fn new(name: &'static str) -> Self {
        Self { name, problem: None, blocked_since: None }
    }

    /// Records an attempt, and returns whether it counts as a failure. Nodes that share a location
    /// routinely hit each other's leases, so that counts only once it has lasted for `tolerance`.
    fn record(
        &mut self,
        result: &Result<(), BackupError>,
        began: Instant,
        tolerance: Duration,
    ) -> bool {
        let is_blocked = matches!(result, Err(BackupError::Busy { .. }));
        self.blocked_since = is_blocked.then_some(self.blocked_since.unwrap_or(began));
        match result {
            Ok(()) => self.problem = None,
            Err(error) if self.blocked_since.is_some_and(|since| since.elapsed() < tolerance) => {
                tracing::info!("a scheduled {} waits: {error}", self.name);
            }
            Err(error) => {
                tracing::warn!("a scheduled {} failed: {error}", self.name);
                let reason = match error {
                    // This error can name a namespace, which the status must not show.
                    BackupError::Source(_) => "cannot read the node's data; see its log".into(),
                    _ => error.to_string(),
                };
                self.problem = Some(format!("the last {} failed: {reason}", self.name));
                return true;
            }
        }
        false
    }
}

fn time_to_next(newest: SystemTime, interval: Duration, now: SystemTime) -> Duration {
    match now.duration_since(newest) {
        Ok(age) => interval.saturating_sub(age),
        Err(ahead) if ahead.duration() <= CLOCK_SKEW_MAX => interval,
        Err(_) => Duration::ZERO,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backup_is_due_after_the_interval_or_if_the_newest_has_a_wrong_time() {
        let (now, minutes) = (SystemTime::now(), |count: u64| Duration::from_secs(60 * count));
        let times = [now - minutes(61), now - minutes(20), now + minutes(1), now + minutes(6)];
        let pauses = times.map(|newest| time_to_next(newest, minutes(60), now));
        assert_eq!(pauses, [0, 40, 60, 0].map(minutes));
    }
}
