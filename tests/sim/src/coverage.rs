//! Counts of the cases that a workload has reached.

use std::collections::BTreeMap;
use std::fmt;

/// How often each case has occurred, such as a deadline or a snapshot. A search that never reaches
/// a case shows nothing about it. The names of the cases may change.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Coverage(BTreeMap<&'static str, u64>);

impl Coverage {
    pub(crate) fn count(&mut self, case: &'static str) {
        *self.0.entry(case).or_default() += 1;
    }

    /// Adds the cases that have occurred.
    pub(crate) fn with(mut self, counts: impl IntoIterator<Item = (&'static str, u64)>) -> Self {
        self.add(&Self(counts.into_iter().filter(|(_, count)| *count > 0).collect()));
        self
    }

    /// Adds the counts of another run.
    pub fn add(&mut self, other: &Self) {
        for (case, count) in other.cases() {
            *self.0.entry(case).or_default() += count;
        }
    }

    /// Returns the cases that have occurred, each with its count.
    pub fn cases(&self) -> impl Iterator<Item = (&'static str, u64)> {
        self.0.iter().map(|(case, count)| (*case, *count))
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let cases: Vec<_> = self.cases().map(|(case, count)| format!("{count} {case}")).collect();
        f.write_str(&cases.join(", "))
    }
}
