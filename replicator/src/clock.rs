//! Log time, which state machines see, and monotonic time, which everything else uses.

use std::fmt;
use std::ops::{Add, AddAssign};
use std::time::{Duration, Instant, SystemTime};

use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};

/// Milliseconds of service since genesis: the only time that a state machine sees.
///
/// A proposer stamps each batch with the last applied log time plus the monotonic time elapsed
/// since. Log time never decreases, and pauses while no node runs. It does not depend on wall
/// clocks, so all nodes agree on what has expired.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct LogTime(u64);

impl LogTime {
    /// The moment of genesis.
    pub const ZERO: Self = Self(0);

    /// Returns the time `ms` milliseconds after genesis.
    pub const fn from_ms(ms: u64) -> Self {
        Self(ms)
    }

    /// Milliseconds since genesis.
    pub const fn as_ms(self) -> u64 {
        self.0
    }

    /// Adds `ms` milliseconds, saturating on overflow.
    #[must_use]
    pub const fn plus_ms(self, ms: u64) -> Self {
        Self(self.0.saturating_add(ms))
    }
}

/// Rounds up to whole milliseconds, so that a deadline is never early, and saturates on overflow.
impl Add<Duration> for LogTime {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        self.plus_ms(u64::try_from(duration.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX))
    }
}

impl AddAssign<Duration> for LogTime {
    fn add_assign(&mut self, duration: Duration) {
        *self = *self + duration;
    }
}

impl fmt::Display for LogTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:03} s", self.0 / 1000, self.0 % 1000)
    }
}

impl fmt::Debug for LogTime {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A source of monotonic time. Only differences between readings are meaningful.
pub trait Clock: fmt::Debug + Send + Sync + 'static {
    /// Returns the time since a fixed origin. The result never decreases.
    fn now(&self) -> Duration;

    /// Returns the date and time, which may be wrong or jump. The node only records it, for
    /// restores.
    fn calendar(&self) -> SystemTime {
        SystemTime::now()
    }

    /// Returns how long the machine has been suspended since this clock's origin. Only time that
    /// [`now`](Self::now) has not counted is included. The default is zero.
    fn suspended(&self) -> Duration {
        Duration::ZERO
    }

    /// Whether this clock shows the time of the async runtime in which the node is opened.
    ///
    /// A test can pause that time. If this returns true, the node uses the runtime's timers, and
    /// keeps paused time from advancing while its threads work. The answer must not change.
    fn follows_runtime(&self) -> bool {
        false
    }
}

/// The system's monotonic clock, counted from the creation of this value.
#[derive(Clone, Copy, Debug)]
pub struct MonotonicClock {
    began: Instant,
    /// The value of `uptime` at `began`. Unlike `Instant`, it also counts time in suspension.
    uptime_at_begin: Duration,
}

impl MonotonicClock {
    /// Creates a clock that starts at zero.
    pub fn new() -> Self {
        Self { began: Instant::now(), uptime_at_begin: uptime() }
    }
}

impl Default for MonotonicClock {
    fn default() -> Self {
        Self::new()
    }
}

impl Clock for MonotonicClock {
    fn now(&self) -> Duration {
        self.began.elapsed()
    }

    /// Returns the time since this clock's creation that `uptime` has counted and `Instant` has
    /// not. That difference is the time for which the machine was suspended.
    fn suspended(&self) -> Duration {
        uptime().saturating_sub(self.uptime_at_begin).saturating_sub(self.now())
    }
}

/// Reads a system clock that keeps running while the machine is suspended.
fn uptime() -> Duration {
    #[cfg(target_os = "linux")]
    let clock = ClockId::Boottime;
    // On macOS, the monotonic clock includes suspension; on Linux, it does not.
    #[cfg(not(target_os = "linux"))]
    let clock = ClockId::Monotonic;
    Duration::try_from(clock_gettime(clock)).unwrap_or_default()
}
