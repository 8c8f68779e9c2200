//! The randomized election timeout.
//!
//! `raft` draws it from the thread's random source, which is its only nondeterminism. This module
//! overrides each draw with one from the engine's seed.
//!
//! A candidate persists its vote, and then each voter does, so an election takes two flushes. While
//! no leader is known, the timeout therefore grows by the time that votes have taken. Lost messages
//! do not make it grow.

use std::collections::VecDeque;
use std::time::Duration;

use raft::{Raft, StateRole};

use super::store::Store;
use crate::timing::Timing;

/// The most that slow votes add to the timeout.
const GROWTH_MAX: Duration = Duration::from_secs(20);

/// The timeout grows by this many times the wait for a vote. A voter may first end another flush.
const GROWTH_FACTOR: usize = 2;

/// How many of its elections a node remembers.
const ELECTIONS_MAX: usize = 16;

#[derive(Debug)]
pub(super) struct ElectionTimer {
    /// The configured timeout, in ticks.
    base_ticks: usize,
    /// The timeout in effect, in ticks.
    ticks: usize,
    /// What slow votes have added to it.
    growth_ticks: usize,
    growth_ticks_max: usize,
    /// The ticks so far.
    now: usize,
    /// The terms for which this node has sent requests for votes since it last knew a leader, each
    /// with the tick of these requests.
    candidacies: VecDeque<(u64, usize)>,
    /// The term and role for which it was drawn.
    drawn_for: (u64, StateRole),
    random: fastrand::Rng,
}

impl ElectionTimer {
    pub(super) fn new(timing: Timing, seed: u64, raft: &mut Raft<Store>) -> Self {
        let mut timer = Self {
            base_ticks: timing.election_ticks,
            ticks: timing.election_ticks,
            growth_ticks: 0,
            growth_ticks_max: growth_ticks_max(timing),
            now: 0,
            candidacies: VecDeque::new(),
            drawn_for: (raft.term, raft.state),
            random: fastrand::Rng::with_seed(seed),
        };
        timer.draw(raft);
        timer
    }

    /// Draws a new timeout if the term or role has changed, as `raft` does.
    pub(super) fn update(&mut self, raft: &mut Raft<Store>) {
        if raft.leader_id != 0 {
            self.growth_ticks = 0;
            self.candidacies.clear();
        }
        if self.drawn_for != (raft.term, raft.state) {
            self.drawn_for = (raft.term, raft.state);
            self.draw(raft);
            if raft.state == StateRole::Candidate {
                self.candidacies
                    .drain(..(self.candidacies.len() + 1).saturating_sub(ELECTIONS_MAX));
                self.candidacies.push_back((raft.term, self.now));
            }
        }
    }

    /// Counts a tick. The timeout of a node without a leader begins when its vote is durable.
    pub(super) fn tick(&mut self, is_vote_durable: bool, raft: &mut Raft<Store>) {
        self.now += 1;
        if !is_vote_durable && raft.leader_id == 0 {
            raft.election_elapsed = 0;
            if let Some((_, at)) =
                self.candidacies.back_mut().filter(|(term, _)| *term == raft.term)
            {
                *at = self.now;
            }
            self.grow_to(self.growth_ticks + GROWTH_FACTOR);
        }
        self.enforce(raft);
    }

    /// Records a vote for this node. It may come after the node has abandoned that election, and
    /// even after it has begun others.
    pub(super) fn on_vote(&mut self, term: u64, raft: &Raft<Store>) {
        let is_late = (term, StateRole::Candidate) != (raft.term, raft.state);
        if let Some((_, at)) = self.candidacies.iter().find(|(asked, _)| is_late && *asked == term)
        {
            self.grow_to(GROWTH_FACTOR * (self.now - at));
        }
    }

    /// Returns whether the election in which this node has voted may still be waiting for disks.
    pub(super) fn awaits_votes(&self, raft: &Raft<Store>) -> bool {
        raft.vote != 0
            && raft.state != StateRole::PreCandidate
            && raft.election_elapsed < self.growth_ticks
    }

    fn grow_to(&mut self, ticks: usize) {
        self.growth_ticks = ticks.clamp(self.growth_ticks, self.growth_ticks_max);
    }

    /// Uses a long timeout until the next draw, so that other nodes time out first.
    pub(super) const fn postpone(&mut self) {
        self.ticks = 2 * self.base_ticks - 1;
    }

    /// Overrides any timeout that `raft` has drawn in the meantime.
    fn enforce(&self, raft: &mut Raft<Store>) {
        // A pre-vote needs no flush, and a late answer to it still counts.
        let growth = if raft.state == StateRole::PreCandidate { 0 } else { self.growth_ticks };
        raft.set_randomized_election_timeout(self.ticks + growth);
    }

    fn draw(&mut self, raft: &mut Raft<Store>) {
        self.ticks = self.random.usize(self.base_ticks..self.base_ticks + self.base_ticks / 2);
        self.enforce(raft);
    }
}

/// Returns a bound that is above each timeout.
pub(super) fn ticks_bound(timing: Timing) -> usize {
    2 * timing.election_ticks + growth_ticks_max(timing)
}

fn growth_ticks_max(timing: Timing) -> usize {
    GROWTH_MAX.div_duration_f64(timing.tick) as usize
}
