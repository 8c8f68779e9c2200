//! Read barriers, which delay a read until the local state is fresh enough.
//!
//! All waiting reads share one read index request to the engine. Reads that arrive meanwhile share
//! the next, because an answer is valid only for reads that began before the request. The core
//! issues another request if one stays unanswered, but still accepts a late answer.
//!
//! The *engine* is the consensus protocol, and the *core* is the code that drives it. `Now` is a
//! reading of the node's monotonic clock.

mod waiting;

use std::collections::VecDeque;
use std::time::Duration;

use quorate_driver_api::{Now, ReadAnswer, ReadId};
use quorate_replicator::ReadError;
use quorate_replicator::planted;
use quorate_storage::Index;

use crate::calls::completion::Completion;
use crate::state::GroupState;
use crate::time::deadline::sooner;
use waiting::ReadGroup;

pub(crate) use waiting::{ReadKind, Waiting};

/// Delay before a new request after the engine has answered `Retry`.
const RETRY_AFTER: Duration = Duration::from_millis(20);

/// How long to wait for an answer before issuing another request. Some engines drop requests.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(200);

/// The reported suspension time must grow by more than this to count as a new suspension of the
/// computer. Smaller changes are noise between two clocks.
const SUSPENSION_MIN: Duration = Duration::from_millis(100);

/// Maximum number of outstanding requests. Answers to older ones are ignored.
const IN_FLIGHT_MAX: usize = 32;

/// The reads of one group that wait until its local state is fresh enough.
///
/// The group sends the consensus engine a *request* for a read index, and serves the reads once it
/// has applied that index. One request covers all reads that arrived before it was sent.
#[derive(Debug, Default)]
pub(crate) struct Reads {
    /// Reads not yet covered by a request.
    waiting: Vec<Waiting>,
    /// Outstanding requests, oldest first, each with the reads that it was the first to cover.
    in_flight: VecDeque<InFlightRead>,
    /// Reads to serve once their index is applied.
    confirmed: Vec<(Index, ReadGroup)>,
    /// The earliest time of the next request.
    retry_at: Option<Now>,
    /// The id of the latest read index request.
    last_id: u64,
    /// The state has all writes that were decided before this time. It is the send time of the
    /// newest request whose read index has been applied.
    fresh_at: Option<Now>,
    /// The total time for which the computer has been suspended.
    suspended: Duration,
    /// When the latest suspension was noticed. Earlier requests do not prove freshness.
    resumed_at: Option<Now>,
    /// The number of reads that have no answer yet.
    count: usize,
    /// A lower bound on all deadlines, recomputed only when reached.
    earliest: Option<Now>,
}

#[derive(Debug)]
struct InFlightRead {
    id: ReadId,
    at: Now,
    waiting: Vec<Waiting>,
}

impl Reads {
    /// Creates an empty table. `seed` keeps its ids distinct from those used before a restart,
    /// whose answers may still arrive.
    pub(crate) fn new(seed: u64) -> Self {
        // Fibonacci hashing moves consecutive seeds far apart. The shift leaves headroom to count.
        Self { last_id: seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) >> 2, ..Self::default() }
    }

    /// Returns the number of pending reads.
    pub(crate) const fn count(&self) -> usize {
        self.count
    }

    pub(crate) fn add(&mut self, waiting: Waiting) {
        self.count += 1;
        self.earliest = sooner(self.earliest, Some(waiting.deadline));
        self.waiting.push(waiting);
    }

    /// Returns whether the local state is known to contain every write acknowledged at least
    /// `bound` before `now`.
    pub(crate) fn is_fresh(&self, now: Now, bound: Duration) -> bool {
        // Ignore a request from before the computer was last suspended, because its age is unknown.
        let fresh_at = self.fresh_at.filter(|at| Some(*at) >= self.resumed_at);
        fresh_at.is_some_and(|at| now.saturating_sub(at) <= bound)
    }

    /// Records the `total` time for which the computer has been suspended.
    ///
    /// The clock behind `now` stops during a suspension, so earlier read index requests look newer
    /// than they are. If `total` has grown, `is_fresh` ignores those requests.
    pub(crate) fn set_suspended(&mut self, now: Now, total: Duration) {
        if total > self.suspended + SUSPENSION_MIN {
            (self.suspended, self.resumed_at) = (total, Some(now));
        }
    }

    /// Starts a read index request if one is due, and returns its id.
    #[inline]
    pub(crate) fn next_request(&mut self, now: Now) -> Option<ReadId> {
        self.are_due(now).then(|| self.request(now))
    }

    fn request(&mut self, now: Now) -> ReadId {
        if self.in_flight.len() >= IN_FLIGHT_MAX
            && let Some(oldest) = self.in_flight.pop_front()
        {
            // The next request covers these reads too.
            self.in_flight[0].waiting.extend(oldest.waiting);
        }
        self.retry_at = None;
        // Each request gets a fresh id, because an old answer must never serve a newer read.
        self.last_id += 1;
        let id = ReadId(self.last_id);
        self.in_flight.push_back(InFlightRead {
            id,
            at: now,
            waiting: std::mem::take(&mut self.waiting),
        });
        id
    }

    /// Returns whether a request is due.
    #[inline]
    pub(crate) fn are_due(&self, now: Now) -> bool {
        self.next_request_at().is_some_and(|at| at <= now)
    }

    /// Returns when the next request is due.
    #[inline]
    fn next_request_at(&self) -> Option<Now> {
        if self.waiting.is_empty() && self.in_flight.is_empty() {
            return None;
        }
        let again = self.in_flight.back().map(|in_flight| in_flight.at + REQUEST_TIMEOUT);
        again.max(self.retry_at).or(Some(Now::ZERO))
    }

    /// Handles the engine's answer.
    pub(crate) fn answered(&mut self, now: Now, id: ReadId, answer: ReadAnswer) {
        let Some(position) = self.in_flight.iter().position(|in_flight| in_flight.id == id) else {
            return;
        };
        let asked_at = self.in_flight[position].at;
        // The answer also covers the reads of all earlier requests.
        let mut waiting = std::mem::take(&mut self.in_flight[0].waiting);
        self.in_flight.drain(..=position).for_each(|mut later| waiting.append(&mut later.waiting));
        match answer {
            ReadAnswer::At(index) => self.confirmed.push((index, ReadGroup { asked_at, waiting })),
            ReadAnswer::Retry => {
                self.waiting.extend(waiting);
                self.retry_at = Some(now + RETRY_AFTER);
            }
        }
        // Otherwise requests would continue although no read is waiting.
        self.drop_empty();
    }

    /// Answers the reads whose index is applied.
    #[inline]
    pub(crate) fn serve(&mut self, state: &GroupState, completed: &mut Vec<Completion>) {
        if self.count > 0 {
            self.serve_confirmed(state, completed);
        }
    }

    fn serve_confirmed(&mut self, state: &GroupState, completed: &mut Vec<Completion>) {
        let applied = state.applied();
        planted!(ReadAtApplied, applied = Index::MAX);
        let lacks_sessions = state.is_lent();
        planted!(LookupDuringJob, lacks_sessions = false);
        let is_ready = |(index, reads): &mut (Index, ReadGroup)| {
            *index <= applied && !(lacks_sessions && reads.needs_sessions())
        };
        for (_, reads) in self.confirmed.extract_if(.., is_ready) {
            self.fresh_at = self.fresh_at.max(Some(reads.asked_at));
            self.count -= reads.waiting.len();
            completed.extend(reads.waiting.into_iter().map(|read| read.serve(state)));
        }
    }

    /// Fails the reads whose deadline has passed.
    #[inline]
    pub(crate) fn expire(&mut self, now: Now, completed: &mut Vec<Completion>) {
        if self.earliest.is_some_and(|at| at <= now) {
            self.time_out(now, completed);
        }
    }

    #[cold]
    fn time_out(&mut self, now: Now, completed: &mut Vec<Completion>) {
        let before = completed.len();
        for list in self.lists() {
            completed
                .extend(list.extract_if(.., |read| read.deadline <= now).map(Waiting::time_out));
        }
        self.count -= completed.len() - before;
        self.earliest = self.lists().flat_map(|list| list.iter().map(|read| read.deadline)).min();
        self.drop_empty();
    }

    /// Fails all reads.
    pub(crate) fn end(&mut self, error: &ReadError, completed: &mut Vec<Completion>) {
        let all = self.lists().flat_map(std::mem::take);
        completed.extend(all.map(|read| read.fail(error.clone())));
        self.drop_empty();
        self.count = 0;
    }

    /// Returns the time of the next request or deadline.
    #[inline]
    pub(crate) fn wake_at(&self) -> Option<Now> {
        if self.count == 0 {
            return None;
        }
        sooner(self.earliest, self.next_request_at())
    }

    fn lists(&mut self) -> impl Iterator<Item = &mut Vec<Waiting>> {
        let in_flight = self.in_flight.iter_mut().map(|in_flight| &mut in_flight.waiting);
        let confirmed = self.confirmed.iter_mut().map(|(_, reads)| &mut reads.waiting);
        std::iter::once(&mut self.waiting).chain(in_flight).chain(confirmed)
    }

    fn drop_empty(&mut self) {
        if self.in_flight.iter().all(|in_flight| in_flight.waiting.is_empty()) {
            self.in_flight.clear();
        }
        self.confirmed.retain(|(_, reads)| !reads.waiting.is_empty());
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::calls::completion::ResponderId;
    use crate::testing::{LATER, state_at};

    fn add_and_request(reads: &mut Reads, responder: u32, now: Now) -> ReadId {
        let kind = ReadKind::Barrier { bound: None };
        reads.add(Waiting { responder: ResponderId(responder), deadline: LATER, kind });
        reads.next_request(now).unwrap()
    }

    fn served(reads: &mut Reads, applied: Index) -> Vec<u32> {
        let mut completed = Vec::new();
        reads.serve(&state_at(applied), &mut completed);
        completed.iter().map(|completion| completion.responder().0).collect()
    }

    #[test]
    fn answer_from_before_a_restart_serves_no_read() {
        let (mut before, mut after) = (Reads::new(1), Reads::new(2));
        add_and_request(&mut after, 0, Now::ZERO);
        for number in 0..100 {
            let id = add_and_request(&mut before, number, REQUEST_TIMEOUT * number);
            after.answered(Now::ZERO, id, ReadAnswer::At(1));
        }
        assert_eq!(served(&mut after, 1), [0; 0]);
    }

    #[test]
    fn answer_serves_only_earlier_reads_once_its_index_is_applied() {
        let mut reads = Reads::default();
        let first = add_and_request(&mut reads, 1, Now::ZERO);
        add_and_request(&mut reads, 2, REQUEST_TIMEOUT);
        reads.answered(REQUEST_TIMEOUT, first, ReadAnswer::At(3));
        assert_eq!(served(&mut reads, 2), [0; 0]);
        assert_eq!((served(&mut reads, 3), reads.count()), (vec![1], 1));
    }
}
