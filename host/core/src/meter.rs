//! Counts the batches of a group, and times how long frames wait for their decision.
//!
//! The meter inspects the pool once per turn, and follows one batch at a time. Its cost therefore
//! does not depend on the number of frames. No other part reads its results.

use std::time::Duration;

use quorate_driver_api::Now;
use quorate_replicator::GroupMetrics;

use crate::frames::pool::{Dispatch, Pool};

/// The stages that ended in one turn, timed by the clock of the shell.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TurnTimes {
    /// How long frames had waited when they were proposed or forwarded.
    pub batch: Option<Duration>,
    /// The time from proposing a batch to applying it.
    pub commit: Option<Duration>,
    /// The time from forwarding frames to applying them.
    pub forward: Option<Duration>,
    /// Whether the turn applied frames.
    pub has_applied: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Meter {
    /// The times of the current turn, or of the last one between turns.
    pub(crate) times: TurnTimes,
    /// Since when frames have waited for the next batch or forward.
    waiting_since: Option<Now>,
    /// The batch or forward that is being timed, and its start.
    timed: Option<(Dispatch, Now)>,
    batches: u64,
    frames: u64,
    bytes: u64,
}

impl Meter {
    /// `has_applied` is whether a job has applied batches since the last turn.
    pub(crate) fn begin_turn(&mut self, has_applied: bool) {
        let has_applied = has_applied && self.times.has_applied;
        self.times = TurnTimes { has_applied, ..TurnTimes::default() };
    }

    /// Counts an applied batch.
    pub(crate) const fn applied(&mut self, frames: usize, bytes: u64) {
        self.bytes += bytes;
        if frames > 0 {
            self.batches += 1;
            self.frames += frames as u64;
            self.times.has_applied = true;
        }
    }

    /// Times the stages that frames have passed in this turn.
    #[inline]
    pub(crate) fn end_turn(&mut self, now: Now, pool: &mut Pool) {
        self.stop_if_decided(now, pool);
        if let Some(dispatch) = pool.take_dispatch() {
            self.times.batch = Some(now.saturating_sub(self.waiting_since.take().unwrap_or(now)));
            if self.timed.is_none() {
                self.timed = Some((dispatch, now));
                // A single node without a disk decides a batch in the turn that proposes it.
                self.stop_if_decided(now, pool);
            }
        }
        self.waiting_since = pool.has_idle().then(|| self.waiting_since.unwrap_or(now));
    }

    #[inline]
    fn stop_if_decided(&mut self, now: Now, pool: &Pool) {
        let ended = self.timed.take_if(|(dispatch, _)| !pool.awaits(*dispatch));
        // Frames also leave the pool when their callers time out, which is no decision.
        match ended.filter(|_| self.times.has_applied) {
            Some((Dispatch::Placed(_), at)) => self.times.commit = Some(now.saturating_sub(at)),
            Some((Dispatch::Forwarded(_), at)) => self.times.forward = Some(now.saturating_sub(at)),
            None => {}
        }
    }

    pub(crate) const fn write_counters(&self, metrics: &mut GroupMetrics) {
        (metrics.batches, metrics.frames, metrics.bytes) = (self.batches, self.frames, self.bytes);
    }
}

#[cfg(test)]
mod tests {
    use quorate_replicator::{Decision, LogTime};

    use super::*;
    use crate::frames::shared_links::Lane;
    use crate::testing::{LATER, frame, placed, pool_with};

    const fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    /// Ends a turn that applied `frames` frames, and returns its times.
    fn turn(meter: &mut Meter, now: Now, pool: &mut Pool, frames: usize) -> TurnTimes {
        meter.begin_turn(false);
        meter.applied(frames, 0);
        meter.end_turn(now, pool);
        meter.times
    }

    #[test]
    fn placed_batch_is_timed_from_its_first_frame_to_its_delivery() {
        let (mut meter, mut pool) = (Meter::default(), pool_with(1..=2));
        for now in [ms(1), ms(2)] {
            assert_eq!(turn(&mut meter, now, &mut pool, 0), TurnTimes::default());
        }
        let frames = pool.take_batch(Lane::Batches, |_, _| false);
        pool.place(placed(2, 0), LogTime::ZERO, frames);
        assert_eq!(turn(&mut meter, ms(4), &mut pool, 0).batch, Some(ms(3)));
        assert_eq!(turn(&mut meter, ms(5), &mut pool, 1).commit, None, "an earlier batch");
        pool.deliver(placed(2, 0));
        let times = turn(&mut meter, ms(9), &mut pool, 2);
        assert_eq!((times.batch, times.commit, times.forward), (None, Some(ms(5)), None));
        assert_eq!((meter.batches, meter.frames), (2, 3));
    }

    #[test]
    fn forward_is_timed_only_if_it_is_decided() {
        for is_decided in [true, false] {
            let (mut meter, mut pool) = (Meter::default(), pool_with(1..=1));
            let frames = pool.take_batch(Lane::Batches, |_, _| false);
            pool.forward(frames);
            assert_eq!(turn(&mut meter, ms(1), &mut pool, 1).forward, None);
            if is_decided {
                pool.answer_released(frame(1).content(), &Ok(Decision::Undecided), &mut Vec::new());
            } else {
                pool.expire(LATER, &mut Vec::new());
            }
            let times = turn(&mut meter, ms(3), &mut pool, usize::from(is_decided));
            assert_eq!(times.forward, is_decided.then_some(ms(2)));
            assert_eq!(turn(&mut meter, ms(4), &mut pool, 1).forward, None);
        }
    }
}
