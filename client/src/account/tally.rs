//! Counts and reports how often a node's budgets have delayed calls or evicted clients.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

/// The shortest time between two warnings, and how long the node lists each among its problems.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
pub(crate) struct Tally {
    pub(super) waits: AtomicU64,
    pub(super) evictions: AtomicU64,
    report: Mutex<Option<(Instant, String)>>,
}

impl Tally {
    pub(super) fn count_evictions(&self, owner: &str, count: usize) {
        self.evictions.fetch_add(count as u64, Relaxed);
        if self.recent_report().is_none() {
            let report = format!(
                "stalled clients of {owner} held memory that others needed, and were disconnected"
            );
            tracing::warn!("{report}");
            *self.report.lock() = Some((Instant::now(), report));
        }
    }

    pub(super) fn recent_report(&self) -> Option<String> {
        let last = self.report.lock();
        last.as_ref().filter(|(at, _)| at.elapsed() < REPORT_INTERVAL).map(|(_, it)| it.clone())
    }
}
