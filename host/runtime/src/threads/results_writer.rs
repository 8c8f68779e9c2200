//! Writes the results of a single node's commands, and only then answers their callers.
//!
//! Even a buffered write can wait for the disk, which a round must never do. If the log thread has
//! run the round, it writes afterwards, which saves a thread switch. Otherwise this module's thread
//! writes.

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

/// A group's index, the argument for [`ResultsFile::keep`] if a write is needed, and the answers to
/// send afterwards.
type Job = (usize, Option<Option<Results>>, Vec<Answer<Waiters>>);

#[derive(Debug)]
pub(crate) struct ResultsWriter {
    pub(crate) worker: Worker<Work>,
    jobs: mpsc::Sender<Job>,
    files: Arc<Mutex<Files>>,
    held: Arc<AtomicUsize>,
}

#[derive(Debug)]
struct Files {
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

    /// Queues the results of a group's turn for writing. While any write is pending, this also
    /// takes the turn's answers to proposals, and sends them after the write.
    pub(crate) fn take(&mut self, group: usize, slot: &mut GroupSlot) {
        let results = slot.core.take_results();
        if results.is_none() && (slot.effects.answers.is_empty() || self.held.load(SeqCst) == 0) {
            return;
        }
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
            worker => after_rounds::defer(run).into_iter().for_each(|run| worker.submit(run)),
        }
    }
}

impl Files {
    fn run(&mut self, held: &AtomicUsize) {
        let Self { files, jobs, due } = self;
        for (group, results, answers) in jobs.try_iter() {
            let has_failed = !due.is_empty();
            due.extend(results.map(|results| (group, results)));
            due.retain(|group, results| files[*group].keep(results.as_ref()).is_err());
            held.fetch_sub(usize::from(has_failed) + usize::from(due.is_empty()), SeqCst);
            // If the write has failed, drop the answers. The callers then see an unknown outcome.
            answers.into_iter().filter(|_| !due.contains_key(&group)).for_each(|it| drop(send(it)));
        }
    }
}
