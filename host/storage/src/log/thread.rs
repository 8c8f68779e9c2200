//! Runs a log on background threads.
//!
//! ```text
//!   submit --> queue (bounded) --> writer thread: drain, commit --> durable(group, seq)
//!                                                    |
//!                                    filler thread: prepares segments, frees what is unused
//! ```
//!
//! Whenever the writer is free, it takes all queued writes. Batches thus grow with the disk's
//! latency, and no write waits for a timer. Writes that request no flush do not wake the writer:
//! they go to the disk with the next write that does, or within a minute.

use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread::JoinHandle;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex, MutexGuard};
use quorate_replicator::GroupId;

use super::{Health, Log, LogError, LogFeed, LogQueue, LogReader, Shared, Spares};
use crate::{Record, Seq};

/// The fault cause after a panic. Completes the phrase "could not".
const PANICKED: &str = "continue: its thread panicked; this is a bug";

/// The initial retry delay on a full disk.
const FULL_RETRY: Duration = Duration::from_millis(100);

/// The maximum retry delay. Retries back off, because each one briefly uses up all free space.
const FULL_RETRY_MAX: Duration = Duration::from_secs(3);

/// A callback that runs on the writer thread once per commit, in order.
///
/// Receives the last durable sequence number of each group, or the error that stopped the log.
pub type OnDurable = Box<dyn Fn(Result<&[(GroupId, Seq)], &LogError>) + Send>;

/// A callback that runs on the writer thread once per commit, before [`OnDurable`].
///
/// Receives the time that the write and the flush took, and the bytes of the records.
pub type OnFlush = Box<dyn Fn(Duration, usize) + Send>;

/// A log with a thread that commits submitted writes as soon as it can.
///
/// Dropping it signals the threads to stop, without waiting. Submitted writes are still committed.
pub struct LogThread {
    shared: Arc<Queue>,
    reader: LogReader,
    spares: Spares,
    flush_latency: Option<Duration>,
    threads: Vec<JoinHandle<()>>,
}

impl fmt::Debug for LogThread {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("LogThread").field("reader", &self.reader).finish_non_exhaustive()
    }
}

#[derive(Debug)]
struct Queue {
    state: Mutex<QueueState>,
    /// Wakes the writer for new writes or shutdown.
    work: Condvar,
    /// Wakes the filler for a missing spare or shutdown.
    fill: Condvar,
    release_interval: Duration,
}

#[derive(Debug)]
struct QueueState {
    waiting: LogQueue,
    /// Whether the writer waits for `work`. Signalling costs a system call even if it does not.
    writer_sleeps: bool,
    closing: bool,
    wants_fill: bool,
    /// Whether the writer should also commit the writes that requested no flush.
    wants_flush: bool,
    health: Health,
    /// The writer's result, once it has exited.
    ended: Option<Result<(), LogError>>,
}

impl Queue {
    fn state(&self) -> MutexGuard<'_, QueueState> {
        self.state.lock()
    }
}

impl LogThread {
    /// Starts the threads. `on_durable` is called on the writer thread and should be quick.
    ///
    /// # Errors
    ///
    /// If a thread cannot be spawned.
    pub fn start(log: Log, on_durable: OnDurable) -> std::io::Result<Self> {
        Self::start_timed(log, on_durable, Box::new(|_, _| {}))
    }

    /// Like [`start`](Self::start), and reports each commit to `on_flush`.
    ///
    /// # Errors
    ///
    /// If a thread cannot be spawned.
    pub fn start_timed(
        log: Log,
        on_durable: OnDurable,
        on_flush: OnFlush,
    ) -> std::io::Result<Self> {
        let shared = Arc::new(Queue {
            state: Mutex::new(QueueState {
                waiting: LogQueue::new(&log),
                writer_sleeps: false,
                closing: false,
                wants_fill: true,
                wants_flush: false,
                health: log.health(),
                ended: None,
            }),
            work: Condvar::new(),
            fill: Condvar::new(),
            release_interval: log.config.release_interval,
        });
        let (reader, flush_latency) = (log.reader(), log.flush_latency());
        let (spares, log_state) = (log.spares.clone(), Arc::clone(&log.shared));
        let (queue, to_fill) = (Arc::clone(&shared), spares.clone());
        let filler = std::thread::Builder::new()
            .name("quorate-log-fill".to_owned())
            .spawn(move || fill(&queue, &to_fill, &log_state))?;
        let queue = Arc::clone(&shared);
        let writer = std::thread::Builder::new()
            .name("quorate-log".to_owned())
            .spawn(move || Writer::new(log, queue, on_durable, on_flush).run());
        let writer = match writer {
            Ok(writer) => writer,
            Err(error) => {
                shared.state().closing = true;
                shared.fill.notify_all();
                return Err(error);
            }
        };
        Ok(Self { shared, reader, spares, flush_latency, threads: vec![writer, filler] })
    }

    /// Returns a reader of the durable entries.
    pub fn reader(&self) -> LogReader {
        self.reader.clone()
    }

    /// As [`Log::flush_latency`].
    pub fn flush_latency(&self) -> Option<Duration> {
        self.flush_latency
    }

    /// Returns the health of the log.
    pub fn health(&self) -> Health {
        self.shared.state().health.clone()
    }

    /// Whether the log is [full](Health::Full) for lack of file descriptors, and not of space.
    ///
    /// The answer stays after the log has recovered, so it also explains an earlier refusal.
    pub fn lacks_descriptors(&self) -> bool {
        self.spares.lacks_descriptors()
    }

    /// Queues writes of a group, in order, and returns immediately.
    ///
    /// Writes of different groups may become durable in any order.
    ///
    /// # Errors
    ///
    /// [`LogError::Overloaded`], [`LogError::Full`] and [`LogError::TooLarge`] as for
    /// [`LogQueue::submit`]; [`LogError::Closed`] after [`close`](Self::close);
    /// [`LogError::Faulted`] after a fault. On error, no write is queued.
    ///
    /// [`LogError::Gap`] is not returned: it indicates an engine bug and stops the log.
    pub fn submit(&self, group: GroupId, writes: Vec<(Seq, bool, Record)>) -> Result<(), LogError> {
        let queue = &*self.shared;
        let mut state = queue.state();
        if let Some(Err(error)) = &state.ended {
            return Err(error.clone());
        }
        if state.closing {
            return Err(LogError::Closed);
        }
        let wants_flush = writes.iter().any(|&(_, flush, _)| flush);
        let taken = state.waiting.submit(group, writes);
        // Wake the writer after a refusal, too, so that it flushes the backlog.
        let is_due = wants_flush
            || taken.is_err()
            || state.waiting.is_pressing()
            || state.health != Health::Ok;
        if is_due && std::mem::take(&mut state.writer_sleeps) {
            drop(state);
            queue.work.notify_one();
        }
        taken
    }

    /// Makes the writer commit all submitted writes, and then do its
    /// [background work](Log::maintain). Returns immediately.
    pub fn maintain(&self) {
        self.shared.state().wants_flush = true;
        self.shared.work.notify_one();
        // A higher limit ends the pause of the filler. A full disk does not, because each attempt
        // briefly takes all free space.
        if !self.spares.usage().is_disk_full {
            self.shared.fill.notify_one();
        }
    }

    /// Commits all submitted writes, marks the end of the log, and joins the threads.
    ///
    /// # Errors
    ///
    /// [`LogError::Faulted`] if the log has stopped; [`LogError::Full`] if the writes do not fit.
    pub fn close(mut self) -> Result<(), LogError> {
        self.end();
        for thread in self.threads.drain(..) {
            if thread.join().is_err() {
                return Err(LogError::Faulted { cause: Arc::from(PANICKED) });
            }
        }
        let state = self.shared.state();
        state.ended.clone().unwrap_or(Err(LogError::Closed))
    }

    fn end(&self) {
        self.shared.state().closing = true;
        self.shared.work.notify_all();
        self.shared.fill.notify_all();
    }
}

impl Drop for LogThread {
    fn drop(&mut self) {
        self.end();
    }
}

struct Writer {
    log: Log,
    queue: Arc<Queue>,
    on_durable: OnDurable,
    on_flush: OnFlush,
    feed: LogFeed,
    /// Whether segment maintenance has more work.
    more: bool,
}

impl Writer {
    fn new(log: Log, queue: Arc<Queue>, on_durable: OnDurable, on_flush: OnFlush) -> Self {
        Self { log, queue, on_durable, on_flush, feed: LogFeed::default(), more: true }
    }

    fn run(mut self) {
        // Report a panic as a fault, so that submitters do not wait forever.
        let result = catch_unwind(AssertUnwindSafe(|| self.serve()))
            .unwrap_or_else(|_| Err(self.log.shared.fault(PANICKED)));
        let mut state = self.queue.state();
        if result.is_err() {
            state.health = self.log.health();
            state.waiting.clear();
        }
        state.closing = true;
        state.ended = Some(result.clone());
        drop(state);
        self.queue.fill.notify_all();
        if let Err(error) = &result {
            (self.on_durable)(Err(error));
        }
    }

    fn serve(&mut self) -> Result<(), LogError> {
        loop {
            let closing = self.take();
            let fed = self.feed.feed(&mut self.log)?;
            // Commit the admitted writes even if others are blocked: they may free space.
            let full = !self.commit(closing)? || !fed;
            self.more = self.log.maintain_segments()?;
            self.note(closing);
            match (closing, full) {
                // A waiting trim has just freed space.
                (true, true) if self.more => {}
                (true, true) => return Err(LogError::Full),
                (true, false) => return self.finish(),
                (false, true) => self.wait_for_room(),
                (false, false) => {}
            }
        }
    }

    /// Waits for work and takes all queued writes. Returns whether the log is closing.
    fn take(&mut self) -> bool {
        let mut state = self.queue.state();
        while state.waiting.is_idle()
            && !state.closing
            && !state.wants_flush
            && self.feed.is_empty()
            && !self.more
            && !self.log.wants_commit()
            && !matches!(state.health, Health::Faulted { .. })
        {
            state.writer_sleeps = true;
            self.queue.work.wait(&mut state);
        }
        state.writer_sleeps = false;
        self.feed.take(&mut state.waiting);
        if std::mem::take(&mut state.wants_flush) {
            self.log.wants_flush |= !self.feed.is_empty() || self.log.has_pending();
        }
        state.closing
    }

    /// Commits the writes that are due, or all with `all`. Returns `false` if they do not fit.
    fn commit(&mut self, all: bool) -> Result<bool, LogError> {
        while self.log.wants_commit() || all && self.log.has_pending() {
            let (began, pending) = (Instant::now(), self.log.pending_bytes());
            let durable = match self.log.commit() {
                Ok(durable) => durable,
                Err(LogError::Full) => return Ok(false),
                Err(error) => return Err(error),
            };
            (self.on_flush)(began.elapsed(), pending - self.log.pending_bytes());
            // The commit has freed queue capacity, which the callback may use at once.
            self.note(all);
            (self.on_durable)(Ok(&durable));
            self.log.shared.raise_watermark();
        }
        Ok(true)
    }

    /// Publishes the log's status to the submitters and the filler.
    fn note(&mut self, closing: bool) {
        let mut state = self.queue.state();
        self.feed.note(&self.log, &mut state.waiting);
        state.health = self.log.health();
        if !closing && self.log.spares.wants_more() && !state.wants_fill {
            state.wants_fill = true;
            self.queue.fill.notify_one();
        }
    }

    fn wait_for_room(&self) {
        let mut state = self.queue.state();
        state.writer_sleeps = true;
        self.queue.work.wait_for(&mut state, FULL_RETRY);
    }

    fn finish(&mut self) -> Result<(), LogError> {
        let durable = self.log.close()?;
        assert!(durable.is_empty(), "all writes were committed before closing");
        Ok(())
    }
}

/// Prepares spare segments, and frees what is unused, until the log closes.
fn fill(queue: &Queue, spares: &Spares, log: &Shared) {
    let mut state = queue.state();
    let (mut retry, mut released_at) = (FULL_RETRY, Instant::now());
    while !state.closing {
        let pause = queue.release_interval.saturating_sub(released_at.elapsed());
        if !state.wants_fill && !pause.is_zero() {
            queue.fill.wait_for(&mut state, pause);
            continue;
        }
        if pause.is_zero() {
            // An idle log ends with a trim, which frees segments only once it is durable.
            state.wants_flush = true;
            queue.work.notify_one();
        }
        drop(state);
        let mut released = Ok(());
        if pause.is_zero() {
            log.state().cache.release_if_unread();
            (released, released_at) = (spares.remove_unused(), Instant::now());
        }
        let more = released.and_then(|()| spares.prepare());
        state = queue.state();
        match more {
            // Commits have priority for the disk and the CPU.
            Ok(true) => {
                drop(state);
                std::thread::yield_now();
                state = queue.state();
            }
            Ok(false) if spares.is_short() => {
                if spares.ready().1 {
                    // Wake the writer: it may hold a trim that frees space, and reports the
                    // recovery.
                    state.health = Health::Full;
                    queue.work.notify_one();
                }
                queue.fill.wait_for(&mut state, retry);
                retry = (2 * retry).min(FULL_RETRY_MAX);
            }
            Ok(false) => {
                if state.health == Health::Full {
                    state.health = Health::Ok;
                }
                // Clear this in any case: the writer may have seen a full disk just before it
                // published `Health::Ok`.
                state.waiting.clear_full();
                state.wants_fill = false;
                retry = FULL_RETRY;
            }
            Err(error) => {
                // The writer hits the same fault when it wakes.
                state.health = Health::Faulted { cause: Arc::from(error.to_string()) };
                queue.work.notify_all();
                return;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::{Body, Disk as _, Entry, LOG_DIR, LogConfig, LogMode, Opening, SimDisk, Tag};

    fn opening() -> Opening {
        let floors = Default::default();
        Opening { store: [7; 16], durable_lsn: 0, floors, mode: LogMode::Create }
    }

    /// A log on a disk that is full.
    fn full() -> (SimDisk, Log) {
        let disk = SimDisk::new(1);
        let opened = Log::open(Arc::new(disk.clone()), LogConfig::small(), &opening());
        let (mut log, _) = opened.unwrap();
        disk.set_capacity(Some(disk.used()));
        assert!(!log.maintain().unwrap() && log.health() == Health::Full);
        (disk, log)
    }

    fn queue(log: &Log, wants_fill: bool) -> Queue {
        let waiting = LogQueue::new(log);
        let state = QueueState {
            waiting,
            writer_sleeps: false,
            closing: false,
            wants_fill,
            wants_flush: false,
            health: Health::Ok,
            ended: None,
        };
        Queue {
            state: Mutex::new(state),
            work: Condvar::new(),
            fill: Condvar::new(),
            release_interval: Duration::from_secs(60),
        }
    }

    #[test]
    fn idle_log_gives_back_its_segments_and_its_cache() {
        let (disk, group) = (SimDisk::new(1), GroupId::new(0));
        let config = LogConfig { release_interval: Duration::from_millis(5), ..LogConfig::small() };
        let (log, _) = Log::open(Arc::new(disk.clone()), config, &opening()).unwrap();
        let (sender, durable) = std::sync::mpsc::channel();
        let thread = LogThread::start(log, Box::new(move |_| sender.send(()).unwrap())).unwrap();
        let (reader, body) = (thread.reader(), Body::Frames(vec![7; 4000].into()));
        for index in 1..=100 {
            let entry = Entry { index, tag: Tag([0; 32]), head: Bytes::new(), body: body.clone() };
            thread.submit(group, vec![(index, true, Record::Put(entry))]).unwrap();
            durable.recv().unwrap();
            reader.read(group, index..index + 1, 1).unwrap();
        }
        thread.submit(group, vec![(101, false, Record::Trim { below: 101 })]).unwrap();
        let began = Instant::now();
        // One segment is active, and two spares are always kept.
        while (disk.list(LOG_DIR).unwrap().len(), reader.cache_bytes()) != (3, 0) {
            assert!(began.elapsed() < Duration::from_secs(60), "{:?}", disk.list(LOG_DIR));
            std::thread::yield_now();
        }
        thread.close().unwrap();
    }

    #[test]
    fn filler_clears_a_stale_disk_full_state() {
        let (disk, mut log) = full();
        let queue = queue(&log, true);
        // The writer samples the space while the disk is full, and the health after it recovers.
        LogFeed::default().note(&log, &mut queue.state().waiting);
        disk.set_capacity(None);
        while log.maintain().unwrap() {}
        let submit = |bytes| {
            let state = Record::State(Bytes::from(vec![0; bytes]));
            let writes = (1..=4).map(|seq| (seq, true, state.clone())).collect();
            queue.state().waiting.submit(GroupId::new(1), writes)
        };
        assert!(matches!(submit(10_000), Err(LogError::Full)));
        std::thread::scope(|threads| {
            threads.spawn(|| fill(&queue, &log.spares, &log.shared));
            while queue.state().wants_fill {
                std::thread::yield_now();
            }
            queue.state().closing = true;
            queue.fill.notify_all();
        });
        submit(10_000).unwrap();
    }

    #[test]
    fn writer_wakes_the_filler_on_a_full_disk() {
        let (_disk, log) = full();
        let queue = Arc::new(queue(&log, false));
        Writer::new(log, Arc::clone(&queue), Box::new(|_| {}), Box::new(|_, _| {})).note(false);
        assert!(queue.state().wants_fill);
    }
}
