//! The state of consensus, and the operations that do not run the Tendermint core.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_certificate::{Header, ValueId};
use quorate_driver_api::{Body, Entry, Now, Output, TimerId};
use quorate_replicator::{LogTime, NodeId};

use super::candidates::Candidates;
use super::flush_time::FlushTime;
use super::future_messages::{Buffered, FutureMessages};
use super::lateness::Lateness;
use super::log_time::Clock;
use super::suspicion::Suspicion;
use super::timeouts::Timeouts;
use super::transit::Transit;
use super::validity::next_header;
use crate::config::Timing;
use crate::engine::evidence::EvidenceStore;
use crate::engine::tickets::Tickets;
use crate::engine::timers::EMPTY;
use crate::engine::view::View;
use crate::tendermint::{Step, Tendermint, propose_timer, step_of, step_timers};

/// How long a woken proposer waits for local frames before it proposes an empty batch.
const EMPTY_AFTER: Duration = Duration::from_millis(1);

/// On a slow disk, a wasted height costs more, so the proposer waits for this part of a flush.
const EMPTY_PARTS: u32 = 16;

/// From this age of a height on, the status names the validators that have not voted.
const STALLED_AFTER: Duration = Duration::from_secs(5);

/// The flushes that a validator allows for a proposal, and for a vote. The sender may first end
/// another flush, and a proposer may begin the height one flush later than this node.
const PROPOSAL_FLUSHES: u32 = 3;
const VOTE_FLUSHES: u32 = 2;

/// How a hint has changed the wait for the proposal of round 0. Each step happens once per height.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FirstWait {
    Full,
    Shortened,
    Restored,
}

/// This node's part in deciding the next height.
#[derive(Debug)]
pub(crate) struct Consensus {
    pub(super) timing: Timing,
    /// The core of the next height, once that height has started.
    pub(super) core: Option<Tendermint>,
    pub(super) candidates: Candidates,
    pub(super) future_messages: FutureMessages,
    pub(super) clock: Clock,
    pub(super) suspicion: Suspicion,
    pub(super) lateness: Lateness,
    pub(super) transit: Transit,
    pub(super) timeouts: Timeouts,
    pub(crate) flush_time: FlushTime,
    /// When the last height has started.
    pub(super) began: Now,
    /// The last height at which each validator has voted, as far as this node has heard.
    voted: BTreeMap<NodeId, u64>,
    is_empty_timer_set: bool,
    first_wait: FirstWait,
}

impl Consensus {
    pub(crate) fn new(timing: Timing) -> Self {
        Self {
            timing,
            core: None,
            candidates: Candidates::default(),
            future_messages: FutureMessages::default(),
            clock: Clock::default(),
            suspicion: Suspicion::default(),
            lateness: Lateness::default(),
            transit: Transit::default(),
            timeouts: Timeouts::default(),
            flush_time: FlushTime::default(),
            began: Now::ZERO,
            voted: BTreeMap::new(),
            is_empty_timer_set: false,
            first_wait: FirstWait::Full,
        }
    }

    /// Returns whether the next height has started.
    pub(crate) const fn is_running(&self) -> bool {
        self.core.is_some()
    }

    /// Returns the current round, or 0 if the height has not started.
    pub(crate) fn round(&self) -> u32 {
        self.core.as_ref().map_or(0, Tendermint::round)
    }

    /// Returns the last height that this node has precommitted to or knows to be decided.
    pub(crate) fn frontier(&self, view: &View) -> u64 {
        view.mark.height + u64::from(self.core.as_ref().is_some_and(Tendermint::has_precommitted))
    }

    /// Returns whether the core is waiting for this node's proposal.
    pub(crate) fn wants_value(&self) -> bool {
        self.core.as_ref().is_some_and(Tendermint::wants_value)
    }

    /// Returns whether this node proposes now, or as soon as the height starts.
    pub(crate) fn is_own_turn(&self, view: &View) -> bool {
        match &self.core {
            Some(core) => core.wants_value(),
            None => view.proposer_of(0) == view.node,
        }
    }

    /// Returns whether this node has built a batch for the next height.
    pub(crate) const fn has_proposed(&self) -> bool {
        self.candidates.has_own()
    }

    /// Returns whether the log already has the batch with this id.
    pub(crate) fn has_stored(&self, value: &ValueId) -> bool {
        self.candidates.get(value).is_some_and(|candidate| candidate.is_stored())
    }

    /// Returns whether messages for `height` arrived before this node could handle them.
    pub(crate) fn has_buffered(&self, height: u64) -> bool {
        self.future_messages.has(height)
    }

    /// Returns whether one of these messages carries a batch.
    pub(crate) fn has_buffered_batch(&self, height: u64) -> bool {
        self.future_messages.has_batch(height)
    }

    /// Removes and returns the buffered messages for `height`, and discards older ones.
    pub(crate) fn take_buffered(&mut self, height: u64) -> Vec<Buffered> {
        self.future_messages.take(height)
    }

    /// Makes `body` the batch that this node proposes, and returns its id.
    pub(crate) fn add_own(&mut self, body: Body, view: &View) -> ValueId {
        self.candidates.add_own(next_header(&body, view), body)
    }

    /// Restores a candidate that this node wrote to the log before a restart.
    pub(crate) fn restore_candidate(&mut self, entry: Entry, header: Header) {
        self.candidates.restore(entry, header);
    }

    pub(crate) const fn is_empty_timer_set(&self) -> bool {
        self.is_empty_timer_set
    }

    /// Gives the host a moment to propose frames before this node proposes an empty batch.
    pub(crate) fn set_empty_timer(&mut self, now: Now, out: &mut Output) {
        self.is_empty_timer_set = true;
        let flush_time = self.flush_time.get(now).min(self.timing.longest);
        out.timers.push((EMPTY, Some(EMPTY_AFTER.max(flush_time / EMPTY_PARTS))));
    }

    pub(crate) const fn on_empty_timer(&mut self) {
        self.is_empty_timer_set = false;
    }

    /// Ends the wait for the proposal of round 0 after `wait`, because its proposer seems dead.
    pub(crate) fn shorten_first_wait(&mut self, wait: Duration, out: &mut Output) {
        if self.first_wait == FirstWait::Full {
            self.set_first_wait(FirstWait::Shortened, wait.min(self.timing.propose), out);
        }
    }

    /// Restores the full wait for the proposal of round 0, because the proposer has turned out
    /// alive.
    pub(crate) fn restore_first_wait(&mut self, now: Now, out: &mut Output) {
        if self.first_wait == FirstWait::Shortened {
            let wait = self.lengthen(propose_timer(0), self.timing.propose, now);
            self.set_first_wait(FirstWait::Restored, wait, out);
        }
    }

    fn set_first_wait(&mut self, first_wait: FirstWait, wait: Duration, out: &mut Output) {
        if self.core.as_ref().is_some_and(Tendermint::awaits_first_proposal) {
            self.first_wait = first_wait;
            out.timers.push((TimerId(propose_timer(0)), Some(wait)));
        }
    }

    /// Lengthens a timeout of the core by the flushes that the configured one does not cover.
    pub(super) fn lengthen(&self, timer: u64, timeout: Duration, now: Now) -> Duration {
        let (flushes, configured) = match step_of(timer) {
            Some(Step::Propose) => (PROPOSAL_FLUSHES, self.timing.propose),
            Some(Step::Prevote) => (VOTE_FLUSHES, self.timing.prevote),
            Some(Step::Precommit) => (VOTE_FLUSHES, self.timing.precommit),
            None => return timeout,
        };
        let flush_time = self.flush_time.get(now).min(self.timing.longest);
        timeout + (flushes * flush_time).saturating_sub(configured)
    }

    /// Records that `from` has built a batch which waits for a flush of `from` or of this node.
    /// That wait must not count against the timestamp of the batch.
    pub(crate) fn announce(&mut self, from: NodeId, value: ValueId, now: Now) {
        self.transit.announce(from, value, self.clock.own_at(now));
    }

    /// Returns whether the batch of the current round is still on the wire.
    pub(crate) fn awaits_batch(&self, now: Now) -> bool {
        self.transit.awaits(self.round(), now)
    }

    /// Asks the proposer whether a batch that this node awaits is lost.
    pub(crate) fn probe(&mut self, view: &View, out: &mut Output) {
        self.transit.probe(self.round(), &self.timing, view, out);
    }

    pub(crate) fn on_probe(
        &mut self,
        from: NodeId,
        probe: (u64, u32, bool),
        view: &View,
        out: &mut Output,
    ) {
        self.transit.on_probe(from, probe, &self.timing, view, out);
    }

    /// Returns by how long to put off an expired timer of the core, because of a large batch.
    pub(crate) fn postpone(&mut self, timer: u64, now: Now) -> Option<Duration> {
        let round = self.round();
        let [propose, prevote, precommit] = step_timers(round);
        if [propose, precommit].contains(&timer) && self.awaits_batch(now) {
            return Some(self.timing.precommit);
        }
        if timer == propose {
            self.timeouts.on_expired(
                round,
                self.transit.missing_for(round, now),
                &self.timing,
                now,
            );
        }
        (timer == prevote).then(|| self.transit.hold_prevotes(round, now)).flatten()
    }

    pub(crate) fn has_reached_timeout_max(&self, now: Now) -> bool {
        self.timeouts.are_exhausted(now)
    }

    /// Records the host's reading of the log time.
    pub(crate) const fn set_clock(&mut self, log_time: LogTime, now: Now) {
        self.clock.set(log_time, now);
    }

    pub(crate) const fn is_clock_paused(&self) -> bool {
        self.clock.is_paused()
    }

    pub(crate) fn pause_clock(&mut self, is_paused: bool, now: Now) {
        self.clock.pause(is_paused, now);
    }

    pub(crate) fn on_reachable(&mut self, node: NodeId, view: &View, out: &mut Output) {
        self.clock.on_reachable(node, view, out);
    }

    /// Handles a validator's clock reading.
    pub(crate) fn on_time(
        &mut self,
        from: NodeId,
        log_time: LogTime,
        asks: bool,
        view: &View,
        tickets: &mut Tickets,
        out: &mut Output,
    ) {
        if self.clock.on_reading(from, log_time, asks, view, out) {
            self.recheck_early(tickets, out);
        }
    }

    /// Asks the host to validate again the candidates that were deferred because of their
    /// timestamps.
    pub(crate) fn recheck_early(&mut self, tickets: &mut Tickets, out: &mut Output) {
        for proposed in self.clock.take_early() {
            self.candidates.request_check(proposed, tickets, out);
        }
    }

    /// Drops what this node has heard from a former validator.
    pub(crate) fn forget_peer(&mut self, node: NodeId) {
        self.clock.forget(node);
        self.transit.forget(node);
        self.voted.remove(&node);
    }

    /// Records a vote of `from`, which may be too late to count.
    pub(crate) fn on_vote(&mut self, from: NodeId, height: u64, is_precommit: bool, view: &View) {
        self.voted.insert(from, height);
        if is_precommit {
            self.lateness.on_precommit(from, height, view);
        }
    }

    /// Returns whether the next height has stalled without a vote from `node`.
    pub(crate) fn misses_vote_of(&self, node: NodeId, view: &View) -> bool {
        let is_large = self.transit.has_notice(self.round());
        let wait = if is_large { self.timing.longest } else { self.timing.propose };
        let flushes = (PROPOSAL_FLUSHES + VOTE_FLUSHES) * self.flush_time.get(view.now);
        let is_stalled =
            self.is_running() && view.now >= self.began + wait + flushes + STALLED_AFTER;
        is_stalled && self.voted.get(&node).is_none_or(|height| *height < view.next())
    }

    /// Records that frames are waiting at this node.
    pub(crate) fn on_frames_waiting(&mut self, view: &View) {
        self.suspicion.on_frames_waiting(view);
    }

    /// Updates the suspicion after a height whose round 0 proposer was `first_proposer`.
    pub(crate) fn on_decided(
        &mut self,
        first_proposer: NodeId,
        is_change_waiting: bool,
        view: &View,
    ) {
        self.suspicion.on_decided(first_proposer, is_change_waiting, view);
        self.lateness.on_decided(first_proposer, view);
    }

    /// Clears the state of the current height, and stores the evidence that it has produced.
    pub(crate) fn end_height(
        &mut self,
        mut evidence: EvidenceStore<'_>,
        view: &View,
        out: &mut Output,
    ) {
        self.transit.end_height(&self.timing, view);
        if let Some(mut core) = self.core.take() {
            self.timeouts.end_height(core.round(), &self.timing, view);
            evidence.add(core.take_evidence(), &view.chain, out);
            out.timers.extend(core.timers().map(|timer| (TimerId(timer), None)));
        }
        self.first_wait = FirstWait::Full;
        self.candidates.clear();
        self.clock.take_early();
        self.suspicion.take_withheld();
    }
}
