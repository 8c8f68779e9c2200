//! Linearizable reads. All waiting reads share one read index request, which is retried on timeout.

use std::collections::VecDeque;

use quorate_driver_api::{Output, ReadAnswer, ReadId};
use quorate_storage::Index;

use crate::core::Core;

/// Maximum number of waiting reads. The host already combines its reads into one.
const WAITING_MAX: usize = 1024;

/// Maximum number of requests whose answer is still accepted. An answer may arrive after a retry.
const ROUNDS_MAX: usize = 32;

#[derive(Debug)]
pub(crate) struct Reads {
    /// Random per start, so that answers to requests from before a restart are ignored.
    incarnation: u64,
    /// Number of requests sent.
    asked: u64,
    /// Number of reads received.
    count: u64,
    /// Waiting reads in arrival order, each with its number.
    waiting: VecDeque<(u64, ReadId)>,
    /// Ticks that reads have waited without an answer.
    waited: usize,
    /// The latest unanswered requests. Each covers all reads that were waiting when it was sent.
    rounds: VecDeque<Round>,
    /// The term and the leader of those requests.
    sent_to: (u64, Option<u64>),
}

#[derive(Debug)]
struct Round {
    name: Vec<u8>,
    /// The number of the last read that this request covers.
    last: u64,
    ticks: usize,
}

impl Reads {
    pub(crate) const fn new(incarnation: u64) -> Self {
        Self {
            incarnation,
            asked: 0,
            count: 0,
            waiting: VecDeque::new(),
            waited: 0,
            rounds: VecDeque::new(),
            sent_to: (0, None),
        }
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.waiting.is_empty()
    }

    pub(crate) fn ask(&mut self, read: ReadId, out: &mut Output) {
        if self.waiting.len() < WAITING_MAX {
            self.count += 1;
            self.waiting.push_back((self.count, read));
        } else {
            out.reads.push((read, ReadAnswer::Retry));
        }
    }

    pub(crate) fn tick(&mut self) {
        self.waited += 1;
        self.rounds.iter_mut().for_each(|round| round.ticks += 1);
    }

    pub(crate) fn answered(&mut self, name: &[u8], index: Index, out: &mut Output) {
        // The leader may have appended a counter to the name.
        let is_named = |round: &Round| name.starts_with(&round.name);
        let Some(position) = self.rounds.iter().position(is_named) else { return };
        let last = self.rounds[position].last;
        // Earlier requests cover a subset of these reads.
        self.rounds.drain(..=position);
        let count = self.waiting.partition_point(|(number, _)| *number <= last);
        let answered = self.waiting.drain(..count);
        out.reads.extend(answered.map(|(_, read)| (read, ReadAnswer::At(index))));
        self.waited = 0;
    }

    /// Sends a request if reads are waiting and no recent request is in flight.
    pub(crate) fn settle(
        &mut self,
        core: Option<&mut Core>,
        timeouts: ReadTimeouts,
        out: &mut Output,
    ) {
        let Some(core) = core else { return self.defer_all(out) };
        let sent_to = (core.term(), core.leader());
        // The core silently drops requests when the leader changes.
        if std::mem::replace(&mut self.sent_to, sent_to) != sent_to {
            self.rounds.clear();
        }
        if self.is_idle() {
            self.rounds.clear();
            self.waited = 0;
            return;
        }
        #[cfg(quorate_planted)]
        if quorate_planted::Bug::ReadsAskedOnce.is_planted() && !self.rounds.is_empty() {
            return;
        }
        // The network may drop a request too, so retry after a timeout.
        if self.rounds.back().is_some_and(|round| round.ticks <= timeouts.round) {
            return;
        }
        if core.leader().is_none() || self.waited > timeouts.read {
            return self.defer_all(out);
        }
        #[cfg(quorate_planted)]
        if core.leads()
            && (quorate_planted::Bug::ReadOnLease.is_planted()
                || quorate_planted::Bug::NoReadBarrier.is_planted()
                    && !core.has_committed_in_term())
        {
            let at = ReadAnswer::At(core.committed());
            return out.reads.extend(self.waiting.drain(..).map(|(_, read)| (read, at)));
        }
        if core.leads() && !core.has_committed_in_term() {
            // A leader may not know the latest commits until an entry of its term is committed.
            return;
        }
        self.asked += 1;
        let name = [core.id(), self.incarnation, self.asked].map(u64::to_le_bytes).concat();
        core.read(name.clone());
        if self.rounds.len() == ROUNDS_MAX {
            self.rounds.pop_front();
        }
        self.rounds.push_back(Round { name, last: self.count, ticks: 0 });
    }

    fn defer_all(&mut self, out: &mut Output) {
        self.rounds.clear();
        out.reads.extend(self.waiting.drain(..).map(|(_, read)| (read, ReadAnswer::Retry)));
        self.waited = 0;
    }
}

/// Read timeouts, in ticks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadTimeouts {
    /// Time until an unanswered request is sent again.
    pub(crate) round: usize,
    /// Time without any answer until the host is told to retry the reads.
    pub(crate) read: usize,
}
