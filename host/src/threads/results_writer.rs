//! Writes the results of a single node's commands, and only then answers their callers.
//!
//! Even a buffered write can wait for the disk, which a round must never do.

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering::SeqCst;

use quorate_engine::{Answer, Results};

use crate::disk::edits::ResultsFile;
use crate::rounds::group_slot::{GroupSlot, send};
use crate::threads::waiters::Waiters;
use crate::threads::watchdog::Watchdog;
use crate::threads::workers::Worker;

/// A group, the argument of [`ResultsFile::keep`] if that is due, and the answers that follow it.
type Job = (usize, Option<Option<Results>>, Vec<Answer<Waiters>>);

#[derive(Debug)]
pub(crate) struct ResultsWriter {
    pub(crate) worker: Worker<Job>,
    watchdog: Arc<Watchdog>,
}

impl ResultsWriter {
    /// In paused time, the writer `is_inline`, because the clock would not wait for its thread.
    pub(crate) fn start(
        mut files: Vec<ResultsFile>,
        watchdog: Arc<Watchdog>,
        is_inline: bool,
    ) -> io::Result<Self> {
        let (held, mut due) = (Arc::clone(&watchdog.held), BTreeMap::new());
        let work = move |(group, results, answers): Job| {
            // A failed write goes on holding answers back, and the next job repeats it.
            let has_failed = !due.is_empty();
            due.extend(results.map(|results| (group, results)));
            due.retain(|group, results| files[*group].keep(results.as_ref()).is_err());
            held.fetch_sub(usize::from(has_failed) + usize::from(due.is_empty()), SeqCst);
            // Without its answer, a caller learns that the outcome is unknown.
            answers.into_iter().filter(|_| !due.contains_key(&group)).for_each(|it| drop(send(it)));
        };
        let worker = match is_inline {
            true => Worker::Inline(Box::new(work)),
            false => Worker::start("quorate-results", |jobs| jobs.into_iter().for_each(work))?,
        };
        Ok(Self { worker, watchdog })
    }

    /// Takes the results of a turn, and its decisions if they must wait for a write.
    pub(crate) fn take(&mut self, group: usize, slot: &mut GroupSlot) {
        let results = slot.core.take_results();
        if results.is_none() && self.watchdog.held.load(SeqCst) == 0 {
            return;
        }
        let is_decision = |answer: &mut Answer<_>| {
            matches!(
                answer,
                Answer::Propose(_, Ok(_)) | Answer::ProposeMany(..) | Answer::Decision(..)
            )
        };
        let answers = Vec::from_iter(slot.effects.answers.extract_if(.., is_decision));
        if results.is_some() || !answers.is_empty() {
            self.watchdog.held.fetch_add(1, SeqCst);
            self.worker.submit((group, results, answers));
        }
    }
}
