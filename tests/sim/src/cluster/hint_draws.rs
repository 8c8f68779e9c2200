//! Draws when the nodes get hints that a process has died.

use std::time::Duration;

use super::swarm::MS;

/// Draws the hints of a run, with a generator of its own.
#[derive(Debug)]
pub(super) struct HintDraws {
    pub(super) rng: fastrand::Rng,
    /// A third of the runs have a transport that gives no hints.
    pub(super) are_given: bool,
}

impl HintDraws {
    pub(super) fn new(seed: u64) -> Self {
        let mut rng = fastrand::Rng::with_seed(seed ^ u64::from_le_bytes(*b"hints..."));
        Self { are_given: rng.u8(..3) > 0, rng }
    }

    /// Returns when one node gets a hint, unless it misses it. A late one may follow a restart.
    pub(super) fn delay(&mut self, timeout: Duration) -> Option<Duration> {
        let longest = match self.rng.u8(..8) {
            _ if !self.are_given => return None,
            0 => return None,
            1 => 2 * timeout,
            _ => MS * 10,
        };
        Some(longest.mul_f64(self.rng.f64()))
    }
}
