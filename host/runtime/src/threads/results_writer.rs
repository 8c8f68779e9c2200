//! Writes the results of a single node's commands, and only then answers their callers. A node
//! without peers records them so that a new build cannot replay an acknowledged command
//! differently.
//!
//! Even a buffered write can wait for the disk, which a *round*, one pass of the event loop, must
//! never do. If the log thread has run the round, it writes afterwards, which saves a thread
//! switch. Otherwise this module's thread writes.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, mpsc};

use parking_lot::Mutex;
use quorate_host_core::{Answer, Results};

use crate::disk::edits::ResultsFile;
use crate::rounds::group_slot::{GroupSlot, send};
use crate::threads::after_rounds::{self, Work};
use crate::threads::waiters::Waiters;
use crate::threads::workers::Worker;

/// A group's index, the update of its results file, and the answers to send afterwards.
///
/// The update is `Some(Some(_))` to write the file, `Some(None)` to delete it because the node now
/// has peers, and `None` if the answers only wait for earlier writes.
type Job = (usize, Option<Option<Results>>, Vec<Answer<Waiters>>);

/// Lets the event loop of a node without peers record the results of commands without blocking.
/// Each *job* writes a group's results to a file, and then sends the answers to those commands.
#[derive(Debug)]
pub(crate) struct ResultsWriter {
    /// The thread that runs the jobs. If the event loop is running on a thread that may block, that
    /// thread runs them afterwards instead.
    pub(crate) worker: Worker<Work>,
    /// The queue of writes. It keeps them in order, whichever thread runs them.
    jobs: mpsc::Sender<Job>,
    files: Arc<Mutex<Files>>,
    /// The number of unfinished jobs, plus one while a failed write awaits its retry. While it is
    /// above zero, later answers queue up too, and the watchdog times their calls out.
    held: Arc<AtomicUsize>,
}

/// The writing side: the results files and the queue of their updates.
#[derive(Debug)]
struct Files {
    /// The results file of each group.
    files: Vec<ResultsFile>,
    jobs: mpsc::Receiver<Job>,
    /// The failed writes, by group. Each job retries them, and a group's answers are dropped until
    /// its write succeeds.
    due: BTreeMap<usize, Option<Results>>,
}

impl ResultsWriter {
    /// Starts the writer of the results `files`, one for each group.
    ///
    /// With `is_inline`, the caller's thread does the writes. Tests with a paused clock need that:
    /// the clock would jump ahead while another thread is still writing.
    ///
    /// `held` counts the pending writes for the watchdog.
    pub(crate) fn start(
        files: Vec<ResultsFile>,
        held: Arc<AtomicUsize>,
        is_inline: bool,
    ) -> io::Result<Self> {
        let worker = match is_inline {
            true => Worker::Inline(Box::new(|run: Work| run())),
            false => Worker::start("quorate-results", |runs| {
                runs.into_iter().for_each(|run: Work| run())
            })?,
        };
        let (sender, jobs) = mpsc::channel();
        let files = Arc::new(Mutex::new(Files { files, jobs, due: BTreeMap::new() }));
        Ok(Self { worker, jobs: sender, files, held })
    }

    /// Queues a write of the group's *results*: the values that its commands have changed. A new
    /// build of the program takes them over, so that an acknowledged command keeps its effect.
    ///
    /// A command must thus not be acknowledged before its results are written. So this also takes
    /// the group's answers to proposals out of `slot`, to be sent after the write.
    pub(crate) fn take(&mut self, group: usize, slot: &mut GroupSlot) {
        let results = slot.core.take_results();
        // Without new results, answers must wait only if an earlier write is pending, because that
        // write may hold their results.
        if results.is_none() && (slot.effects.answers.is_empty() || self.held.load(SeqCst) == 0) {
            return;
        }
        // Only answers that can reveal the outcome of a command must wait.
        let is_decision = |answer: &mut Answer<_>| {
            matches!(
                answer,
                Answer::Propose(_, Ok(_)) | Answer::ProposeMany(..) | Answer::Decision(..)
            )
        };
        let answers = Vec::from_iter(slot.effects.answers.extract_if(.., is_decision));
        self.held.fetch_add(1, SeqCst);
        self.jobs.send((group, results, answers)).expect("this writer has the receiver");
        let (files, held) = (Arc::clone(&self.files), Arc::clone(&self.held));
        let run = Box::new(move || files.lock().run(&held));
        match &mut self.worker {
            Worker::Inline(_) => run(),
            // `defer` hands the work back if this thread may not block. The worker then runs it.
            worker => after_rounds::defer(run).into_iter().for_each(|run| worker.submit(run)),
        }
    }
}

impl Files {
    /// Runs all queued jobs. Each writes the results of a group's commands to its file, and then
    /// sends the answers that have waited for that write. `held` counts the unfinished jobs, and
    /// `due` has the writes that have failed.
    fn run(&mut self, held: &AtomicUsize) {
        let Self { files, jobs, due } = self;
        for (group, results, answers) in jobs.try_iter() {
            // Add this job's update to the failed ones, try them all, and keep those that fail.
            let had_failures = !due.is_empty();
            due.extend(results.map(|results| (group, results)));
            due.retain(|group, results| files[*group].keep(results.as_ref()).is_err());
            // Later answers wait only while `held` is above zero, so it must stay there until all
            // failed writes have succeeded. Subtract 1 for this job as usual, but 0 if it has the
            // first failure, and 2 if it has cleared the last one.
            held.fetch_sub(usize::from(had_failures) + usize::from(due.is_empty()), SeqCst);
            // If the write has failed, drop the answers. The callers then see an unknown outcome.
            answers.into_iter().filter(|_| !due.contains_key(&group)).for_each(|it| drop(send(it)));
        }
    }
}
