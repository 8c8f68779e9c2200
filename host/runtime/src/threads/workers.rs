//! Worker threads for slow file I/O. Each runs one job at a time.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::fmt::{self, Debug};
use std::sync::atomic::Ordering;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::sync::{Arc, OnceLock, Weak};
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use quorate_host_core::{
    CheckpointJob, Fetch, FetchFor, Fetched, RecoveredCheckpoint, catch_panic, store_export,
    store_position,
};
use quorate_replicator::GroupId;
use quorate_replicator::support::Backoff;
use quorate_replicator::support::own_disk::Export;
use quorate_storage::{
    CheckpointError, CheckpointStore, CheckpointWrite, Index, LogError, LogReader,
};

use crate::peers::snapshots::Snapshots;
use crate::threads::carried::Carried;
use crate::threads::command::{Command, ForGroup};
use crate::threads::inbox::Inbox;
use crate::threads::shared::Shared;
use crate::threads::work_error::WorkError;

/// The initial delay before retrying a checkpoint on a full disk. It doubles after each attempt,
/// because each one writes until the disk is full.
pub(super) const DISK_FULL_RETRY: Duration = Duration::from_secs(1);
const DISK_FULL_BACKOFF: Backoff = Backoff::new(DISK_FULL_RETRY, Duration::from_secs(60));

/// The minimum gain in free space that triggers an early retry.
const EARLY_RETRY_BYTES: u64 = 1 << 20;

/// The stack size of a worker, which must suffice to encode the most deeply nested replicated
/// value. Only the used part takes memory.
const STACK_BYTES: usize = 32 << 20;

/// How long a closing node continues a checkpoint. A finished one only shortens the next replay.
const CLOSE_GRACE: Duration = Duration::from_secs(1);

/// When the checkpoint thread of a closing node abandons its work. Clones share the time.
#[derive(Clone, Debug, Default)]
pub(crate) struct CloseDeadline(Arc<OnceLock<Instant>>);

impl CloseDeadline {
    pub(crate) fn start(&self) {
        self.0.get_or_init(|| Instant::now() + CLOSE_GRACE);
    }

    fn has_started(&self) -> bool {
        self.0.get().is_some()
    }

    fn has_passed(&self) -> bool {
        self.0.get().is_some_and(|at| *at <= Instant::now())
    }
}

/// Runs jobs of one kind until it is dropped or joined.
pub(crate) enum Worker<J> {
    Thread(mpsc::Sender<J>, JoinHandle<()>),
    /// Runs each job when it is submitted, for a node in lockstep.
    Inline(Box<dyn FnMut(J) + Send>),
}

impl<J> Debug for Worker<J> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Worker").finish_non_exhaustive()
    }
}

impl<J: Send + 'static> Worker<J> {
    /// Starts a thread that runs `work`, which must return when the job channel closes.
    pub(crate) fn start(
        name: &str,
        work: impl FnOnce(mpsc::Receiver<J>) + Send + 'static,
    ) -> std::io::Result<Self> {
        let (jobs, waiting) = mpsc::channel();
        let thread = std::thread::Builder::new()
            .name(name.into())
            .stack_size(STACK_BYTES)
            .spawn(move || work(waiting))?;
        Ok(Self::Thread(jobs, thread))
    }

    /// Queues a job. The queue stays short: one checkpoint per group, one fetch per subscription.
    pub(crate) fn submit(&mut self, job: J) {
        match self {
            // The send fails only if the worker has panicked. `join` reports that, and callers that
            // depend on this job time out.
            Self::Thread(jobs, _) => drop(jobs.send(job)),
            Self::Inline(work) => work(job),
        }
    }

    /// Waits for the thread to finish its queued jobs. Returns `false` if it panicked.
    pub(crate) fn join(self) -> bool {
        let Self::Thread(jobs, thread) = self else { return true };
        drop(jobs);
        thread.join().is_ok()
    }
}

/// A job for the checkpoint thread, with the index of its group.
pub(crate) enum CheckpointWork {
    /// Store a checkpoint, with the content of a database if it is an export.
    Store(usize, CheckpointJob),
    /// Provide the newest checkpoint for a core that rewinds.
    Rewind(usize),
    /// Read the whole newest checkpoint, expected at this index, and report its seal.
    Seal(usize, Index),
    /// Replace the newest checkpoint with a staged snapshot.
    Install(usize, Index),
    /// Revoke the pins on older checkpoints.
    RevokePins(usize),
    /// Carry the changes of a checkpoint that waits for space over to the next one.
    Supersede(usize),
    /// Count the pages of all checkpoints.
    CountPages,
    /// Try the waiting checkpoints again. A thread does that by itself.
    Retry,
}

/// Starts the thread that stores checkpoints and installs snapshots.
pub(crate) fn checkpoints(
    stores: Vec<Arc<CheckpointStore>>,
    has_databases: bool,
    snapshots: Option<Arc<Snapshots>>,
    reader: LogReader,
    shared: Arc<Shared>,
    deadline: CloseDeadline,
) -> std::io::Result<Worker<CheckpointWork>> {
    let waiting = BTreeMap::new();
    let mut checkpoints = Checkpoints {
        stores,
        has_databases,
        snapshots,
        reader,
        shared,
        deadline,
        waiting,
        carried: BTreeMap::new(),
    };
    if checkpoints.shared.inbox.is_lockstep() {
        return Ok(Worker::Inline(Box::new(move |job| checkpoints.take(job))));
    }
    Worker::start("quorate-checkpoint", |jobs| checkpoints.work(&jobs))
}

/// The state of the checkpoint thread.
struct Checkpoints {
    stores: Vec<Arc<CheckpointStore>>,
    has_databases: bool,
    snapshots: Option<Arc<Snapshots>>,
    reader: LogReader,
    shared: Arc<Shared>,
    deadline: CloseDeadline,
    /// Checkpoints that wait for disk space or have hit corruption, by group. These groups keep
    /// running but cannot trim their logs. Later jobs are not blocked, because they may free space.
    waiting: BTreeMap<usize, CheckpointWrite>,
    /// The changes of rejected and superseded checkpoints, by group.
    carried: BTreeMap<usize, Carried>,
}

/// The backoff state for a full disk.
struct DiskFullBackoff {
    since: Instant,
    pause: Duration,
    backoff: Backoff,
    free: Option<u64>,
}

impl DiskFullBackoff {
    /// Records a failed attempt and the current free space.
    fn again(before: Option<Self>, free: Option<u64>) -> Self {
        let mut backoff = before.map_or(DISK_FULL_BACKOFF, |full| full.backoff);
        Self { since: Instant::now(), pause: backoff.pause(), backoff, free }
    }

    fn should_retry(&self, free: Option<u64>) -> bool {
        let has_more = self
            .free
            .zip(free)
            .is_some_and(|(then, now)| now.saturating_sub(then) > EARLY_RETRY_BYTES.max(then / 8));
        has_more || self.since.elapsed() >= self.pause
    }
}

impl Checkpoints {
    fn work(mut self, jobs: &mpsc::Receiver<CheckpointWork>) {
        // A crash may have interrupted this, and a quiet group makes no further checkpoint.
        (0..self.stores.len()).for_each(|group| self.shrink(group));
        let mut full: Option<DiskFullBackoff> = None;
        let mut check_at = Instant::now();
        loop {
            let job = if self.waiting.is_empty() {
                (full, check_at) = (None, Instant::now() + DISK_FULL_RETRY);
                jobs.recv().map_err(|_| RecvTimeoutError::Disconnected)
            } else {
                jobs.recv_timeout(check_at.saturating_duration_since(Instant::now()))
            };
            match job {
                Ok(job) => self.take(job),
                Err(RecvTimeoutError::Timeout) => {
                    if full.as_ref().is_none_or(|full| full.should_retry(self.free_bytes())) {
                        self.take(CheckpointWork::Retry);
                        full = Some(DiskFullBackoff::again(full, self.free_bytes()));
                    }
                    check_at = Instant::now() + DISK_FULL_RETRY;
                }
                Err(RecvTimeoutError::Disconnected) => return,
            }
        }
    }

    /// Returns the free space on the disk, which all groups share.
    fn free_bytes(&self) -> Option<u64> {
        self.stores.first()?.free_bytes()
    }

    /// Runs one job of the checkpoint thread, and reports its outcome to the event loop.
    ///
    /// A checkpoint writes only the changes since the previous one. `waiting` holds the checkpoints
    /// that wait for disk space. `carried` holds the changes of checkpoints that were not stored,
    /// which the next checkpoint must include. A *seal* is a hash of a whole checkpoint.
    fn take(&mut self, job: CheckpointWork) {
        match job {
            // The log still has all that this checkpoint would hold, and no engine awaits a seal.
            CheckpointWork::Store(..) | CheckpointWork::Seal(..) if self.deadline.has_passed() => {}
            CheckpointWork::Store(group, mut job) => {
                let (export, review) = (job.export.take(), job.review.take());
                let (index, deadline) = (job.index, self.deadline.clone());
                // `store` discards the pairs if this cuts them short.
                job.machine = Box::new(job.machine.take_while(move |_| !deadline.has_passed()));
                // Every batch in the checkpoint was durable in the log before it was applied.
                let watermark = self.reader.durable_lsn();
                // This runs the state machine's iterator. A panic stops the group, as in `apply`.
                match contained(|| Ok::<_, Infallible>(job.into_write(watermark))) {
                    Ok(mut write) => match (review.as_ref().and_then(|it| it.get()), export) {
                        (Some(Err(problem)), _) => {
                            self.carried.entry(group).or_default().add(write);
                            self.report(group, ForGroup::CheckpointRejected(problem.to_string()));
                        }
                        (_, Some(export)) => self.export(group, write, export),
                        (_, None) => {
                            self.carried
                                .remove(&group)
                                .into_iter()
                                .for_each(|it| it.precede(&mut write));
                            self.store(group, write);
                        }
                    },
                    Err(panic) => self.report(group, ForGroup::Checkpointed(index, Err(panic))),
                }
            }
            CheckpointWork::Seal(group, index) => {
                let sealed = contained(|| {
                    let pin = self.stores[group].pin()?.filter(|pin| pin.meta().index == index);
                    pin.map(|pin| pin.seal()).transpose()
                });
                // A corrupt checkpoint gets no seal and no error. The peers get their snapshots
                // from other nodes.
                let sealed = if self.stores[group].damage().is_some() { Ok(None) } else { sealed };
                self.report(group, ForGroup::Sealed(index, sealed));
            }
            CheckpointWork::RevokePins(group) => self.stores[group].revoke_older_pins(),
            CheckpointWork::Supersede(group) => {
                if let Some(write) = self.waiting.remove(&group) {
                    self.carried.entry(group).or_default().add(write);
                    self.report(group, ForGroup::CheckpointSuperseded);
                }
            }
            CheckpointWork::CountPages => {
                (0..self.stores.len()).for_each(|it| self.count_pages(it))
            }
            CheckpointWork::Retry => {
                for (group, write) in std::mem::take(&mut self.waiting) {
                    self.store(group, write);
                }
            }
            // The group goes back to its newest stored checkpoint, so later changes are obsolete.
            CheckpointWork::Rewind(group) => {
                self.carried.remove(&group);
                let pin = contained(|| self.stores[group].pin());
                let checkpoint = pin.map(|pin| pin.map(RecoveredCheckpoint::new).map(Box::new));
                let number = GroupId::new(u32::try_from(group).expect("a group index fits in u32"));
                self.report(group, ForGroup::Rewind(checkpoint, number, self.reader.clone()));
            }
            CheckpointWork::Install(group, index) => {
                self.carried.remove(&group);
                // The snapshot supersedes a checkpoint that still waits for space.
                self.waiting.remove(&group);
                let of = GroupId::new(u32::try_from(group).expect("a group index fits in u32"));
                let installed = match &self.snapshots {
                    Some(snapshots) => contained(|| snapshots.install(of, index).map(Box::new)),
                    None => Err(Box::new(WorkError::NoTransport)),
                };
                self.count_pages(group);
                self.report(group, ForGroup::Installed(installed));
            }
        }
    }

    /// Stores an export. If that fails, the group goes on with a checkpoint of its position.
    fn export(&mut self, group: usize, write: CheckpointWrite, export: Export) {
        let is_abandoned = || self.deadline.has_passed();
        match contained(|| store_export(&self.stores[group], &write, export, &is_abandoned)) {
            Ok(()) => self.report(group, ForGroup::Checkpointed(write.meta.index, Ok(()))),
            Err(cause) => {
                self.report(group, ForGroup::ExportFailed(cause));
                self.store(group, write);
            }
        }
    }

    fn store(&mut self, group: usize, write: CheckpointWrite) {
        let (store, is_abandoned) = (&self.stores[group], || self.deadline.has_passed());
        let attempt = || match self.has_databases {
            true => store_position(store, &write).map(|()| true),
            false => store.write_unless(&write, &is_abandoned),
        };
        let was_full = store.space().is_disk_full;
        let stored = contained(|| match attempt() {
            Err(error @ CheckpointError::NoRoom { .. }) => {
                if !was_full {
                    tracing::warn!("the checkpoint of g{group} waits, and its log grows: {error}");
                }
                Ok(false)
            }
            // Memory may have the only copy of the state, so the group must not stop. The scrub
            // reports the corruption.
            Err(_) if store.damage().is_some() => Ok(false),
            done => done,
        });
        let index = write.meta.index;
        match stored {
            Ok(false) => drop(self.waiting.insert(group, write)),
            Ok(true) => {
                self.count_pages(group);
                self.report(group, ForGroup::Checkpointed(index, Ok(())));
                self.shrink(group);
            }
            Err(cause) => self.report(group, ForGroup::Checkpointed(index, Err(cause))),
        }
    }

    fn count_pages(&self, group: usize) {
        if self.shared.counts_pages.load(Ordering::Relaxed) && !self.deadline.has_started() {
            // The store records a failure. The scrub or the next checkpoint reports it.
            let _ = self.stores[group].count_pages();
        }
    }

    fn shrink(&self, group: usize) {
        let failure = contained(|| self.stores[group].shrink(&|| self.deadline.has_passed())).err();
        self.count_pages(group);
        let group = GroupId::new(u32::try_from(group).expect("a group index fits in u32"));
        let failure =
            failure.map(|it| format!("the checkpoint of {group} keeps unused space: {it}"));
        let failure = failure.inspect(|it| tracing::warn!("{it}"));
        let failures = &mut self.shared.status_cache().metrics.shrink_failures;
        match failure {
            Some(failure) => failures.insert(group, failure),
            None => failures.remove(&group),
        };
    }

    fn report(&self, group: usize, done: ForGroup) {
        self.shared.inbox.report_to_thread(Command::Group(group, done));
    }
}

/// A log read, with the index of its group.
pub(crate) type FetchJob = (usize, Fetch);

/// Starts the thread that reads the log, for subscribers and for engines with lagging peers. It
/// also reads the frames that the checkpoints in `stores` keep for subscribers.
///
/// An *engine* is the consensus protocol of one group. Each result goes to the event loop through
/// `inbox`. A node in lockstep, the mode for repeatable tests, reads at once without a thread.
pub(crate) fn fetches(
    reader: LogReader,
    stores: Vec<Weak<CheckpointStore>>,
    inbox: Arc<Inbox<Command>>,
) -> std::io::Result<Worker<FetchJob>> {
    let is_lockstep = inbox.is_lockstep();
    let work = move |(group_index, fetch): FetchJob| {
        // These frames are trimmed from the log, so read them from the checkpoint. The subscriber
        // may have part of the first batch already. `slot` is the position, within that batch, of
        // the last frame that it has received.
        if let FetchFor::Kept(_, slot) = fetch.reader {
            // Only a closing node has dropped its stores.
            let Some(store) = stores[group_index].upgrade() else { return };
            let read = contained(|| Ok::<_, Infallible>(fetch.read_kept(&store, slot)));
            let fetched = ForGroup::Fetched(fetch.reader, read);
            return inbox.report_to_thread(Command::Group(group_index, fetched));
        }
        let group = GroupId::new(u32::try_from(group_index).expect("a group index fits in u32"));
        let first = fetch.range.start;
        // `None` stands for a corrupt entry, which the event loop gets as a separate report.
        let read = || match reader.read(group, fetch.range.clone(), fetch.bytes_max) {
            Ok(entries) => Ok(Some(Fetched::Entries(entries))),
            Err(LogError::Trimmed { first }) => Ok(Some(Fetched::Trimmed(first))),
            Err(error) if error.is_damage() => Ok(None),
            Err(error) => Err(error),
        };
        let Some(fetched) = contained(read).transpose() else {
            return inbox.report_to_thread(Command::FetchDamaged(group_index, fetch));
        };
        // The range is not trimmed, so its first entry must exist.
        let fetched = fetched.and_then(|fetched| match fetched {
            Fetched::Entries(entries) if entries.is_empty() => {
                Err(Box::new(WorkError::EntryMissing(first)))
            }
            fetched => Ok(fetched),
        });
        inbox.report_to_thread(Command::Group(
            group_index,
            ForGroup::Fetched(fetch.reader, fetched),
        ));
    };
    if is_lockstep {
        return Ok(Worker::Inline(Box::new(work)));
    }
    Worker::start("quorate-reader", |jobs| jobs.into_iter().for_each(work))
}

/// Runs `work` and converts a panic to an error, so that the worker always reports.
fn contained<T, E: Into<WorkError>>(
    work: impl FnOnce() -> Result<T, E>,
) -> Result<T, Box<WorkError>> {
    match catch_panic(work) {
        Ok(done) => done.map_err(|error| Box::new(error.into())),
        Err(panic) => Err(Box::new(panic.into())),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use quorate_replicator::Pair;
    use quorate_storage::{CheckpointMode, Log, LogConfig, LogMode, Opening, SimDisk};

    use super::*;
    use crate::threads::placement::Placement;

    #[test]
    fn retries_back_off_until_disk_space_is_freed() {
        let free = Some(100 << 20);
        let mut full = DiskFullBackoff::again(None, free);
        for pause in [1, 2, 4, 8, 16, 32, 60, 60] {
            assert_eq!(full.pause, Duration::from_secs(pause));
            full = DiskFullBackoff::again(Some(full), free);
        }
        for (mib, should_retry) in [(0, false), (100, false), (112, false), (113, true)] {
            assert_eq!(full.should_retry(Some(mib << 20)), should_retry, "{mib} MiB are free");
        }
        assert!(!full.should_retry(None));
        full.since -= full.pause;
        assert!(full.should_retry(None));
    }

    fn open_store(disk: &SimDisk) -> Arc<CheckpointStore> {
        let (disk, mode) = (Arc::new(disk.clone()), CheckpointMode::Create);
        Arc::new(CheckpointStore::open(disk, GroupId::new(0), mode, 1 << 20).unwrap())
    }

    fn file_bytes(disk: &SimDisk) -> u64 {
        CheckpointStore::file_bytes(disk, GroupId::new(0)).unwrap()
    }

    /// Returns a checkpoint that keeps the first `kept` of 400 large pairs, and removes the others.
    fn job(index: Index, kept: u32) -> CheckpointJob {
        let pair = move |number: u32| Pair {
            key: Bytes::copy_from_slice(&number.to_be_bytes()),
            value: (number < kept).then(|| Bytes::from(vec![7; 8 << 10])),
        };
        CheckpointJob {
            index,
            mark: Bytes::new(),
            state: [0; 32],
            words: Vec::new(),
            own: Vec::new(),
            machine: Box::new((0..400).map(pair)),
            host: Box::new(std::iter::empty()),
            export: None,
            review: None,
        }
    }

    fn new_shared() -> Arc<Shared> {
        Arc::new(Shared::new(Arc::new(Inbox::new(1, Placement::new(false))), Vec::new(), 1))
    }

    /// Runs the checkpoint thread from its start until it has stored `job`.
    fn run(store: Arc<CheckpointStore>, shared: &Arc<Shared>, job: Option<CheckpointJob>) {
        let floors = BTreeMap::new();
        let opening = Opening { store: [1; 16], durable_lsn: 0, floors, mode: LogMode::Create };
        let (log, _) = Log::open(Arc::new(SimDisk::new(1)), LogConfig::small(), &opening).unwrap();
        let (shared, deadline) = (Arc::clone(shared), CloseDeadline::default());
        let mut worker =
            checkpoints(vec![store], false, None, log.reader(), shared, deadline).unwrap();
        job.into_iter().for_each(|job| worker.submit(CheckpointWork::Store(0, job)));
        assert!(worker.join());
    }

    #[test]
    fn checkpoint_file_shrinks_with_its_state() {
        let disk = SimDisk::new(1);
        run(open_store(&disk), &new_shared(), Some(job(1, 400)));
        let before = file_bytes(&disk);
        run(open_store(&disk), &new_shared(), Some(job(2, 10)));
        assert!(file_bytes(&disk) < before / 4, "{before} bytes became {}", file_bytes(&disk));
    }

    /// The writes bypass the thread, as if the process was killed before it could shrink the file.
    #[test]
    fn shrink_is_attempted_at_the_start_and_its_failure_shows_until_one_succeeds() {
        let (disk, shared) = (SimDisk::new(1), new_shared());
        let store = open_store(&disk);
        for (index, kept) in [(1, 400), (2, 10)] {
            store.write(job(index, kept).into_write(0)).unwrap();
        }
        let before = file_bytes(&disk);
        let failures = || shared.status_cache().metrics.shrink_failures.clone();

        disk.set_capacity(Some(disk.used()));
        run(Arc::clone(&store), &shared, None);
        assert!(failures()[&GroupId::new(0)].contains("g0 keeps unused space"), "{:?}", failures());
        assert_eq!(file_bytes(&disk), before);

        disk.set_capacity(None);
        run(store, &shared, None);
        assert_eq!(failures(), BTreeMap::new());
        assert!(file_bytes(&disk) < before / 4, "{before} bytes became {}", file_bytes(&disk));
    }
}
