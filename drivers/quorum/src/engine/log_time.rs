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
//! Validators therefore exchange clock readings when a batch does not match their clock. A node
//! adopts the latest time reached by enough validators to include an honest one. Byzantine
//! validators alone cannot move a clock, and no clock overtakes the latest honest clock.
//!
//! - A candidate that is too far ahead waits until the local clock catches up. Its proposer may be
//!   correct, or ahead only by a message delay.
//! - A candidate that is far behind both the local clock and enough other clocks is
//!   [withheld](super::suspicion). Otherwise a Byzantine proposer could stall log time for its
//!   whole turn, and no lease would expire.

use std::time::Duration;

use quorate_driver_api::{Now, Output};
use quorate_replicator::{LogTime, NodeId};

use super::{EARLY, QuorumEngine};
use crate::message;
use crate::tendermint::Proposed;

/// Minimum interval between clock queries, and maximum delay before rechecking an early candidate.
const QUERY_INTERVAL: Duration = Duration::from_millis(100);

/// How long a peer's clock reading stays valid.
const READING_AGE_MAX: Duration = Duration::from_secs(1);

/// A clock reading, with the local time at which it was received.
#[derive(Clone, Copy, Debug)]
pub(super) struct ClockReading {
    log_time: LogTime,
    at: Now,
}

impl ClockReading {
    pub(super) const fn new(log_time: LogTime, at: Now) -> Self {
        Self { log_time, at }
    }

    /// Extrapolates the reading to `now`, at the rate of the local clock.
    fn since(self, now: Now) -> LogTime {
        let passed = now.saturating_sub(self.at).as_millis();
        self.log_time.plus_ms(u64::try_from(passed).unwrap_or(u64::MAX))
    }
}

/// This node's clock, and the candidates that wait for it.
#[derive(Debug, Default)]
pub(super) struct Clock {
    /// `None` until the host reports the first reading.
    pub(super) own: Option<ClockReading>,
    asked_at: Option<Now>,
    /// Candidates whose timestamp is too far ahead.
    pub(super) early: Vec<Proposed>,
}

impl QuorumEngine {
    /// Defers a candidate whose timestamp exceeds the allowed drift by `by`.
    pub(super) fn defer_early(&mut self, proposed: Proposed, by: Duration, out: &mut Output) {
        self.clock.early.push(proposed);
        out.timers.push((EARLY, Some(by.min(QUERY_INTERVAL))));
        self.compare_clocks(out);
    }

    /// Asks the host to validate the deferred candidates again.
    pub(super) fn recheck_early(&mut self, out: &mut Output) {
        for proposed in std::mem::take(&mut self.clock.early) {
            self.check(proposed, out);
        }
    }

    /// Sends the local clock reading to the other validators, and asks for theirs.
    pub(super) fn compare_clocks(&mut self, out: &mut Output) {
        let is_asked = self.clock.asked_at.is_some_and(|at| self.now < at + QUERY_INTERVAL);
        if let Some(own) = self.clock.own.filter(|_| !is_asked) {
            self.clock.asked_at = Some(self.now);
            let time = message::time(&self.chain, own.since(self.now), true);
            self.send(self.others(), time, out);
        }
    }

    /// Handles a validator's clock reading.
    pub(super) fn on_time(
        &mut self,
        from: NodeId,
        log_time: LogTime,
        asks: bool,
        out: &mut Output,
    ) {
        self.peers.entry(from).or_default().clock_reading =
            Some(ClockReading::new(log_time, self.now));
        let Some(own) = self.clock.own.map(|own| own.since(self.now)) else { return };
        if asks {
            let time = message::time(&self.chain, own, false);
            self.send(vec![from], time, out);
        }
        let agreed = self.agreed_time(own);
        // Message delay alone can make peers appear behind by a smaller amount.
        let is_fast = agreed.plus_ms(self.genesis.log_time_drift_max_ms() / 2) < own;
        if agreed > own || is_fast {
            self.clock.own = Some(ClockReading::new(agreed, self.now));
            out.clock = Some(agreed);
            self.recheck_early(out);
        }
    }

    /// Returns the latest time reached by enough validators to include an honest one. Validators
    /// without a recent reading are assumed to agree with this node.
    fn agreed_time(&self, own: LogTime) -> LogTime {
        let reading = |node| self.reading_of(NodeId::new(node)).unwrap_or(own);
        let all = self.validators().validators().iter();
        let latest = self.highest_honest(all.map(|known| (reading(known.node), known.node)));
        latest.unwrap_or(own)
    }

    /// Returns the current time on a peer's clock, if it reported recently.
    fn reading_of(&self, node: NodeId) -> Option<LogTime> {
        let reading = self.peers.get(&node).and_then(|peer| peer.clock_reading);
        let lately = reading.filter(|reading| self.now < reading.at + READING_AGE_MAX);
        lately.map(|reading| reading.since(self.now))
    }

    /// Returns whether enough peers' clocks are near or ahead of the local clock. If so, a batch
    /// far behind the local clock is stalling log time.
    pub(super) fn is_clock_confirmed(&self) -> bool {
        let Some(own) = self.clock.own.map(|own| own.since(self.now)) else { return false };
        let others = self.others().into_iter().filter_map(|node| {
            let reading = self.reading_of(node)?;
            Some((reading, node.number()))
        });
        let drift = self.genesis.log_time_drift_max_ms();
        self.highest_honest(others).is_some_and(|reading| reading.plus_ms(drift) >= own)
    }
}
