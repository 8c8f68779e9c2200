//! Decides when a leader that is unfit steps down: its disk is full, corrupt or hanging.
//!
//! If all nodes are unfit, constant elections would block reads too. A node therefore stays leader
//! longer each time it is elected again.

use std::time::Duration;

use quorate_driver_api::Now;

/// How long a node with a full disk stays leader when it is elected again. The time doubles with
/// each election, up to `LEADS_FULL_MAX`.
const LEADS_FULL_MIN: Duration = Duration::from_secs(1);
const LEADS_FULL_MAX: Duration = Duration::from_secs(5 * 60);

#[derive(Debug, Default)]
pub(super) struct StepDown {
    /// Until when this node stays leader.
    leads_until: Now,
    /// How long this node will stay leader after its next election.
    leads_for: Duration,
}

impl StepDown {
    /// Returns whether the leader must step down now. `is_new` means that it was just elected.
    pub(super) fn is_due(&mut self, now: Now, is_new: bool) -> bool {
        if is_new {
            self.leads_until = now + self.leads_for;
        }
        let is_due = self.leads_until <= now;
        if is_due {
            self.leads_for = (self.leads_for * 2).clamp(LEADS_FULL_MIN, LEADS_FULL_MAX);
            self.leads_until = now + self.leads_for;
        }
        is_due
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_stays_longer_after_each_election() {
        let (mut step_down, at) = (StepDown::default(), Duration::from_secs);
        assert!(step_down.is_due(at(0), true));
        for (elected, leaves) in [(10, 11), (20, 22), (30, 34)] {
            assert!(!step_down.is_due(at(elected), true));
            assert!(!step_down.is_due(at(leaves) - Duration::from_millis(1), false));
            assert!(step_down.is_due(at(leaves), false));
        }
    }
}
