//! Replaces an unreachable proposer in an idle group.
//!
//! The proposer changes only while the validators are deciding a batch, and an idle group decides
//! none. A validator that reaches a quorum but not the proposer (a *vacancy*) therefore asks the
//! group to decide an empty batch.

use std::time::Duration;

use quorate_driver_api::Output;
use quorate_replicator::support::Backoff;

use super::timers;

/// How long the proposer must stay unreachable before each attempt to replace it.
///
/// The first wait gives validators that start together time to connect. Later waits grow, because
/// the proposer keeps its turn if only this node cannot reach it.
const WAITS: Backoff = Backoff::new(Duration::from_millis(500), Duration::from_secs(60));

/// The timer that runs while this validator reaches a quorum, but not the proposer.
#[derive(Debug)]
pub(super) struct Vacancy {
    /// Yields the growing durations of the timer.
    waits: Backoff,
    is_timer_set: bool,
}

impl Default for Vacancy {
    fn default() -> Self {
        Self { waits: WAITS, is_timer_set: false }
    }
}

impl Vacancy {
    /// Keeps the timer running while `is_vacant`: this node reaches a quorum, but not the proposer.
    pub(super) fn observe(&mut self, is_vacant: bool, out: &mut Output) {
        if !is_vacant {
            self.waits.reset();
        }
        // Touch the timer only on a change: `Some` starts it, and `None` cancels it.
        if std::mem::replace(&mut self.is_timer_set, is_vacant) != is_vacant {
            out.timers.push((timers::VACANCY, is_vacant.then(|| self.waits.pause())));
        }
    }

    /// Notes that the timer has fired, so that `observe` restarts it if the vacancy lasts.
    pub(super) const fn on_timer(&mut self) {
        self.is_timer_set = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_double_until_the_proposer_is_back() {
        let (mut vacancy, mut out) = (Vacancy::default(), Output::default());
        for is_vacant in [false, true, true] {
            vacancy.observe(is_vacant, &mut out);
        }
        vacancy.on_timer();
        for is_vacant in [true, false, false, true] {
            vacancy.observe(is_vacant, &mut out);
        }
        let waits =
            Vec::from_iter(out.timers.iter().map(|(_, wait)| wait.map(|it| it.as_millis())));
        assert_eq!(waits, [Some(500), Some(1000), None, Some(500)]);
    }
}
