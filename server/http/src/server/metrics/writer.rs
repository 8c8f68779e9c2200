//! Writes metric families whose values are already known.

use std::fmt;

use prometheus_client::encoding::{DescriptorEncoder, EncodeGaugeValue, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use quorate::status::Histogram;

/// The labels of one series.
pub(super) type Labels = Vec<(&'static str, String)>;

/// Returns one label.
pub(super) fn label(name: &'static str, value: impl ToString) -> Labels {
    vec![(name, value.to_string())]
}

/// Returns the only series of a family without labels.
pub(super) fn single<T>(value: T) -> Option<(Labels, T)> {
    if_known(Some(value))
}

/// Like [`single`], for a value that some nodes do not have.
pub(super) fn if_known<T>(value: Option<T>) -> Option<(Labels, T)> {
    value.map(|value| (Labels::new(), value))
}

/// Each method writes one family. A family without series is still described.
pub(super) struct Writer<'a>(pub(super) DescriptorEncoder<'a>);

impl Writer<'_> {
    pub(super) fn gauges<T: EncodeGaugeValue>(
        &mut self,
        name: &str,
        help: &str,
        series: impl IntoIterator<Item = (Labels, T)>,
    ) -> fmt::Result {
        self.family(name, help, MetricType::Gauge, series, |to, value| to.encode_gauge(&value))
    }

    /// The encoder appends `_total` to the name.
    pub(super) fn counters(
        &mut self,
        name: &str,
        help: &str,
        series: impl IntoIterator<Item = (Labels, u64)>,
    ) -> fmt::Result {
        self.family(name, help, MetricType::Counter, series, |to, value| {
            to.encode_counter::<NoLabelSet, _, u64>(&value, None)
        })
    }

    pub(super) fn histograms<'a>(
        &mut self,
        name: &str,
        help: &str,
        series: impl IntoIterator<Item = (Labels, &'a Histogram)>,
    ) -> fmt::Result {
        self.family(name, help, MetricType::Histogram, series, |to, histogram| {
            let buckets = histogram.buckets().map(|(bound, count)| {
                (bound.map_or(f64::INFINITY, |bound| bound.as_secs_f64()), count)
            });
            let (sum, buckets) = (histogram.sum().as_secs_f64(), buckets.collect::<Vec<_>>());
            to.encode_histogram::<NoLabelSet>(sum, histogram.count(), &buckets, None)
        })
    }

    fn family<T>(
        &mut self,
        name: &str,
        help: &str,
        kind: MetricType,
        series: impl IntoIterator<Item = (Labels, T)>,
        encode: impl Fn(&mut MetricEncoder<'_>, T) -> fmt::Result,
    ) -> fmt::Result {
        let mut family = self.0.encode_descriptor(name, help, None, kind)?;
        for (labels, value) in series {
            encode(&mut family.encode_family(&labels)?, value)?;
        }
        Ok(())
    }
}
