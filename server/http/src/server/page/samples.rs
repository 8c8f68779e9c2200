//! The measurements of the last minutes.

use std::collections::VecDeque;
use std::time::Duration;

use quorate::status::Histogram;
use quorate::{Health, Metrics};

use crate::server::observation::Observation;

/// The time between two samples.
pub(super) const SAMPLE_INTERVAL: Duration = Duration::from_secs(1);

/// How long samples are kept. Longer periods are the job of Prometheus.
pub(super) const KEPT: Duration = Duration::from_secs(300);

/// The counters of a node at one moment, summed over its groups.
#[derive(Debug)]
pub(super) struct Sample {
    /// The time since the start.
    pub(super) at: Duration,
    pub(super) frames: u64,
    pub(super) batches: u64,
    pub(super) timeouts: u64,
    /// The largest lag of any member, in batches.
    pub(super) lag: u64,
    /// Without its lists of groups and peers.
    pub(super) metrics: Metrics,
}

/// Two samples, and what happened between them.
#[derive(Clone, Copy, Debug)]
pub(super) struct Interval<'a> {
    first: &'a Sample,
    pub(super) last: &'a Sample,
}

impl Interval<'_> {
    pub(super) fn increase(self, counter: fn(&Sample) -> u64) -> u64 {
        counter(self.last).saturating_sub(counter(self.first))
    }

    pub(super) fn per_second(self, counter: fn(&Sample) -> u64) -> f64 {
        self.increase(counter) as f64 / (self.last.at - self.first.at).as_secs_f64()
    }

    /// Returns a quantile in seconds, or `None` if nothing was timed.
    pub(super) fn quantile(self, histogram: fn(&Metrics) -> &Histogram, share: f64) -> Option<f64> {
        let recorded = histogram(&self.last.metrics).since(histogram(&self.first.metrics));
        recorded.quantile(share).map(|duration| duration.as_secs_f64())
    }
}

/// Samples in order of time.
#[derive(Debug, Default)]
pub(super) struct Samples(VecDeque<Sample>);

impl Samples {
    pub(super) fn add(&mut self, at: Duration, observed: &Observation) {
        let Observation { status, metrics, .. } = observed;
        let is_later = match self.0.back() {
            Some(last) => last.at < at,
            // The replay of the log at the start would dwarf all later throughput.
            None => matches!(status.health, Health::Ready | Health::StorageFull),
        };
        if !is_later {
            return;
        }
        let lags = observed.members().into_iter().filter_map(|member| observed.lag_of(member));
        let mut sample = Sample {
            at,
            frames: metrics.groups.iter().map(|group| group.frames).sum(),
            batches: metrics.groups.iter().map(|group| group.batches).sum(),
            timeouts: status.groups.iter().map(|group| group.timeouts).sum(),
            lag: lags.max().unwrap_or(0),
            metrics: metrics.clone(),
        };
        (sample.metrics.groups, sample.metrics.peers) = Default::default();
        self.0.push_back(sample);
        while self.0.pop_front_if(|oldest| oldest.at + KEPT < at).is_some() {}
    }

    /// Returns the intervals between adjacent samples.
    pub(super) fn steps(&self) -> impl Iterator<Item = Interval<'_>> {
        self.0.iter().zip(self.0.iter().skip(1)).map(|(first, last)| Interval { first, last })
    }

    /// Returns the last minute, or less on a node that has just started.
    pub(super) fn last_minute(&self) -> Option<Interval<'_>> {
        let last = self.0.back()?;
        let first = self.0.iter().find(|sample| sample.at + Duration::from_secs(60) >= last.at)?;
        (first.at < last.at).then_some(Interval { first, last })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn samples_begin_after_the_replay_and_expire() {
        let (mut samples, mut observed) = (Samples::default(), Observation::example(1));
        observed.metrics.groups.push(Default::default());
        observed.status.health = Health::Waiting { reason: "replaying".into() };
        samples.add(Duration::ZERO, &observed);
        observed.status.health = Health::Ready;
        observed.metrics.groups[0].frames = 1_000_000;
        for second in 1..=1000 {
            observed.metrics.groups[0].frames += 7;
            samples.add(Duration::from_secs(second), &observed);
            assert!(samples.steps().all(|step| step.per_second(|it| it.frames) == 7.0));
        }
        assert_eq!(samples.steps().count(), 300);
        assert_eq!(samples.last_minute().unwrap().increase(|it| it.frames), 60 * 7);
    }
}
