//! The timeouts of a height: their durations, their timer ids, and which of them are running.

use std::collections::BTreeSet;
use std::time::Duration;

use malachitebft_core_types::{LinearTimeouts, Round, Timeout, TimeoutKind};
use quorate_replicator::planted;

use super::action::Action;
use crate::config::Timing;

/// The timers that the core has set.
pub(super) struct Timers {
    durations: LinearTimeouts,
    active: BTreeSet<u64>,
}

impl Timers {
    pub(super) const fn new(timing: &Timing) -> Self {
        let durations = LinearTimeouts {
            propose: timing.propose,
            propose_delta: timing.longer,
            prevote: timing.prevote,
            prevote_delta: timing.longer,
            precommit: timing.precommit,
            precommit_delta: timing.longer,
            rebroadcast: timing.rebroadcast,
            max_timeout: timing.longest,
        };
        Self { durations, active: BTreeSet::new() }
    }

    pub(super) fn is_active(&self, timer: u64) -> bool {
        self.active.contains(&timer)
    }

    pub(super) fn active(&self) -> impl Iterator<Item = u64> {
        self.active.iter().copied()
    }

    pub(super) fn schedule(&mut self, timeout: Timeout, actions: &mut Vec<Action>) {
        let timer = timer_of(timeout);
        self.active.insert(timer);
        actions.push(Action::Timer(timer, Some(self.durations.duration_for(timeout))));
        planted!(WaitsForSilent, self.cancel(Timeout::propose(timeout.round), actions));
    }

    pub(super) fn cancel(&mut self, timeout: Timeout, actions: &mut Vec<Action>) {
        let timer = timer_of(timeout);
        if self.active.remove(&timer) {
            actions.push(Action::Timer(timer, None));
        }
    }

    pub(super) fn cancel_all(&mut self, actions: &mut Vec<Action>) {
        let timers = std::mem::take(&mut self.active).into_iter();
        actions.extend(timers.map(|timer| Action::Timer(timer, None)));
    }

    /// Returns the timeout of a timer that has fired, or `None` if the timer was not active.
    pub(super) fn expire(&mut self, timer: u64) -> Option<Timeout> {
        self.active.take(&timer).and_then(timeout_of)
    }
}

/// Returns the id of the propose timer of `round`.
pub(crate) fn propose_timer(round: u32) -> u64 {
    timer_of(Timeout::propose(Round::new(round)))
}

/// Returns the ids of the propose, prevote and precommit timers of `round`.
pub(crate) fn step_timers(round: u32) -> [u64; 3] {
    [Timeout::propose, Timeout::prevote, Timeout::precommit]
        .map(|it| timer_of(it(Round::new(round))))
}

/// The part of a round in which a validator waits for others.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Step {
    Propose,
    Prevote,
    Precommit,
}

/// Returns the step that a timer ends, if any.
pub(crate) fn step_of(timer: u64) -> Option<Step> {
    match timeout_of(timer)?.kind {
        TimeoutKind::Propose => Some(Step::Propose),
        TimeoutKind::Prevote => Some(Step::Prevote),
        TimeoutKind::Precommit => Some(Step::Precommit),
        TimeoutKind::Rebroadcast | TimeoutKind::FinalizeHeight(_) => None,
    }
}

/// Packs the kind and round of a timeout into a timer id.
pub(super) const fn timer_of(timeout: Timeout) -> u64 {
    let kind = match timeout.kind {
        TimeoutKind::Propose => 1,
        TimeoutKind::Prevote => 2,
        TimeoutKind::Precommit => 3,
        TimeoutKind::Rebroadcast => 4,
        TimeoutKind::FinalizeHeight(_) => 5,
    };
    let round = match timeout.round {
        Round::Nil => u32::MAX,
        Round::Some(round) => round,
    };
    kind << 32 | round as u64
}

/// Unpacks a timer id into a timeout.
fn timeout_of(timer: u64) -> Option<Timeout> {
    let kind = match timer >> 32 {
        1 => TimeoutKind::Propose,
        2 => TimeoutKind::Prevote,
        3 => TimeoutKind::Precommit,
        4 => TimeoutKind::Rebroadcast,
        5 => TimeoutKind::FinalizeHeight(Duration::ZERO),
        _ => return None,
    };
    let round = u32::try_from(timer & u64::from(u32::MAX)).ok()?;
    Some(Timeout::new(Round::new(round), kind))
}
