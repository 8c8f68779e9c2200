//! Chooses the thread that runs the next round.
//!
//! Waking another thread costs more than a round for one call, so a lone caller runs the round
//! itself. Under load, the delay of a hand-over lets commands accumulate, and one round serves all.

use std::time::{Duration, Instant};

/// A round with this many commands or answers shows that several callers are active.
const CROWD: usize = 4;

/// For how many rounds a crowd is remembered. Rounds for acknowledgements and flushes are small at
/// any load.
const CROWD_ROUNDS: u32 = 16;

/// After this many consecutive rounds on callers' threads, one is handed over. Callers that share a
/// thread otherwise never queue, so their number would go unnoticed.
const CALLER_ROUNDS_MAX: u32 = 256;

/// A round that takes this long delays the other work of a borrowed thread too much.
const SLOW_ROUND: Duration = Duration::from_millis(20);

/// A slow round counts only if it follows another within this many rounds on borrowed threads. On a
/// busy machine, any round can be slow because its thread was preempted.
const SUSPECT_ROUNDS: u32 = 32;

/// After a repeated slow round, the engine thread runs all rounds for this multiple of its
/// duration. A slow state machine thus takes about 1 % of the time of other threads.
const SLOW_FACTOR: u32 = 100;

/// Where a round runs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Runner {
    /// At once, on the thread that queued a command.
    Caller,
    /// In a task of the runtime, after the tasks that are ready.
    Task,
    /// On the engine thread.
    Thread,
}

/// What recent rounds suggest for the next one.
#[derive(Debug)]
pub(crate) struct Placement {
    /// Whether rounds may leave the engine thread at all.
    inline: bool,
    /// For how many more rounds the node counts as crowded.
    crowded: u32,
    /// The number of consecutive rounds on callers' threads.
    caller_rounds: u32,
    /// For how many more rounds on borrowed threads a slow one counts as repeated.
    suspect: u32,
    /// Until when a slow round confines all rounds to the engine thread.
    confined_until: Option<Instant>,
}

impl Placement {
    pub(crate) const fn new(inline: bool) -> Self {
        Self { inline, crowded: 0, caller_rounds: 0, suspect: 0, confined_until: None }
    }

    /// Returns the best runner for the next round.
    pub(crate) const fn choose(&self) -> Runner {
        if !self.inline || self.confined_until.is_some() {
            Runner::Thread
        } else if self.crowded > 0 || self.caller_rounds >= CALLER_ROUNDS_MAX {
            Runner::Task
        } else {
            Runner::Caller
        }
    }

    /// Records a round. `load` is its number of commands or answers, whichever is larger.
    pub(crate) fn record(&mut self, runner: Runner, load: usize, began: Instant, ended: Instant) {
        self.crowded = if load >= CROWD { CROWD_ROUNDS } else { self.crowded.saturating_sub(1) };
        self.caller_rounds = if runner == Runner::Caller { self.caller_rounds + 1 } else { 0 };
        self.confined_until.take_if(|until| *until <= ended);
        if runner == Runner::Thread {
            return;
        }
        let took = ended - began;
        if took < SLOW_ROUND {
            self.suspect = self.suspect.saturating_sub(1);
        } else if std::mem::replace(&mut self.suspect, SUSPECT_ROUNDS) > 0 {
            self.confined_until = Some(ended + took * SLOW_FACTOR);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs instant rounds with these loads, and returns their runners.
    fn runners(placement: &mut Placement, loads: impl IntoIterator<Item = usize>) -> Vec<Runner> {
        let now = Instant::now();
        let run = |load| {
            let runner = placement.choose();
            placement.record(runner, load, now, now);
            runner
        };
        loads.into_iter().map(run).collect()
    }

    #[test]
    fn lone_caller_runs_its_rounds_except_for_a_probe() {
        let runners = runners(&mut Placement::new(true), [1; 300]);
        let handed_over = (0..).zip(runners).filter(|(_, runner)| *runner != Runner::Caller);
        assert!(handed_over.eq([(CALLER_ROUNDS_MAX, Runner::Task)]));
    }

    #[test]
    fn rounds_are_handed_over_until_a_crowd_has_left() {
        let mut placement = Placement::new(true);
        assert_eq!(runners(&mut placement, [CROWD - 1, CROWD]), [Runner::Caller; 2]);
        const SMALL: usize = CROWD_ROUNDS as usize;
        assert_eq!(runners(&mut placement, [1; SMALL]), [Runner::Task; SMALL]);
        assert_eq!(placement.choose(), Runner::Caller);
    }

    #[test]
    fn rare_slow_rounds_change_nothing() {
        let (mut placement, began) = (Placement::new(true), Instant::now());
        const FAST: usize = SUSPECT_ROUNDS as usize;
        for _ in 0..3 {
            placement.record(Runner::Caller, 1, began, began + SLOW_ROUND);
            assert_eq!(runners(&mut placement, [1; FAST]), [Runner::Caller; FAST]);
        }
    }

    #[test]
    fn repeated_slow_round_confines_rounds_to_the_engine_thread_for_a_while() {
        let (mut placement, began) = (Placement::new(true), Instant::now());
        let ended = began + SLOW_ROUND;
        placement.record(Runner::Caller, 1, began, ended);
        placement.record(Runner::Task, 1, began, ended);
        let until = ended + SLOW_ROUND * SLOW_FACTOR;
        placement.record(Runner::Thread, 1, ended, until - SLOW_ROUND);
        assert_eq!(placement.choose(), Runner::Thread);
        placement.record(Runner::Thread, 1, until - SLOW_ROUND, until);
        assert_eq!(placement.choose(), Runner::Caller);
    }

    #[test]
    fn without_inline_rounds_the_engine_thread_runs_all() {
        assert_eq!(runners(&mut Placement::new(false), [1, CROWD, 1]), [Runner::Thread; 3]);
    }
}
