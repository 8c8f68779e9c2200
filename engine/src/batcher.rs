//! Packs waiting frames into batches for the engine, and wakes the engine when they stall.

use std::time::Duration;

use quorate_driver_api::{BatchEncoder, BatchHead, Demand, Input, Now};
use quorate_replicator::planted;
use quorate_storage::Body;

use crate::deadline::sooner;
use crate::engine_loop::EngineLoop;
use crate::group_clock::GroupClock;
use crate::pool::{Pending, Pool};
use crate::preview::Preview;
use crate::reads::Markers;
use crate::state::GroupState;

/// How long frames may stay unplaced before the core notifies the engine.
const WAITING_AFTER: Duration = Duration::from_millis(100);

/// How long a copy of another node's frame may stay undecided before the core notifies the engine.
/// This gives the proposer time to get the frame decided.
const COPIES_WAIT_AFTER: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(crate) struct Batcher {
    encoder: BatchEncoder,
    /// Since when frames have been waiting unplaced.
    waiting_since: Option<Now>,
}

impl Batcher {
    /// Offers as many batches as the engine demands. Returns whether it accepted any.
    pub(crate) fn offer(
        &mut self,
        now: Now,
        engine: &mut EngineLoop,
        pool: &mut Pool,
        markers: &mut Markers,
        state: &GroupState,
        clock: &GroupClock,
    ) -> bool {
        // A deadline of the state machine needs a batch to advance log time, even an empty one.
        let is_due =
            pool.placed() == 0 && state.next_deadline().is_some_and(|at| at <= clock.estimate(now));
        let mut needs_batch = is_due || markers.are_wanted();
        if !needs_batch && !pool.has_idle() && pool.oldest_copy_at().is_none() {
            return false;
        }
        let Demand::Here { batches, .. } = engine.get().demand() else { return false };
        pool.adopt_copies();
        let mut offered = false;
        for _ in 0..batches {
            let frames = take_harmless(pool, state);
            if frames.is_empty() && !needs_batch {
                break;
            }
            // If members may lie about the time, the local clock can lag the last batch.
            let log_time = clock.estimate(now).max(state.log_time());
            let head = BatchHead { log_time, witness: state.history_hash() };
            let body = self.encoder.encode(&head, frames.iter().map(Pending::frame));
            let Some(placed) = engine.propose(now, Body::Frames(body)) else {
                pool.put_back(frames);
                break;
            };
            pool.place(placed, log_time, frames);
            markers.mark(placed);
            self.waiting_since = None;
            (offered, needs_batch) = (true, false);
        }
        offered
    }

    /// Notifies the engine when frames or a deadline have waited for a batch for a while.
    pub(crate) fn notify_if_stalled(
        &mut self,
        now: Now,
        engine: &mut EngineLoop,
        pool: &mut Pool,
        state: &GroupState,
        clock: &GroupClock,
    ) {
        let copies_wait =
            pool.oldest_copy_at().is_some_and(|since| now >= since + COPIES_WAIT_AFTER);
        // Otherwise a proposer could censor callers with short timeouts forever.
        if pool.take_left_out() {
            engine.step(now, Input::Waiting);
        }
        let is_overdue = clock.overdue_after(state.next_deadline(), now) == Some(Duration::ZERO);
        if !pool.has_idle() && !copies_wait && !is_overdue {
            self.waiting_since = None;
            return;
        }
        let since = *self.waiting_since.get_or_insert(now);
        if now >= since + WAITING_AFTER {
            self.waiting_since = Some(now);
            engine.step(now, Input::Waiting);
        }
    }

    /// Returns when a batch or a notification is next due.
    pub(crate) fn wake_at(
        &self,
        now: Now,
        demand: &Demand,
        pool: &Pool,
        state: &GroupState,
        clock: &GroupClock,
    ) -> Option<Now> {
        let deadline = state.next_deadline();
        // Waking for a deadline is useless while a batch is in flight or this node cannot propose.
        let due = deadline.filter(|_| pool.placed() == 0 && matches!(demand, Demand::Here { .. }));
        planted!(NeverDue, due = None);
        let due = due.map(|at| now + clock.until(at, now));
        if let Some(since) = self.waiting_since {
            return sooner(due, Some(since + WAITING_AFTER));
        }
        // The clock may have been set at the end of this turn. If that made a deadline overdue,
        // wake up after a short delay.
        let overdue =
            clock.overdue_after(deadline, now).map(|after| now + after.max(WAITING_AFTER));
        let copies = pool.oldest_copy_at().map(|since| since + COPIES_WAIT_AFTER);
        sooner(due, sooner(overdue, copies))
    }

    pub(crate) fn shrink(&mut self) {
        self.encoder = BatchEncoder::default();
    }
}

/// Takes the frames of the next batch, and drops those that have become harmful.
///
/// Every frame was harmless on admission, but voters check against the current state. The result
/// may have changed for other nodes' frames, and for frames that were admitted as duplicates.
fn take_harmless(pool: &mut Pool, state: &GroupState) -> Vec<Pending> {
    let mut preview = Preview::new(state);
    pool.take_batch(|frame, is_copy| {
        let is_opened = preview.pass(frame);
        (is_copy || is_opened) && preview.is_harmful(frame)
    })
}

#[cfg(test)]
mod tests {
    use quorate_driver_api::Output;

    use super::*;
    use crate::testing::{clock, pool_with, recorded, serials, state_at};

    #[test]
    fn refused_batch_returns_to_the_pool_and_its_stall_is_reported_periodically() {
        let (mut engine, inputs) = recorded(Output::default());
        let (mut batcher, mut pool) = (Batcher::default(), pool_with(1..=2));
        let (state, clock, markers) = (&state_at(0), &clock(), &mut Markers::default());
        assert!(!batcher.offer(Now::ZERO, &mut engine, &mut pool, markers, state, clock));
        for (ms, notifications, wake_ms) in
            [(0, 0, 100), (99, 0, 100), (100, 1, 200), (150, 0, 200)]
        {
            let now = Duration::from_millis(ms);
            batcher.notify_if_stalled(now, &mut engine, &mut pool, state, clock);
            assert_eq!(inputs.try_iter().count(), notifications, "at {ms} ms");
            let wake_at = batcher.wake_at(now, &Demand::Nowhere, &pool, state, clock);
            assert_eq!(wake_at, Some(Duration::from_millis(wake_ms)));
        }
        assert_eq!(serials(&take_harmless(&mut pool, state)), [1, 2]);
    }
}
