//! Writes the results of a single node's commands, and only then answers their callers.
//!
//! Even a buffered write can wait for the disk, which a round must never do. The log's thread may,
//! so it writes after the rounds that it has run, which saves a switch to this module's thread.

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

/// A group, the argument of [`ResultsFile::keep`] if that is due, and the answers that follow it.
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
    /// The writes that have failed, by group. They go on holding answers back.
    due: BTreeMap<usize, Option<Results>>,
}

impl ResultsWriter {
    /// In paused time, the writer `is_inline`, because the clock would not wait for its thread.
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

    /// Takes the results of a turn, and its decisions if they must wait for a write.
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
            // Without its answer, a caller learns that the outcome is unknown.
            answers.into_iter().filter(|_| !due.contains_key(&group)).for_each(|it| drop(send(it)));
        }
    }
}
