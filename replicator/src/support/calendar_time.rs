//! Calendar time, as batches, checkpoints and backups record it.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::{Deserialize, Serialize};

/// The last millisecond of the year 9999. Later times cannot be printed.
const MS_MAX: u64 = 253_402_300_799_999;

/// A reading of a wall clock, in milliseconds since 1970.
///
/// Only restores use it. It never affects [`LogTime`](crate::LogTime), so a wrong clock expires
/// nothing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(from = "u64", into = "u64")]
pub struct CalendarTime(u64);

impl CalendarTime {
    /// The beginning of 1970.
    pub const ZERO: Self = Self(0);
}

/// Saturates at the end of the year 9999.
impl From<u64> for CalendarTime {
    fn from(ms: u64) -> Self {
        Self(ms.min(MS_MAX))
    }
}

impl From<CalendarTime> for u64 {
    fn from(time: CalendarTime) -> Self {
        time.0
    }
}

/// Rounds down to a millisecond, and saturates at 1970 and at the end of 9999.
impl From<SystemTime> for CalendarTime {
    fn from(time: SystemTime) -> Self {
        let since = time.duration_since(UNIX_EPOCH).unwrap_or_default();
        u64::try_from(since.as_millis()).unwrap_or(u64::MAX).into()
    }
}

impl From<CalendarTime> for SystemTime {
    fn from(time: CalendarTime) -> Self {
        UNIX_EPOCH + Duration::from_millis(time.0)
    }
}
