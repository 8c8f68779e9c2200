//! Fits the size of batches and forwards to the speed of the links.
//!
//! A write waits for all bytes that have left the pool before it. On a slow link, they must
//! therefore stay in the pool, where a small write can [pass them](super::turns).

use std::time::Duration;

use quorate_driver_api::Now;
use quorate_replicator::limits::BATCH_BYTES_MAX;

/// Frames below this size take no noticeable time on a slow link.
pub(crate) const SMALL_BYTES: usize = 16 << 10;

const BYTES_MIN: usize = 64 << 10;
const BYTES_AT_FIRST: usize = 256 << 10;

/// The size grows if a full batch spends less than this in queues, and shrinks above twice this.
const QUEUE_TIME: Duration = Duration::from_millis(250);

/// How many full batches or forwards may be undecided.
const WINDOW: usize = 4;

#[derive(Debug)]
pub(crate) struct Pace {
    has_peers: bool,
    bytes: usize,
    /// Whether the last large batch has spent [`QUEUE_TIME`] in queues.
    is_slow: bool,
    /// How long the decision of a small batch takes if it waits for no other.
    latency: Duration,
}

/// A batch or forward whose decision is timed.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sample {
    pub(super) since: Now,
    pub(super) bytes: usize,
    pub(super) is_alone: bool,
    /// Whether it has waited for capacity in the window, which other groups had filled.
    pub(super) has_waited: bool,
}

impl Default for Pace {
    fn default() -> Self {
        Self { has_peers: false, bytes: BATCH_BYTES_MAX, is_slow: false, latency: Duration::ZERO }
    }
}

impl Pace {
    /// A group without peers has no links, and always fills its batches.
    #[inline]
    pub(crate) const fn set_peers(&mut self, has_peers: bool) {
        if std::mem::replace(&mut self.has_peers, has_peers) != has_peers {
            self.bytes = if has_peers { BYTES_AT_FIRST } else { BATCH_BYTES_MAX };
        }
    }

    /// Returns the size from which a batch or forward is full.
    pub(super) const fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) const fn window_bytes(&self) -> usize {
        WINDOW * self.bytes
    }

    pub(super) const fn is_limited(&self) -> bool {
        self.bytes < BATCH_BYTES_MAX || self.is_slow
    }

    pub(super) fn decided(&mut self, sample: Sample, now: Now) {
        let Sample { since, bytes, is_alone, has_waited } = sample;
        let took = now.saturating_sub(since);
        let queued = took.saturating_sub(2 * self.latency);
        if bytes < BYTES_MIN && !has_waited {
            // It can still have waited for an election, or for the batches of other nodes.
            if is_alone {
                self.latency = took.min(QUEUE_TIME);
            }
            return;
        }
        self.is_slow = queued >= QUEUE_TIME && self.has_peers;
        if queued > 2 * QUEUE_TIME && self.has_peers {
            self.bytes = BYTES_MIN.max(self.bytes / 2);
        } else if queued < QUEUE_TIME && (bytes >= self.bytes || has_waited) {
            self.bytes = BATCH_BYTES_MAX.min(2 * self.bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn size_follows_the_rate_of_the_link_and_not_its_latency() {
        let mut pace = Pace::default();
        pace.set_peers(true);
        for (latency_ms, bytes_per_ms, expected) in
            [(0, 100, BYTES_MIN), (400, 10_000, BATCH_BYTES_MAX), (0, 1000, 256 << 10)]
        {
            for is_full in [false, true, true, true, true, true] {
                let bytes = if is_full { pace.bytes() } else { 10 };
                let took = Duration::from_millis(latency_ms + (bytes / bytes_per_ms) as u64);
                pace.decided(
                    Sample { since: Now::ZERO, bytes, is_alone: true, has_waited: false },
                    took,
                );
            }
            assert_eq!(pace.bytes(), expected);
        }
    }
}
