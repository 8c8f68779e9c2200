//! Linearizable reads. All waiting reads share one read index request, which is retried on timeout.

use std::collections::VecDeque;

use quorate_driver_api::{Index, Output, ReadAnswer, ReadId};
use quorate_replicator::planted;

use crate::core::Core;
use crate::membership::RaftId;

/// Maximum number of waiting reads. The host already combines its reads into one.
const WAITING_MAX: usize = 1024;

/// Maximum number of requests whose answer is still accepted. An answer may arrive after a retry.
const REQUESTS_MAX: usize = 32;

#[derive(Debug)]
pub(crate) struct Reads {
    /// Random per start, so that answers to requests from before a restart are ignored.
    nonce: u64,
    requests_sent: u64,
    reads_received: u64,
    /// Waiting reads in arrival order, each with its serial number.
    waiting: VecDeque<(u64, ReadId)>,
    /// Ticks that reads have waited without an answer.
    waited_ticks: usize,
    /// The latest unanswered requests. Each covers all reads that were waiting when it was sent.
    in_flight: VecDeque<Request>,
    /// The term and the leader of those requests.
    sent_to: (u64, Option<RaftId>),
}

/// A read index request.
#[derive(Debug)]
struct Request {
    id: Vec<u8>,
    /// The serial number of the last read that this request covers.
    last_read: u64,
    age_ticks: usize,
}

impl Reads {
    pub(crate) const fn new(nonce: u64) -> Self {
        Self {
            nonce,
            requests_sent: 0,
            reads_received: 0,
            waiting: VecDeque::new(),
            waited_ticks: 0,
            in_flight: VecDeque::new(),
            sent_to: (0, None),
        }
    }

    pub(crate) fn is_idle(&self) -> bool {
        self.waiting.is_empty()
    }

    /// Queues a read for the next request.
    pub(crate) fn request(&mut self, read: ReadId, out: &mut Output) {
        if self.waiting.len() < WAITING_MAX {
            self.reads_received += 1;
            self.waiting.push_back((self.reads_received, read));
        } else {
            out.reads.push((read, ReadAnswer::Retry));
        }
    }

    pub(crate) fn tick(&mut self) {
        self.waited_ticks += 1;
        self.in_flight.iter_mut().for_each(|request| request.age_ticks += 1);
    }

    /// Answers the reads that a request covers with the index that the leader has confirmed.
    pub(crate) fn confirm(&mut self, request_id: &[u8], index: Index, out: &mut Output) {
        // The leader may have appended a counter to the id.
        let matches = |request: &Request| request_id.starts_with(&request.id);
        let Some(position) = self.in_flight.iter().position(matches) else { return };
        let last_read = self.in_flight[position].last_read;
        // Earlier requests cover a subset of these reads.
        self.in_flight.drain(..=position);
        self.answer(last_read, ReadAnswer::At(index), out);
        self.waited_ticks = 0;
    }

    /// Sends a request if reads are waiting and no recent request is in flight.
    pub(crate) fn settle(&mut self, core: &mut Core, out: &mut Output) {
        if self.is_idle() {
            self.in_flight.clear();
            self.waited_ticks = 0;
            return;
        }
        let sent_to = (core.term(), core.leader());
        // The core silently drops requests when the leader changes.
        if std::mem::replace(&mut self.sent_to, sent_to) != sent_to {
            self.in_flight.clear();
        }
        // The network may drop a request too, so retry after two heartbeat intervals.
        let is_recent = |request: &Request| request.age_ticks <= 2 * core.timing().heartbeat_ticks;
        let awaits_answer = self.in_flight.back().is_some_and(is_recent);
        planted!(ReadsAskedOnce, awaits_answer = !self.in_flight.is_empty());
        if awaits_answer {
            return;
        }
        if core.leader().is_none() || self.waited_ticks > 2 * core.timing().election_ticks {
            return self.fail_all(out);
        }
        if core.is_leader() {
            planted!(ReadOnLease, return self.answer(!0, ReadAnswer::At(core.committed()), out));
            // A leader may not know the latest commits until an entry of its term is committed.
            if !core.has_committed_in_term() {
                planted!(NoReadBarrier, self.answer(!0, ReadAnswer::At(core.committed()), out));
                return;
            }
        }
        self.requests_sent += 1;
        let id = [core.id(), self.nonce, self.requests_sent].map(u64::to_le_bytes).concat();
        core.request_read_index(id.clone());
        if self.in_flight.len() == REQUESTS_MAX {
            self.in_flight.pop_front();
        }
        self.in_flight.push_back(Request { id, last_read: self.reads_received, age_ticks: 0 });
    }

    /// Answers all waiting reads with [`ReadAnswer::Retry`].
    pub(crate) fn fail_all(&mut self, out: &mut Output) {
        self.in_flight.clear();
        self.answer(self.reads_received, ReadAnswer::Retry, out);
        self.waited_ticks = 0;
    }

    /// Answers the waiting reads whose serial number is at most `last_read`.
    fn answer(&mut self, last_read: u64, answer: ReadAnswer, out: &mut Output) {
        let count = self.waiting.partition_point(|(serial, _)| *serial <= last_read);
        out.reads.extend(self.waiting.drain(..count).map(|(_, read)| (read, answer)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::fixture::Cluster;

    #[test]
    fn answer_covers_only_reads_that_preceded_its_request() {
        let (mut cluster, mut reads, mut out) =
            (Cluster::elected(3), Reads::new(7), Output::default());
        reads.request(ReadId(1), &mut out);
        reads.settle(cluster.core(2), &mut out);
        reads.request(ReadId(2), &mut out);
        let id = reads.in_flight[0].id.clone();
        reads.confirm(&id, 5, &mut out);
        assert_eq!(out.reads, [(ReadId(1), ReadAnswer::At(5))]);
        assert!(!reads.is_idle());
    }

    #[test]
    fn unanswered_request_is_repeated_until_the_read_times_out() {
        let (mut cluster, mut reads, mut out) =
            (Cluster::elected(3), Reads::new(7), Output::default());
        reads.request(ReadId(1), &mut out);
        for _ in 0..50 {
            reads.settle(cluster.core(2), &mut out);
            reads.tick();
        }
        assert_eq!(reads.requests_sent, 5, "one per nine ticks, for two election timeouts");
        assert_eq!(out.reads, [(ReadId(1), ReadAnswer::Retry)]);
    }
}
