//! Read barriers, which delay a read until the local state is fresh enough.
//!
//! All waiting reads share one read index request to the engine. Reads that arrive meanwhile share
//! the next, because an answer is valid only for reads that began before the request. The core
//! issues another request if one stays unanswered, but still accepts a late answer.

use std::collections::VecDeque;
use std::time::Duration;

use quorate_driver_api::{Now, Placed, ReadAnswer, ReadId};
use quorate_replicator::planted;
use quorate_replicator::{FrameId, ReadError};
use quorate_storage::Index;

use crate::responders::{Responders, sooner};

/// Delay before a new request after the engine has answered `Retry`.
const RETRY_AFTER: Duration = Duration::from_millis(20);

/// How long to wait for an answer before issuing another request. Some engines drop requests.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(200);

/// Maximum number of outstanding requests. Answers to older ones are ignored.
const IN_FLIGHT_MAX: usize = 32;

/// A read that waits for its barrier.
#[derive(Debug)]
pub(crate) struct Waiting<C: Responders> {
    pub(crate) deadline: Now,
    pub(crate) what: ReadKind<C>,
    /// The maximum staleness of a bounded read, for its error.
    pub(crate) bound: Option<Duration>,
}

#[derive(Debug)]
pub(crate) enum ReadKind<C: Responders> {
    Barrier(C::Read),
    Decision(FrameId, C::Decision),
}

impl<C: Responders> Waiting<C> {
    /// Returns the error for a read that was not confirmed in time.
    pub(crate) fn timeout_error(&self) -> ReadError {
        self.bound.map_or(ReadError::Timeout, |bound| ReadError::TooStale { bound })
    }
}

#[derive(Debug)]
pub(crate) struct Reads<C: Responders> {
    /// Reads not yet covered by a request.
    waiting: Vec<Waiting<C>>,
    /// Outstanding requests, oldest first, each with the reads that it was the first to cover.
    in_flight: VecDeque<InFlightRead<C>>,
    /// Reads to serve once their index is applied.
    confirmed: Vec<(Index, Now, Vec<Waiting<C>>)>,
    /// Reads that need a marker batch in the log.
    through_log: Vec<(Now, Vec<Waiting<C>>)>,
    /// Reads whose marker batch the engine is driving.
    marked: Vec<(Placed, Now, Vec<Waiting<C>>)>,
    /// The earliest time of the next request.
    retry_at: Option<Now>,
    next_id: u64,
    /// When the newest served request was issued.
    fresh_at: Option<Now>,
    count: usize,
    /// A lower bound on all deadlines, recomputed only when reached.
    earliest: Option<Now>,
}

#[derive(Debug)]
struct InFlightRead<C: Responders> {
    id: ReadId,
    at: Now,
    waiting: Vec<Waiting<C>>,
}

impl<C: Responders> Reads<C> {
    pub(crate) const fn new() -> Self {
        Self {
            waiting: Vec::new(),
            in_flight: VecDeque::new(),
            confirmed: Vec::new(),
            through_log: Vec::new(),
            marked: Vec::new(),
            retry_at: None,
            next_id: 1,
            fresh_at: None,
            count: 0,
            earliest: None,
        }
    }

    /// Returns the number of pending reads.
    pub(crate) const fn count(&self) -> usize {
        self.count
    }

    pub(crate) fn add(&mut self, waiting: Waiting<C>) {
        self.count += 1;
        self.earliest = sooner(self.earliest, Some(waiting.deadline));
        self.waiting.push(waiting);
    }

    /// Returns whether the local state is known to contain every write acknowledged at least
    /// `bound` before `now`.
    pub(crate) fn is_fresh(&self, now: Now, bound: Duration) -> bool {
        self.fresh_at.is_some_and(|at| now.saturating_sub(at) <= bound)
    }

    /// Starts a read index request if one is due, and returns its id.
    pub(crate) fn next_request(&mut self, now: Now) -> Option<ReadId> {
        if !self.are_due(now) {
            return None;
        }
        if self.in_flight.len() >= IN_FLIGHT_MAX
            && let Some(oldest) = self.in_flight.pop_front()
        {
            // The next request covers these reads too.
            self.in_flight[0].waiting.extend(oldest.waiting);
        }
        self.retry_at = None;
        // Each request gets a fresh id, because an old answer must never serve a newer read.
        let id = ReadId(self.next_id);
        self.next_id += 1;
        self.in_flight.push_back(InFlightRead {
            id,
            at: now,
            waiting: std::mem::take(&mut self.waiting),
        });
        Some(id)
    }

    /// Returns whether a request is due.
    pub(crate) fn are_due(&self, now: Now) -> bool {
        self.next_request_at().is_some_and(|at| at <= now)
    }

    /// Returns when the next request is due.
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
        let at = self.in_flight[position].at;
        // The answer also covers the reads of all earlier requests.
        let waiting =
            self.in_flight.drain(..=position).flat_map(|in_flight| in_flight.waiting).collect();
        match answer {
            ReadAnswer::At(index) => self.confirmed.push((index, at, waiting)),
            #[expect(deprecated, reason = "engines may still give this answer")]
            ReadAnswer::ThroughLog => self.through_log.push((at, waiting)),
            ReadAnswer::Retry => {
                self.waiting.extend(waiting);
                self.retry_at = Some(now + RETRY_AFTER);
            }
        }
        // Otherwise requests would continue although no read is waiting.
        self.drop_empty();
    }

    /// Returns whether any read needs a marker batch.
    pub(crate) fn wants_marker(&self) -> bool {
        !self.through_log.is_empty()
    }

    /// Uses a newly placed batch as the marker of all reads that need one.
    pub(crate) fn mark(&mut self, placed: Placed) {
        for (at, waiting) in self.through_log.drain(..) {
            self.marked.push((placed, at, waiting));
        }
    }

    /// Requeues the reads whose marker matches `dead`, so that they get a new marker.
    pub(crate) fn release(&mut self, dead: impl Fn(&Placed) -> bool) {
        for (_, at, waiting) in self.marked.extract_if(.., |(placed, ..)| dead(placed)) {
            self.through_log.push((at, waiting));
        }
    }

    /// Confirms the reads whose marker is the applied batch.
    pub(crate) fn applied(&mut self, applied: Placed) {
        let confirmed = &mut self.confirmed;
        for (placed, at, waiting) in self.marked.extract_if(.., |(placed, ..)| *placed == applied) {
            confirmed.push((placed.index, at, waiting));
        }
        self.release(|placed| placed.index == applied.index);
    }

    /// Takes the reads that can be served now that everything up to `applied` is applied.
    pub(crate) fn served(&mut self, applied: Index) -> Vec<Waiting<C>> {
        planted!(ReadAtApplied, applied = Index::MAX);
        let mut served = Vec::new();
        for (_, at, waiting) in self.confirmed.extract_if(.., |(index, ..)| *index <= applied) {
            self.fresh_at = self.fresh_at.max(Some(at));
            served.extend(waiting);
        }
        self.count -= served.len();
        served
    }

    /// Takes the reads whose deadline has passed.
    pub(crate) fn expire(&mut self, now: Now) -> Vec<Waiting<C>> {
        if self.earliest.is_none_or(|at| at > now) {
            return Vec::new();
        }
        let mut late = Vec::new();
        for list in self.lists() {
            late.extend(list.extract_if(.., |waiting| waiting.deadline <= now));
        }
        self.earliest =
            self.lists().flat_map(|list| list.iter().map(|waiting| waiting.deadline)).min();
        self.drop_empty();
        self.count -= late.len();
        late
    }

    /// Takes all reads.
    pub(crate) fn end(&mut self) -> Vec<Waiting<C>> {
        let all: Vec<_> = self.lists().flat_map(std::mem::take).collect();
        self.drop_empty();
        self.count = 0;
        all
    }

    /// Returns the time of the next request or deadline.
    pub(crate) fn wake_at(&self) -> Option<Now> {
        if self.count == 0 {
            return None;
        }
        sooner(self.earliest, self.next_request_at())
    }

    fn lists(&mut self) -> impl Iterator<Item = &mut Vec<Waiting<C>>> {
        let in_flight = self.in_flight.iter_mut().map(|in_flight| &mut in_flight.waiting);
        let confirmed = self.confirmed.iter_mut().map(|(.., waiting)| waiting);
        let through_log = self.through_log.iter_mut().map(|(_, waiting)| waiting);
        let marked = self.marked.iter_mut().map(|(.., waiting)| waiting);
        std::iter::once(&mut self.waiting)
            .chain(in_flight)
            .chain(confirmed)
            .chain(through_log)
            .chain(marked)
    }

    fn drop_empty(&mut self) {
        if self.in_flight.iter().all(|in_flight| in_flight.waiting.is_empty()) {
            self.in_flight.clear();
        }
        self.confirmed.retain(|(.., waiting)| !waiting.is_empty());
        self.through_log.retain(|(_, waiting)| !waiting.is_empty());
        self.marked.retain(|(.., waiting)| !waiting.is_empty());
    }
}
