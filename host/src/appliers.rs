//! The threads on which state machines may block.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use quorate_engine::{MachineJob, Stamp};
use quorate_storage::LogReader;

use crate::command::{Command, ForGroup};
use crate::inbox::Inbox;
use crate::workers::Worker;

/// A node with more groups shares the threads among them. A group always uses the same one.
const THREADS_MAX: usize = 64;

/// A job begins no further batch after this time, because the callers of its first batch wait.
const JOB_TIME: Duration = Duration::from_millis(10);

/// Runs the jobs of all groups. A thread starts with its first job.
#[derive(Debug)]
pub(crate) struct Appliers {
    threads: BTreeMap<usize, Worker<(usize, MachineJob)>>,
    inbox: Arc<Inbox<Command>>,
    log: LogReader,
    stamp: Stamp,
}

impl Appliers {
    pub(crate) const fn new(inbox: Arc<Inbox<Command>>, log: LogReader, stamp: Stamp) -> Self {
        Self { threads: BTreeMap::new(), inbox, log, stamp }
    }

    /// Queues a job. A group has at most one at a time.
    pub(crate) fn submit(&mut self, group: usize, job: MachineJob) -> io::Result<()> {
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

    /// Waits for the queued jobs. Returns `false` if a thread panicked.
    pub(crate) fn join(self) -> bool {
        self.threads.into_values().map(Worker::join).filter(|has_ended| !has_ended).count() == 0
    }
}
