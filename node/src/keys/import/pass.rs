//! Passes, in which an import proposes the lines again that a rate limit has refused.
//!
//! A refusal is a decision, which the session would only repeat. Such a line therefore needs a new
//! serial. After a refusal, the import awaits all answers, stores which lines are left, and
//! continues with them in the next pass, whose serials are above all earlier ones.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The pause before a further pass. A rate limit admits a burst of one second's worth.
pub(super) const PASS_PAUSE: Duration = Duration::from_secs(1);

/// The low bits of a serial, which hold the number of its line.
const LINE_BITS: u32 = 36;

/// The lines that one pass proposes. The first pass has all of them.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Pass {
    number: u32,
    /// The first line that no earlier pass has read.
    reached: u64,
    /// The lines below `reached` that are still to be applied.
    left: BTreeSet<u64>,
}

impl Pass {
    pub(super) const fn is_first(&self) -> bool {
        self.number == 0
    }

    pub(super) fn includes(&self, line: u64) -> bool {
        line >= self.reached || self.left.contains(&line)
    }

    pub(super) fn serial(&self, line: u64) -> u64 {
        (u64::from(self.number) << LINE_BITS) + line
    }

    /// Returns the next pass. Of the lines up to `last_read`, it includes only `left`.
    pub(super) fn next(&self, last_read: u64, left: impl Iterator<Item = u64>) -> Self {
        Self {
            number: self.number + 1,
            reached: self.reached.max(last_read + 1),
            left: left.chain(self.left.range(last_read + 1..).copied()).collect(),
        }
    }
}

/// Sizes the chunks under a rate limit. Each refused frame costs log, so few should be in flight.
#[derive(Debug, Default)]
pub(super) struct Pace {
    /// The lines that the previous pass applied.
    before: usize,
    /// The lines that this pass has applied.
    pub(super) applied: usize,
}

impl Pace {
    pub(super) fn chunk_frames(&self) -> usize {
        self.before.max(self.applied) / 4 + 1
    }

    pub(super) fn next_pass(&mut self) {
        self.before = std::mem::take(&mut self.applied);
    }
}
