//! The numbers that a service adds to the metrics and the status page of its node.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;

/// The present value of one series; see [`Node::measure`](crate::Node::measure).
///
/// The texts are constants of the program, so that clients cannot add series. Names and label
/// values consist of letters, digits and `_`.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Measurement {
    /// The name of the metric, without the `_total` of a counter.
    pub name: &'static str,
    /// One line that says what is measured.
    pub help: &'static str,
    /// Whether the value is a total that never falls.
    pub is_counter: bool,
    /// The names and values of the labels.
    pub labels: Vec<(&'static str, &'static str)>,
    /// The value.
    pub value: u64,
}

impl Measurement {
    /// Creates a value that may rise and fall.
    pub const fn gauge(name: &'static str, help: &'static str, value: u64) -> Self {
        Self { name, help, is_counter: false, labels: Vec::new(), value }
    }

    /// Creates a total since the start of the program.
    pub const fn counter(name: &'static str, help: &'static str, value: u64) -> Self {
        Self { name, help, is_counter: true, labels: Vec::new(), value }
    }

    /// Adds a label.
    #[must_use]
    pub fn label(mut self, name: &'static str, value: &'static str) -> Self {
        self.labels.push((name, value));
        self
    }
}

type MeasurementSource = Arc<dyn Fn() -> Vec<Measurement> + Send + Sync>;

/// The sources of a node, by the names of their services.
#[derive(Default)]
pub(crate) struct Sources(Mutex<BTreeMap<String, MeasurementSource>>);

impl Sources {
    pub(crate) fn set(&self, service: &str, source: MeasurementSource) {
        self.0.lock().insert(service.into(), source);
    }

    /// Returns all measurements, sorted by name.
    pub(crate) fn read(&self) -> Vec<Measurement> {
        // A source is the application's code, and runs without the lock.
        let sources = self.0.lock().clone();
        let mut all: Vec<_> = sources.values().flat_map(|source| source()).collect();
        all.sort_by_key(|measurement| measurement.name);
        all
    }
}

impl fmt::Debug for Sources {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Sources").finish_non_exhaustive()
    }
}
