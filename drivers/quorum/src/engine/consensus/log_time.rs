//! Agreement on log time in the presence of Byzantine validators.
//!
//! ```text
//!   a candidate is early, or late ---> time (asks) ---> all others ---> time
//! ```
//!
//! A node's clock runs on from the last batch that the node knows. A Byzantine proposer can stamp
//! batches as far ahead as allowed, so a decided batch only proves that one honest clock was within
//! that drift. Clocks also run at different rates. After downtime a node's clock is behind, by the
//! whole downtime if nothing was decided meanwhile.
//!
//! Validators therefore exchange clock readings when they connect, and when a batch does not match
//! their clock. A node adopts the latest time reached by enough validators to include an honest
//! one. Byzantine validators alone cannot move a clock, and no clock overtakes the latest honest
//! clock.
//!
//! - A candidate that is too far ahead waits until the local clock catches up. Its proposer may be
//!   correct, or ahead only by a message delay. A prevote quorum ends the wait.
//! - A candidate that is far behind both the local clock and enough other clocks is
//!   [withheld](super::suspicion). Otherwise a Byzantine proposer could stall log time for its
//!   whole turn, and no lease would expire. Until the other clocks are known, the candidate waits:
//!   the leases that it grants would end as soon as log time has caught up.
//! - A clock pauses while its validator cannot reach a quorum, because nobody can renew a lease
//!   then. The honest validators are a quorum, so the others cannot cause that.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_driver_api::{Now, Output};
use quorate_replicator::{LogTime, NodeId};

use crate::engine::send;
use crate::engine::timers::EARLY;
use crate::engine::view::View;
use crate::message;
use crate::tendermint::Proposed;

/// Minimum interval between clock queries, and maximum delay before rechecking an early candidate.
const QUERY_INTERVAL: Duration = Duration::from_millis(100);

/// How long a peer's clock reading stays valid.
const READING_AGE_MAX: Duration = Duration::from_secs(1);

/// This node's clock, the readings of its peers, and the candidates that wait for the clock.
#[derive(Debug, Default)]
pub(super) struct Clock {
    /// `None` until the host reports the first reading.
    own: Option<Reading>,
    is_paused: bool,
    /// The log time that each validator last reported.
    peers: BTreeMap<NodeId, Reading>,
    queried_at: Option<Now>,
    /// Candidates whose timestamp is too far ahead, or far behind an unconfirmed clock.
    early: Vec<Proposed>,
}

/// A clock reading, with the local time at which it was received.
#[derive(Clone, Copy, Debug)]
struct Reading {
    log_time: LogTime,
    received_at: Now,
}

impl Reading {
    /// Extrapolates the reading to `now`, at the rate of the local clock.
    fn at(self, now: Now) -> LogTime {
        let passed = now.saturating_sub(self.received_at).as_millis();
        self.log_time.plus_ms(u64::try_from(passed).unwrap_or(u64::MAX))
    }
}

impl Clock {
    pub(super) const fn set(&mut self, log_time: LogTime, now: Now) {
        self.own = Some(Reading { log_time, received_at: now });
    }

    pub(super) fn own_at(&self, now: Now) -> Option<LogTime> {
        self.own.map(|own| if self.is_paused { own.log_time } else { own.at(now) })
    }

    pub(super) const fn is_paused(&self) -> bool {
        self.is_paused
    }

    pub(super) fn pause(&mut self, is_paused: bool, now: Now) {
        if is_paused != self.is_paused {
            self.own = self.own_at(now).map(|log_time| Reading { log_time, received_at: now });
            self.is_paused = is_paused;
        }
    }

    pub(super) fn forget(&mut self, node: NodeId) {
        self.peers.remove(&node);
    }

    /// Defers a candidate until the clocks are compared, but for no longer than `by`.
    pub(super) fn defer(
        &mut self,
        proposed: Proposed,
        by: Duration,
        view: &View,
        out: &mut Output,
    ) {
        self.early.push(proposed);
        out.timers.push((EARLY, Some(by.min(QUERY_INTERVAL))));
        self.query_peers(view, out);
    }

    /// Removes and returns the deferred candidates.
    pub(super) fn take_early(&mut self) -> Vec<Proposed> {
        std::mem::take(&mut self.early)
    }

    /// Sends the local clock reading to the other validators, and asks for theirs.
    pub(super) fn query_peers(&mut self, view: &View, out: &mut Output) {
        let is_recent = self.queried_at.is_some_and(|at| view.now < at + QUERY_INTERVAL);
        if let Some(own) = self.own_at(view.now).filter(|_| !is_recent) {
            self.queried_at = Some(view.now);
            send::urgent(view.others(), message::time(&view.chain, own, true), out);
        }
    }

    /// Compares clocks with a validator that has become reachable. Either may have restarted.
    pub(super) fn on_reachable(&mut self, node: NodeId, view: &View, out: &mut Output) {
        let queried_at = self.queried_at;
        self.query_peers(view, out);
        if let Some(own) = self.own_at(view.now).filter(|_| self.queried_at == queried_at) {
            send::urgent(vec![node], message::time(&view.chain, own, true), out);
        }
    }

    /// Handles a validator's clock reading. Returns whether it has moved the local clock.
    #[must_use]
    pub(super) fn on_reading(
        &mut self,
        from: NodeId,
        log_time: LogTime,
        asks: bool,
        view: &View,
        out: &mut Output,
    ) -> bool {
        self.peers.insert(from, Reading { log_time, received_at: view.now });
        let Some(own) = self.own_at(view.now) else { return false };
        if asks {
            send::urgent(vec![from], message::time(&view.chain, own, false), out);
        }
        let agreed = self.agreed_time(own, view);
        // Message delay alone can make peers appear behind by a smaller amount.
        let is_fast = agreed.plus_ms(view.genesis.log_time_drift_max_ms() / 2) < own;
        let is_off = agreed > own || is_fast;
        if is_off {
            self.set(agreed, view.now);
            out.clock = Some(agreed);
        }
        is_off
    }

    /// Returns whether enough peers' clocks are near or ahead of the local clock. If so, a batch
    /// far behind the local clock is stalling log time.
    pub(super) fn is_confirmed(&self, view: &View) -> bool {
        let Some(own) = self.own_at(view.now) else { return false };
        let reading = |node: NodeId| Some((self.time_of(node, view.now)?, node.number()));
        let highest = view.highest_honest(view.others().into_iter().filter_map(reading));
        highest.is_some_and(|time| time.plus_ms(view.genesis.log_time_drift_max_ms()) >= own)
    }

    /// Returns whether the local clock is ahead, with too little support for the others to adopt
    /// its time, although a quorum's clocks are known. This can last as long as a validator is
    /// silent, so waiting for the clocks to agree would make every round 0 fail.
    pub(super) fn is_alone(&self, view: &View) -> bool {
        let (Some(own), validators) = (self.own_at(view.now), view.validators()) else {
            return false;
        };
        let time = |node| if node == view.node { Some(own) } else { self.time_of(node, view.now) };
        let known =
            validators.validators().iter().filter_map(|it| Some((time(NodeId::new(it.node))?, it)));
        let highest = view.highest_honest(known.clone().map(|(time, it)| (time, it.node)));
        validators.is_quorum(known.map(|(_, it)| it.power).sum(), view.fault_model)
            && highest.is_some_and(|time| time.plus_ms(view.genesis.log_time_drift_max_ms()) < own)
    }

    /// Returns the latest time reached by enough validators to include an honest one. Validators
    /// without a recent reading are assumed to agree with this node.
    fn agreed_time(&self, own: LogTime, view: &View) -> LogTime {
        let time = |node| self.time_of(NodeId::new(node), view.now).unwrap_or(own);
        let all = view.validators().validators().iter();
        view.highest_honest(all.map(|known| (time(known.node), known.node))).unwrap_or(own)
    }

    /// Returns the current time on a peer's clock, if it reported recently.
    fn time_of(&self, node: NodeId, now: Now) -> Option<LogTime> {
        let reading = self.peers.get(&node)?;
        (now < reading.received_at + READING_AGE_MAX).then(|| reading.at(now))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::testing::first_of_four;

    /// Returns the time to which a clock at zero moves after `(peer, time in ms)` readings that
    /// arrive `interval` apart.
    fn moves_to(readings: &[(u64, u64)], interval: Duration) -> Option<LogTime> {
        let (mut view, mut clock, mut out) = (first_of_four(), Clock::default(), Output::default());
        clock.set(LogTime::ZERO, view.now);
        for (node, ms) in readings {
            let (from, log_time) = (NodeId::new(*node), LogTime::from_ms(*ms));
            assert_eq!(
                clock.on_reading(from, log_time, false, &view, &mut out),
                out.clock.is_some()
            );
            view.now += interval;
        }
        out.clock
    }

    #[test]
    fn clock_moves_only_to_time_of_an_honest_validator() {
        assert_eq!(moves_to(&[(2, 90_000)], Duration::ZERO), None);
        let both = [(2, 90_000), (3, 50_000)];
        assert_eq!(moves_to(&both, Duration::ZERO), Some(LogTime::from_ms(50_000)));
    }

    #[test]
    fn old_reading_does_not_count() {
        assert_eq!(moves_to(&[(2, 90_000), (3, 50_000)], READING_AGE_MAX), None);
    }
}
