//! Lets the callers that a batch has answered join the next batch.
//!
//! Callers that wait for each answer otherwise split into two halves that take turns. Every call
//! then waits for two rounds: that of the other half, and its own.
//!
//! ```text
//!   without:  | round of A | round of B | round of A | round of B |
//!   with:     | round of A and B |wait| round of A and B |wait|
//! ```
//!
//! A wait is complete when as many calls have arrived as were answered, so a lone caller never
//! waits. Each wait that ends incomplete makes the next ones rarer. That happens by the third wait
//! if calls arrive at their own pace, because each batch is then larger than the last.

use std::time::Duration;

use quorate_driver_api::Now;

/// A shorter round waits for neither disk nor network, so sharing it saves nothing.
const ROUND_MIN: Duration = Duration::from_micros(100);

/// No wait is longer, however long a round takes.
const WAIT_MAX: Duration = Duration::from_millis(10);

/// Waits begin after this many busy rounds in a row. Each incomplete wait doubles the number.
const BUSY_ROUNDS_MIN: u32 = 4;
const BUSY_ROUNDS_MAX: u32 = 1024;

/// After this many complete waits in a row, earlier incomplete ones no longer count.
const COMPLETE_WAITS_TO_RESET: u32 = 4;

/// Decides whether the next batch waits for the callers of the last one.
#[derive(Debug)]
pub(super) struct Gathering {
    phase: Phase,
    /// Consecutive rounds of at least [`ROUND_MIN`] that had several callers.
    busy_rounds: u32,
    busy_rounds_needed: u32,
    complete_waits: u32,
}

#[derive(Debug)]
enum Phase {
    Idle,
    /// The newest batch is undecided.
    Round {
        began: Now,
        calls: usize,
    },
    Wait(Wait),
}

/// A wait lasts for one round. Arriving calls extend it, to at most two.
#[derive(Debug)]
struct Wait {
    round: Duration,
    until: Now,
    until_max: Now,
    calls_queued: usize,
    calls_expected: usize,
    /// Whether any frame has waited.
    has_held: bool,
}

impl Gathering {
    pub(super) const fn new() -> Self {
        Self {
            phase: Phase::Idle,
            busy_rounds: 0,
            busy_rounds_needed: BUSY_ROUNDS_MIN,
            complete_waits: 0,
        }
    }

    /// Notes a new batch with `calls` of this node's callers.
    pub(super) fn begin_round(&mut self, now: Now, calls: usize) {
        if let Phase::Wait(wait) =
            std::mem::replace(&mut self.phase, Phase::Round { began: now, calls })
            && wait.has_held
        {
            self.learn(calls >= wait.calls_expected);
        }
    }

    pub(super) const fn is_in_round(&self) -> bool {
        matches!(self.phase, Phase::Round { .. })
    }

    pub(super) const fn is_waiting(&self) -> bool {
        matches!(self.phase, Phase::Wait(_))
    }

    /// Notes that all batches are decided, and that `calls_queued` calls have arrived meanwhile.
    pub(super) fn end_round(&mut self, now: Now, calls_queued: usize) {
        let Phase::Round { began, calls } = std::mem::replace(&mut self.phase, Phase::Idle) else {
            return;
        };
        let (round, calls_expected) = (now.saturating_sub(began), calls_queued + calls);
        if round < ROUND_MIN || calls_expected < 2 {
            (self.busy_rounds, self.complete_waits) = (0, 0);
        } else if self.busy_rounds < self.busy_rounds_needed {
            self.busy_rounds += 1;
        } else {
            self.phase = Phase::Wait(Wait {
                round,
                until: now + WAIT_MAX.min(round),
                until_max: now + WAIT_MAX.min(2 * round),
                calls_queued,
                calls_expected,
                has_held: false,
            });
        }
    }

    /// Returns until when the idle frames wait for more calls, if they do.
    pub(super) fn hold(&mut self, now: Now, calls_queued: usize) -> Option<Now> {
        let Phase::Wait(wait) = &mut self.phase else { return None };
        if now >= wait.until || calls_queued >= wait.calls_expected {
            return None;
        }
        if calls_queued > std::mem::replace(&mut wait.calls_queued, calls_queued) {
            wait.until = (now + wait.round / 2).clamp(wait.until, wait.until_max);
        }
        wait.has_held = true;
        Some(wait.until)
    }

    fn learn(&mut self, is_complete: bool) {
        if is_complete {
            self.complete_waits = self.complete_waits.saturating_add(1);
            if self.complete_waits >= COMPLETE_WAITS_TO_RESET {
                self.busy_rounds_needed = BUSY_ROUNDS_MIN;
            }
        } else {
            (self.busy_rounds, self.complete_waits) = (0, 0);
            self.busy_rounds_needed = BUSY_ROUNDS_MAX.min(2 * self.busy_rounds_needed);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ROUND: Duration = Duration::from_millis(1);

    /// Runs rounds on `calls_at`, the sorted arrival times of calls. `answered` may add more calls
    /// for each batch. Returns the number of calls in each batch, and how long the batch was held.
    fn run(
        round: Duration,
        mut calls_at: Vec<Now>,
        answered: impl Fn(Now, usize) -> Vec<Now>,
    ) -> Vec<(usize, Duration)> {
        let (mut gathering, mut now, mut batches) = (Gathering::new(), Now::ZERO, Vec::new());
        while batches.len() < 3000 {
            let queued = |now| calls_at.partition_point(|at| *at <= now);
            now = now.max(calls_at[0]);
            let first = now;
            while let Some(until) = gathering.hold(now, queued(now)) {
                now = calls_at.get(queued(now)).map_or(until, |next| until.min(*next));
            }
            let calls = queued(now);
            batches.push((calls, now - first));
            gathering.begin_round(now, calls);
            now += round;
            gathering.end_round(now, queued(now) - calls);
            calls_at.drain(..calls);
            for at in answered(now, calls) {
                calls_at.insert(calls_at.partition_point(|other| *other <= at), at);
            }
        }
        batches
    }

    /// Runs 16 callers. Those of a batch return one after the other, `gap` apart.
    fn closed_loop(round: Duration, gap: Duration) -> Vec<(usize, Duration)> {
        let returns = |now, calls| (1..=calls).map(|call| now + gap * call as u32).collect();
        run(round, returns(Now::ZERO, 16), returns)
    }

    fn waits(batches: &[(usize, Duration)]) -> usize {
        batches.iter().filter(|(_, held)| !held.is_zero()).count()
    }

    #[test]
    fn callers_that_return_within_two_rounds_share_every_batch() {
        for gap in [ROUND / 100, ROUND / 9] {
            let batches = closed_loop(ROUND, gap);
            assert!(batches[20..].iter().all(|(calls, _)| *calls == 16), "{:?}", &batches[..30]);
        }
    }

    #[test]
    fn slow_callers_make_waits_rare() {
        let batches = closed_loop(ROUND, ROUND / 4);
        assert!((1..20).contains(&waits(&batches)), "{}", waits(&batches));
        assert!(batches.iter().all(|(_, held)| *held <= 2 * ROUND));
    }

    #[test]
    fn short_rounds_never_wait() {
        assert_eq!(waits(&closed_loop(ROUND_MIN / 2, ROUND_MIN / 100)), 0);
    }

    #[test]
    fn calls_at_their_own_pace_rarely_wait() {
        for (seed, calls_per_round) in [(1, 0.5), (2, 1.0), (3, 2.0), (4, 5.0), (5, 20.0)] {
            let (mut random, mut at) = (fastrand::Rng::with_seed(seed), Now::ZERO);
            let arrival = || {
                at += ROUND.mul_f64(-(1.0 - random.f64()).ln() / calls_per_round);
                at
            };
            let calls_at = std::iter::repeat_with(arrival).take(70_000).collect();
            let batches = run(ROUND, calls_at, |_, _| Vec::new());
            assert!(waits(&batches) <= batches.len() / 50, "seed {seed}: {}", waits(&batches));
        }
    }
}
