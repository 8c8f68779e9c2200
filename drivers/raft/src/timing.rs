//! Ticks, the unit in which the driver measures its timeouts.

use std::time::Duration;

use quorate_driver_api::TimerId;

/// The engine's only timer, which fires once per tick.
pub(crate) const TICK: TimerId = TimerId(1);

/// Ticks after which an unanswered hello is sent again.
pub(crate) const HELLO_TICKS: usize = 4;

/// Ticks per election timeout.
///
/// The randomized timeout is 20 to 29 ticks. Two nodes that draw the same number still time out at
/// different moments, because each starts ticking at a random offset.
const ELECTION_TICKS: u32 = 20;

/// The configured timeouts, converted to ticks.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Timing {
    /// The length of one tick.
    pub(crate) tick: Duration,
    pub(crate) election_timeout: Duration,
    pub(crate) election_ticks: usize,
    pub(crate) heartbeat_ticks: usize,
}

impl Timing {
    /// Converts timeouts that the configuration has validated.
    pub(crate) fn new(election_timeout: Duration, heartbeat_interval: Duration) -> Self {
        let tick = election_timeout / ELECTION_TICKS;
        let heartbeat_ticks = heartbeat_interval.as_nanos().div_ceil(tick.as_nanos());
        Self {
            tick,
            election_timeout,
            election_ticks: ELECTION_TICKS as usize,
            heartbeat_ticks: usize::try_from(heartbeat_ticks)
                .expect("the heartbeat interval is shorter than the election timeout"),
        }
    }
}
