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

/// The event loop's side of the writer, which queues the writes.
#[derive(Debug)]
pub(crate) struct ResultsWriter {
    /// Runs the queued jobs, unless the thread that ran the round does.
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
    /// Starts the writer. With `is_inline` it uses no thread, because a paused test clock would not
    /// wait for one.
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

    /// Queues the results that a group has produced in this round for writing. While any write is
    /// pending, this also takes the group's answers to proposals, and sends them after the write.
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
    /// Runs all queued jobs: updates the files, sends the answers, and lowers the count `held`.
    fn run(&mut self, held: &AtomicUsize) {
        let Self { files, jobs, due } = self;
        for (group, results, answers) in jobs.try_iter() {
            // Add this job's update to the failed ones, try them all, and keep those that fail.
            let had_failures = !due.is_empty();
            due.extend(results.map(|results| (group, results)));
            due.retain(|group, results| files[*group].keep(results.as_ref()).is_err());
            // `held` must stay above zero while a write is due. The first job that fails thus keeps
            // its count, and the job that clears the last failure subtracts that count with its
            // own.
            held.fetch_sub(usize::from(had_failures) + usize::from(due.is_empty()), SeqCst);
            // If the write has failed, drop the answers. The callers then see an unknown outcome.
            answers.into_iter().filter(|_| !due.contains_key(&group)).for_each(|it| drop(send(it)));
        }
    }
}
