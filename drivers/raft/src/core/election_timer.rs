//! The randomized election timeout.
//!
//! `raft` draws it from the thread's random source, which is its only nondeterminism. This module
//! overrides each draw with one from the engine's seed.

use raft::{Raft, StateRole};

use super::store::Store;

#[derive(Debug)]
pub(super) struct ElectionTimer {
    /// The configured timeout, in ticks.
    base_ticks: usize,
    /// The timeout in effect, in ticks.
    ticks: usize,
    /// The term and role for which it was drawn.
    drawn_for: (u64, StateRole),
    random: fastrand::Rng,
}

impl ElectionTimer {
    pub(super) fn new(base_ticks: usize, seed: u64, raft: &mut Raft<Store>) -> Self {
        let (drawn_for, random) = ((raft.term, raft.state), fastrand::Rng::with_seed(seed));
        let mut timer = Self { base_ticks, ticks: base_ticks, drawn_for, random };
        timer.draw(raft);
        timer
    }

    /// Draws a new timeout if the term or role has changed, as `raft` does.
    pub(super) fn update(&mut self, raft: &mut Raft<Store>) {
        if self.drawn_for != (raft.term, raft.state) {
            self.drawn_for = (raft.term, raft.state);
            self.draw(raft);
        }
    }

    /// Uses the longest timeout that `raft` allows until the next draw, so that other nodes time
    /// out first.
    pub(super) const fn postpone(&mut self) {
        self.ticks = 2 * self.base_ticks - 1;
    }

    /// Overrides any timeout that `raft` has drawn in the meantime.
    pub(super) fn enforce(&self, raft: &mut Raft<Store>) {
        raft.set_randomized_election_timeout(self.ticks);
    }

    fn draw(&mut self, raft: &mut Raft<Store>) {
        self.ticks = self.random.usize(self.base_ticks..self.base_ticks + self.base_ticks / 2);
        self.enforce(raft);
    }
}
