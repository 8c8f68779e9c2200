//! A distribution of durations.

use std::time::Duration;

/// The first bucket ends at 2^4 microseconds.
const FIRST_EXPONENT: u32 = 4;

/// The number of buckets with an upper bound. The last of them ends at about 17 seconds.
const BOUNDED_BUCKETS: usize = 21;

/// Counts durations in buckets whose upper bounds double, from 16 µs to about 17 s.
///
/// ```
/// use std::time::Duration;
///
/// let mut histogram = quorate_replicator::Histogram::default();
/// histogram.record(Duration::from_micros(100));
/// assert_eq!(histogram.count(), 1);
/// assert_eq!(histogram.quantile(1.0), Some(Duration::from_micros(128)));
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Histogram {
    counts: [u64; BOUNDED_BUCKETS + 1],
    sum_ns: u64,
}

impl Histogram {
    /// Adds one duration.
    #[inline]
    pub fn record(&mut self, duration: Duration) {
        let ns = u64::try_from(duration.as_nanos()).unwrap_or(u64::MAX);
        let exponent = ns.div_ceil(1000).next_power_of_two().trailing_zeros();
        let bucket = exponent.saturating_sub(FIRST_EXPONENT) as usize;
        self.counts[bucket.min(BOUNDED_BUCKETS)] += 1;
        self.sum_ns = self.sum_ns.wrapping_add(ns);
    }

    /// Returns the number of durations.
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// Returns the sum of the durations.
    pub const fn sum(&self) -> Duration {
        Duration::from_nanos(self.sum_ns)
    }

    /// Returns the inclusive upper bound and the count of each bucket, in ascending order.
    ///
    /// The last bucket has no bound. The counts are not cumulative.
    pub fn buckets(&self) -> impl Iterator<Item = (Option<Duration>, u64)> {
        let bounds = (FIRST_EXPONENT..).map(|exponent| Duration::from_micros(1 << exponent));
        bounds.take(BOUNDED_BUCKETS).map(Some).chain([None]).zip(self.counts)
    }

    /// Returns the durations that were recorded after `earlier`, a copy of this histogram.
    #[must_use]
    pub fn since(&self, earlier: &Self) -> Self {
        Self {
            counts: std::array::from_fn(|at| self.counts[at].saturating_sub(earlier.counts[at])),
            sum_ns: self.sum_ns.wrapping_sub(earlier.sum_ns),
        }
    }

    /// Estimates the duration that a share of all durations, from 0 to 1, does not exceed.
    ///
    /// Interpolates within a bucket, as Prometheus does. Returns `None` if the histogram is empty.
    pub fn quantile(&self, share: f64) -> Option<Duration> {
        let mut rank = share.clamp(0.0, 1.0) * self.count() as f64;
        let mut lower = Duration::ZERO;
        for (upper, count) in self.buckets() {
            let (upper, count) = (upper.unwrap_or(lower), count as f64);
            if count > 0.0 && rank <= count {
                return Some(lower + (upper - lower).mul_f64(rank / count));
            }
            (rank, lower) = (rank - count, upper);
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn us(micros: u64) -> Duration {
        Duration::from_micros(micros)
    }

    #[test]
    fn upper_bounds_are_inclusive() {
        for (duration, bound) in [
            (Duration::ZERO, Some(us(16))),
            (us(16), Some(us(16))),
            (us(16) + Duration::from_nanos(1), Some(us(32))),
            (us(1 << 24), Some(us(1 << 24))),
            (us((1 << 24) + 1), None),
            (Duration::MAX, None),
        ] {
            let mut histogram = Histogram::default();
            histogram.record(duration);
            let filled: Vec<_> = histogram.buckets().filter(|(_, count)| *count > 0).collect();
            assert_eq!(filled, [(bound, 1)], "{duration:?}");
        }
    }

    #[test]
    fn quantiles_of_an_interval_ignore_earlier_durations() {
        let mut histogram = Histogram::default();
        assert_eq!(histogram.quantile(0.5), None);
        histogram.record(Duration::from_secs(100));
        assert_eq!(histogram.quantile(0.5), Some(us(1 << 24)));
        let earlier = histogram.clone();
        [40, 50, 60, 1000].into_iter().for_each(|micros| histogram.record(us(micros)));
        let interval = histogram.since(&earlier);
        assert_eq!((interval.count(), interval.sum()), (4, us(1150)));
        let quantiles = [0.0, 0.375, 1.0].map(|share| interval.quantile(share).unwrap());
        assert_eq!(quantiles, [us(32), us(48), us(1024)]);
    }
}
