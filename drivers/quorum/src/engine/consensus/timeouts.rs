//! Carries the growth of the timeouts from one height to the next.
//!
//! The growth counts only if a height has needed more rounds than faulty proposers can cause.

use std::time::Duration;

use quorate_driver_api::Now;

use crate::config::Timing;
use crate::engine::view::View;

/// Each height that needs one round takes this part of the growth away.
const DECAY: u32 = 32;

/// How long the growth lasts at most, and how long a timeout of full length is reported.
const MEMORY: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(super) struct Timeouts {
    growth: Duration,
    grown_until: Now,
    exhausted_until: Now,
}

impl Timeouts {
    /// Returns the timeouts for a height that starts now.
    pub(super) fn begin_height(&mut self, configured: &Timing, now: Now) -> Timing {
        if now >= self.grown_until {
            self.growth = Duration::ZERO;
        }
        let Timing { propose, prevote, precommit, longest, .. } = *configured;
        let [propose, prevote, precommit] =
            [propose, prevote, precommit].map(|it| longest.min(it + self.growth));
        Timing { propose, prevote, precommit, ..*configured }
    }

    pub(super) fn end_height(&mut self, round: u32, configured: &Timing, view: &View) {
        if view.outlasts_faulty_proposers(round) {
            self.growth = configured.longest.min(self.growth + configured.longer * round);
            self.grown_until = view.now + MEMORY;
        } else if round == 0 {
            self.growth -= self.growth / DECAY;
        }
    }

    /// Records that `round` gets no proposal, perhaps after a wait for its batch.
    pub(super) fn on_expired(
        &mut self,
        round: u32,
        waited: Option<Duration>,
        configured: &Timing,
        now: Now,
    ) {
        let grown =
            (round > 0).then(|| configured.propose + self.growth + configured.longer * round);
        if waited.max(grown) >= Some(configured.longest) {
            self.exhausted_until = now + MEMORY;
        }
    }

    /// Returns whether a round has lately failed although it had `timeout_max`.
    pub(super) fn are_exhausted(&self, now: Now) -> bool {
        now < self.exhausted_until
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::QuorumConfig;
    use crate::engine::testing::first_of_four;

    #[test]
    fn timeouts_grow_only_if_a_correct_proposer_fails_and_return_afterwards() {
        let (mut timeouts, timing) =
            (Timeouts::default(), QuorumConfig::default().check().unwrap());
        let mut after = |round, heights, now| {
            (0..heights).for_each(|_| timeouts.end_height(round, &timing, &first_of_four()));
            timeouts.begin_height(&timing, now).propose.as_millis()
        };
        assert_eq!([after(1, 100, Now::ZERO), after(4, 1, Now::ZERO)], [150, 350]);
        assert_eq!([after(0, 200, Now::ZERO), after(4, 1, MEMORY)], [150, 150]);
    }

    #[test]
    fn only_a_round_of_full_length_is_reported() {
        let (mut timeouts, timing) =
            (Timeouts::default(), QuorumConfig::default().check().unwrap());
        for (waited, is_reported) in [(timing.longest / 2, false), (timing.longest, true)] {
            timeouts.on_expired(3, Some(waited), &timing, Now::ZERO);
            assert_eq!(
                [Now::ZERO, MEMORY].map(|it| timeouts.are_exhausted(it)),
                [is_reported, false]
            );
        }
    }
}
