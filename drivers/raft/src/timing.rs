//! Timers, delays, and ticks, the unit in which the driver measures its timeouts.

use std::time::Duration;

use quorate_driver_api::TimerId;

/// The timer that fires once per tick.
pub(crate) const TICK: TimerId = TimerId(1);

/// The timer that fires when a commit notice may be due.
pub(crate) const COMMIT_TIMER: TimerId = TimerId(2);

/// The timer that fires when a follower asks for pre-votes early.
pub(crate) const FAILOVER_TIMER: TimerId = TimerId(3);

/// How long a node has been silent when the host reports it as unreachable.
pub(crate) const UNREACHABLE_AFTER: Duration = Duration::from_secs(1);

/// How long a commit index waits for another message to a follower. This exceeds the pause between
/// two calls of a busy client, and is the most that a subscriber on a follower is delayed.
pub(crate) const COMMIT_DELAY: Duration = Duration::from_millis(2);

/// How long a small batch may wait for the commit of the previous one, once that is flushed. This
/// exceeds a round trip in a local network, and is small against those that pipelining has to hide.
pub(crate) const BATCH_DELAY_MAX: Duration = Duration::from_millis(2);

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
