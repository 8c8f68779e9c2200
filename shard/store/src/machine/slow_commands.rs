//! Predicts from earlier batches whether the application's code will be slow in the next one.
//!
//! A slow batch sends further ones to another thread, in proportion to its duration. The thread
//! switches thus cost only a part of what it took, even if only the scheduler has delayed it.

use std::time::Duration;

/// A batch is slow by the time that it takes beyond these.
const BATCH_TIME: Duration = Duration::from_micros(200);
const FRAME_TIME: Duration = Duration::from_micros(20);

/// Each such excess sends one further batch to the other thread.
const EXCESS_PER_BATCH: Duration = Duration::from_micros(100);

#[derive(Debug, Default)]
pub(super) struct SlowCommands {
    batches_left: u128,
}

impl SlowCommands {
    /// Records a batch that has run code of the application.
    pub(super) fn record(&mut self, took: Duration, frames: usize) {
        let excess = took.saturating_sub(BATCH_TIME + FRAME_TIME * frames as u32);
        let batches = excess.as_micros() / EXCESS_PER_BATCH.as_micros();
        self.batches_left = batches.max(self.batches_left.saturating_sub(1));
    }

    pub(super) const fn are_expected(&self) -> bool {
        self.batches_left > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_batch_is_remembered_in_proportion_and_a_large_one_is_not_slow() {
        for (micros, frames, remembered) in [(1020, 1, 8), (200_220, 1, 2000), (5000, 1000, 0)] {
            let (mut commands, mut batches) = (SlowCommands::default(), 0);
            commands.record(Duration::from_micros(micros), frames);
            while commands.are_expected() {
                commands.record(Duration::ZERO, 1);
                batches += 1;
            }
            assert_eq!(batches, remembered);
        }
    }
}
