//! The threads on which state machines may block.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_host_core::{FinishedJob, MachineJob, Stamp, catch_panic};
use quorate_storage::LogReader;

use crate::threads::command::{Command, ForGroup};
use crate::threads::inbox::Inbox;
use crate::threads::stepped_jobs::SteppedJobs;
use crate::threads::workers::Worker;

/// A node with more groups shares the threads among them. A group always uses the same one.
const THREADS_MAX: usize = 64;

/// A job begins no further batch after this time, because the callers of its first batch wait.
const JOB_TIME: Duration = Duration::from_millis(10);

/// Runs the jobs of all groups. A thread starts with its first job.
#[derive(Debug)]
pub(crate) struct Appliers {
    threads: BTreeMap<usize, Worker<(usize, MachineJob)>>,
    /// Replaces the threads of a node in lockstep.
    stepped: Option<SteppedJobs>,
    inbox: Arc<Inbox<Command>>,
    log: LogReader,
    stamp: Stamp,
}

impl Appliers {
    pub(crate) fn new(inbox: Arc<Inbox<Command>>, log: LogReader, stamp: Stamp, seed: u64) -> Self {
        let stepped = inbox.is_lockstep().then(|| SteppedJobs::new(seed));
        Self { threads: BTreeMap::new(), stepped, inbox, log, stamp }
    }

    /// Queues a job. A group has at most one at a time.
    pub(crate) fn submit(
        &mut self,
        now: Duration,
        group: usize,
        job: MachineJob,
    ) -> io::Result<()> {
        if let Some(stepped) = &mut self.stepped {
            stepped.submit(now, group, job);
            return Ok(());
        }
        let thread = match self.threads.entry(group % THREADS_MAX) {
            Entry::Occupied(thread) => thread.into_mut(),
            Entry::Vacant(vacant) => {
                let (inbox, log, mut stamp) =
                    (Arc::clone(&self.inbox), self.log.clone(), self.stamp);
                let run = move |(group, job): (usize, MachineJob)| {
                    stamp.log_watermark = log.durable_lsn();
                    let began = Instant::now();
                    let finished = job.run(stamp, &mut || began.elapsed() < JOB_TIME);
                    let report = ForGroup::JobFinished(Box::new(finished));
                    inbox.report_to_thread(Command::Group(group, report));
                };
                vacant
                    .insert(Worker::start("quorate-apply", |jobs| jobs.into_iter().for_each(run))?)
            }
        };
        thread.submit((group, job));
        Ok(())
    }

    /// In lockstep, returns when the next [step](Self::step) is due.
    pub(crate) fn wake_at(&self) -> Option<Duration> {
        self.stepped.as_ref()?.wake_at()
    }

    /// In lockstep, runs the jobs that are due, and returns the next result with its group.
    pub(crate) fn step(
        &mut self,
        now: Duration,
        is_being_read: impl Fn(usize) -> bool,
    ) -> Option<(usize, Box<FinishedJob>)> {
        let stepped = self.stepped.as_mut()?;
        self.stamp.log_watermark = self.log.durable_lsn();
        stepped.step(now, self.stamp, is_being_read)
    }

    /// Waits for the queued jobs, or drops them in lockstep. Returns `false` after a panic.
    pub(crate) fn join(self) -> bool {
        let panics = self.threads.into_values().map(Worker::join).filter(|has_ended| !has_ended);
        panics.count() == 0 && catch_panic(|| drop(self.stepped)).is_ok()
    }
}
