//! Runs a node without threads, so that a test in paused time repeats.
//!
//! A node is in *lockstep* if its clock follows a single-threaded runtime and its transport has a
//! seed. All its work then happens on the runtime's thread, in an order that only the seed decides:
//! rounds, jobs, flushes, checkpoints, log reads, snapshots, and the shutdown.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use quorate_replicator::{Durability, Env, GroupId};
use quorate_storage::{Disk, Health, Log, LogError, LogFeed, LogQueue, Record, Seq};
use tokio::runtime::{Handle, RuntimeFlavor};
use tokio::time::{Instant, sleep};

use crate::HostConfig;
use crate::threads::workers::{CheckpointWork, DISK_FULL_RETRY, Worker};

/// How long a flush takes, unless the disk says otherwise. A crash in this time loses the writes.
const FLUSH_TIME: Duration = Duration::from_millis(1);

/// How long writes that do not fit wait for their next attempt.
const FULL_RETRY: Duration = Duration::from_millis(100);

/// How often to check whether the simulated duration of a checkpoint has passed.
const CHECKPOINT_POLL: Duration = Duration::from_millis(100);

/// Returns the seed of the node, if it can run in lockstep.
///
/// A real disk rules that out. It may block, and it outlives the transport, whose next instance
/// could repeat a seed that the stored data has already seen.
pub(crate) fn seed(config: &HostConfig, env: &Env, runtime: &Handle) -> Option<u64> {
    let can_step = env.clock.follows_runtime()
        && runtime.runtime_flavor() == RuntimeFlavor::CurrentThread
        && (env.durability == Durability::Memory || config.is_disk_simulated);
    env.transport.as_ref()?.seed().filter(|_| can_step)
}

/// A durable log that the rounds write themselves.
#[derive(Debug)]
pub(crate) struct SteppedLog {
    pub(crate) log: Log,
    disk: Option<Arc<dyn Disk>>,
    /// When the running flush has begun, and how long it takes by default.
    flush: Option<(Duration, Duration)>,
    /// On a full disk, writes take the way that they take in a thread, where trims go first.
    queue: LogQueue,
    feed: LogFeed,
    /// Whether some writes wait for space.
    is_blocked: bool,
}

impl SteppedLog {
    pub(crate) fn new(log: Log, disk: Option<Arc<dyn Disk>>) -> Self {
        let (queue, feed) = (LogQueue::new(&log), LogFeed::default());
        Self { log, disk, flush: None, queue, feed, is_blocked: false }
    }

    pub(crate) fn submit(
        &mut self,
        group: GroupId,
        writes: Vec<(Seq, bool, Record)>,
    ) -> Result<(), LogError> {
        if self.is_syncing() {
            return self.queue.submit(group, writes);
        }
        if !self.is_blocked && self.log.health() != Health::Full {
            return self.log.submit(group, writes);
        }
        self.feed.note(&self.log, &mut self.queue);
        self.queue.submit(group, writes)?;
        self.feed()
    }

    fn feed(&mut self) -> Result<(), LogError> {
        self.feed.take(&mut self.queue);
        self.is_blocked = !self.feed.feed(&mut self.log)?;
        Ok(())
    }

    fn disk_flush_time(&self) -> Option<Duration> {
        self.disk.as_ref()?.simulated_flush_time()
    }

    /// Returns whether later writes wait for the next flush, as they do in a thread.
    fn is_syncing(&self) -> bool {
        self.flush.is_some() && self.disk_flush_time().is_some()
    }

    fn flush_ends_at(&self) -> Option<Duration> {
        self.flush.map(|(began, time)| began + time.max(self.disk_flush_time().unwrap_or(time)))
    }

    /// Starts a flush if the log needs one, and returns when it ends.
    pub(crate) fn schedule(&mut self, now: Duration) -> Option<Duration> {
        if self.flush.is_none() && (self.log.wants_commit() || self.is_blocked) {
            self.flush = Some((now, if self.is_blocked { FULL_RETRY } else { FLUSH_TIME }));
        }
        self.flush_ends_at()
    }

    /// Makes a flush due, and with it the maintenance of the log.
    pub(crate) fn maintain(&mut self, now: Duration) {
        self.flush.get_or_insert((now, FLUSH_TIME));
    }

    /// Ends the flush if it is due, and returns the writes that have become durable.
    pub(crate) fn flush(&mut self, now: Duration) -> Result<Vec<(GroupId, Seq)>, LogError> {
        let mut durable = Vec::new();
        if self.flush_ends_at().is_some_and(|at| at <= now) {
            self.flush = None;
            let is_slow = self.disk_flush_time().is_some();
            if !is_slow || self.is_blocked {
                self.feed()?;
            }
            while self.log.has_pending() {
                match self.log.commit() {
                    Ok(flushed) => durable.extend(flushed),
                    Err(LogError::Full) => {
                        self.is_blocked = true;
                        break;
                    }
                    Err(error) => return Err(error),
                }
            }
            while self.log.maintain()? {}
            if is_slow {
                self.feed()?;
                self.feed.note(&self.log, &mut self.queue);
            }
        }
        Ok(durable)
    }
}

/// The checkpoint worker of a node in lockstep, and the jobs that wait for a slow disk.
struct SlowCheckpoints {
    /// Does the actual work, at once and on the calling thread.
    worker: Worker<CheckpointWork>,
    /// The jobs whose simulated time has not passed yet, or that wait behind such a job.
    jobs: VecDeque<CheckpointWork>,
    disk: Arc<dyn Disk>,
}

/// Makes the checkpoints of `worker` take the time that `disk` simulates for them.
///
/// Returns a worker that queues each job, and passes it to `worker` once that time has passed.
pub(crate) fn delay_checkpoints(
    worker: Worker<CheckpointWork>,
    disk: Arc<dyn Disk>,
    runtime: Handle,
) -> Worker<CheckpointWork> {
    let shared = Arc::new(Mutex::new(SlowCheckpoints { worker, jobs: VecDeque::new(), disk }));
    let mut retry_at = None;
    Worker::Inline(Box::new(move |job| {
        // Limit the rate of retries as the real checkpoint thread does, because each attempt may
        // write until the disk is full.
        if matches!(job, CheckpointWork::Retry) {
            let (_context, now) = (runtime.enter(), Instant::now());
            if retry_at.is_some_and(|at| now < at) {
                return;
            }
            retry_at = Some(now + DISK_FULL_RETRY);
        }
        let mut slow = lock(&shared);
        // With an empty queue, a job that takes no time runs at once. Any other job needs a new
        // task to work through the queue, because that task ends whenever the queue is empty.
        if slow.jobs.is_empty() {
            if slow.time_of(&job).is_zero() {
                return slow.worker.submit(job);
            }
            runtime.spawn(SlowCheckpoints::work(Arc::downgrade(&shared)));
        }
        slow.jobs.push_back(job);
    }))
}

impl SlowCheckpoints {
    /// Returns the simulated duration of `job`. Only jobs that write a checkpoint take time.
    fn time_of(&self, job: &CheckpointWork) -> Duration {
        let writes = matches!(job, CheckpointWork::Store(..) | CheckpointWork::Install(..));
        self.disk.simulated_checkpoint_time().filter(|_| writes).unwrap_or_default()
    }

    /// Simulates slow checkpoints: passes each queued job to the worker only after the time that
    /// the simulated disk sets for it. Ends when the queue is empty or the node has closed.
    async fn work(shared: Weak<Mutex<Self>>) {
        // When the job at the front of the queue began to wait.
        let mut began = Instant::now();
        loop {
            // Poll instead of sleeping for the whole delay, because a test may change the delay.
            sleep(CHECKPOINT_POLL).await;
            let Some(shared) = shared.upgrade() else { return };
            let mut slow = lock(&shared);
            while slow.jobs.front().is_some_and(|job| slow.time_of(job) <= began.elapsed()) {
                let job = slow.jobs.pop_front().expect("it was just seen");
                slow.worker.submit(job);
                began = Instant::now();
            }
            if slow.jobs.is_empty() {
                return;
            }
        }
    }
}

fn lock(shared: &Mutex<SlowCheckpoints>) -> MutexGuard<'_, SlowCheckpoints> {
    shared.lock()
}
