//! Dates batches with calendar time, and bounds the dates of proposers that may be Byzantine.
//!
//! Only a restore to a moment reads the dates. A wrong wall clock must therefore stop no group:
//!
//! 1. A validator withholds its vote from a misdated candidate, so another proposer takes over.
//! 2. If the height is still undecided after [`WITHHOLD_MAX`], the clocks disagree or the group has
//!    stalled. The validator votes after all, and leaves its own batches undated for a while.
//! 3. An undated batch is always valid. A restore refuses the moments around it.

use std::time::Duration;

use quorate_driver_api::Now;
use quorate_replicator::CalendarTime;
use quorate_storage::Index;

/// How far the date of a candidate may be from a validator's wall clock.
const SKEW_MS_MAX: u64 = 10_000;

/// How long a validator withholds its vote at one height. That lasts for several rounds.
const WITHHOLD_MAX: Duration = Duration::from_secs(3);

/// How long a validator leaves its batches undated after it has accepted a misdated one.
const UNDATED_FOR: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(crate) struct Calendar {
    /// The wall clock at this turn; `None` if the shell has none.
    reading: Option<CalendarTime>,
    /// Whether proposers may be Byzantine.
    is_doubting: bool,
    /// The last index with a misdated candidate, and when the first one was checked.
    misdated: Option<(Index, Now)>,
    undated_until: Now,
}

impl Calendar {
    pub(crate) const fn new(is_doubting: bool) -> Self {
        Self { reading: None, is_doubting, misdated: None, undated_until: Now::ZERO }
    }

    pub(crate) const fn set(&mut self, reading: CalendarTime) {
        self.reading = Some(reading);
    }

    /// Returns the date of a batch that this node proposes.
    pub(crate) fn date(&self, now: Now) -> Option<CalendarTime> {
        self.reading.filter(|_| now >= self.undated_until)
    }

    /// Returns whether this node may vote for a candidate at `index` that has this `date`.
    pub(crate) fn accepts(&mut self, index: Index, date: CalendarTime, now: Now) -> bool {
        let Some(reading) = self.reading.filter(|_| self.is_doubting) else { return true };
        let skew_ms = u64::from(reading).abs_diff(date.into());
        if skew_ms <= SKEW_MS_MAX {
            return true;
        }
        self.misdated.take_if(|(known, _)| *known != index);
        let (_, since) = *self.misdated.get_or_insert((index, now));
        if now < since + WITHHOLD_MAX {
            return false;
        }
        if now >= self.undated_until {
            tracing::warn!(
                "the date of batch {index} is {} s from this node's clock; if this repeats \
                 although the network is not congested, synchronise the validators' clocks, which \
                 a restore to a moment needs",
                skew_ms / 1000
            );
        }
        self.undated_until = now + UNDATED_FOR;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const READING_MS: u64 = 1_000_000;

    fn calendar(is_doubting: bool) -> Calendar {
        let mut calendar = Calendar::new(is_doubting);
        calendar.set(READING_MS.into());
        calendar
    }

    #[test]
    fn validator_bounds_dates_in_both_directions_only_if_proposers_may_lie() {
        let (earliest, latest) = (READING_MS - SKEW_MS_MAX, READING_MS + SKEW_MS_MAX);
        let accepted = |is_doubting| {
            [earliest - 1, earliest, latest, latest + 1]
                .map(|ms| calendar(is_doubting).accepts(1, ms.into(), Now::ZERO))
        };
        assert_eq!(accepted(true), [false, true, true, false]);
        assert_eq!(accepted(false), [true; 4]);
    }

    #[test]
    fn disagreeing_clocks_delay_one_height_and_then_leave_batches_undated() {
        let (mut calendar, wrong) = (calendar(true), CalendarTime::ZERO);
        assert!(!calendar.accepts(1, wrong, Now::ZERO));
        assert!(!calendar.accepts(2, wrong, WITHHOLD_MAX), "each height has its own wait");
        assert!(calendar.date(WITHHOLD_MAX).is_some());
        let later = 2 * WITHHOLD_MAX;
        assert!(calendar.accepts(2, wrong, later));
        assert_eq!(calendar.date(later), None);
        assert!(calendar.date(later + UNDATED_FOR).is_some());
    }
}
