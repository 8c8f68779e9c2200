//! The statistics of a namespace's locks.

use std::num::Saturating;
use std::time::Duration;

use serde::{Deserialize, Serialize};

/// The statistics of all locks in a namespace. They are replicated, and count from protocol
/// version 3 on.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct LockStatistics {
    /// The locks that are held now.
    pub held: u64,
    /// The waiters in all queues now.
    pub waiters: u64,
    /// The leases that are alive now.
    pub leases: u64,
    /// The locks that were released, also by revoking their lease.
    pub released: u64,
    /// The locks that expired.
    pub expired: u64,
    /// The waiters that left the queue, because they were cancelled or their wait was over.
    pub waiters_cancelled: u64,
    /// The waiters that were dropped from the queue, because they had stopped answering.
    pub waiters_expired: u64,
    /// The leases that expired.
    pub leases_expired: u64,
    /// The times from a grant to the release or expiry.
    pub holding: Durations,
    /// The times from joining a queue to the grant. Grants of a free lock do not count.
    pub waiting: Durations,
}

/// A summary of durations in log time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Durations {
    /// Their number.
    pub count: u64,
    /// Their sum, in milliseconds.
    pub total_ms: u64,
    /// The longest, in milliseconds.
    pub max_ms: u64,
}

impl Durations {
    /// Returns the mean in whole milliseconds, or `None` if there are no durations.
    pub fn mean(&self) -> Option<Duration> {
        self.total_ms.checked_div(self.count).map(Duration::from_millis)
    }
}

/// The stored part of the statistics.
///
/// The row has a fixed size, so an update succeeds when the state is full. The grant of a free lock
/// does not write it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Counters {
    pub(crate) released: Saturating<u64>,
    pub(crate) expired: Saturating<u64>,
    pub(crate) holding_ms: Saturating<u64>,
    pub(crate) holding_ms_max: Saturating<u64>,
    pub(crate) waiters_granted: Saturating<u64>,
    pub(crate) waiters_cancelled: Saturating<u64>,
    pub(crate) waiters_expired: Saturating<u64>,
    pub(crate) waiting_ms: Saturating<u64>,
    pub(crate) waiting_ms_max: Saturating<u64>,
    pub(crate) leases_expired: Saturating<u64>,
}

const FIELDS: usize = 10;

impl Counters {
    /// Returns the fields in their stored order.
    fn fields(&mut self) -> [&mut Saturating<u64>; FIELDS] {
        [
            &mut self.released,
            &mut self.expired,
            &mut self.holding_ms,
            &mut self.holding_ms_max,
            &mut self.waiters_granted,
            &mut self.waiters_cancelled,
            &mut self.waiters_expired,
            &mut self.waiting_ms,
            &mut self.waiting_ms_max,
            &mut self.leases_expired,
        ]
    }

    pub(crate) fn encode(mut self) -> [[u8; 8]; FIELDS] {
        self.fields().map(|field| field.0.to_le_bytes())
    }

    pub(crate) fn decode(mut row: &[u8]) -> Option<Self> {
        let mut counters = Self::default();
        for field in counters.fields() {
            let (bytes, rest) = row.split_first_chunk()?;
            (field.0, row) = (u64::from_le_bytes(*bytes), rest);
        }
        row.is_empty().then_some(counters)
    }

    pub(crate) fn add_holding_time(&mut self, ms: u64) {
        self.holding_ms += ms;
        self.holding_ms_max = self.holding_ms_max.max(Saturating(ms));
    }

    pub(crate) fn add_waiting_time(&mut self, ms: u64) {
        self.waiters_granted += 1;
        self.waiting_ms += ms;
        self.waiting_ms_max = self.waiting_ms_max.max(Saturating(ms));
    }

    pub(crate) fn to_statistics(self, held: u64, waiters: u64, leases: u64) -> LockStatistics {
        LockStatistics {
            held,
            waiters,
            leases,
            released: self.released.0,
            expired: self.expired.0,
            waiters_cancelled: self.waiters_cancelled.0,
            waiters_expired: self.waiters_expired.0,
            leases_expired: self.leases_expired.0,
            holding: Durations {
                count: (self.released + self.expired).0,
                total_ms: self.holding_ms.0,
                max_ms: self.holding_ms_max.0,
            },
            waiting: Durations {
                count: self.waiters_granted.0,
                total_ms: self.waiting_ms.0,
                max_ms: self.waiting_ms_max.0,
            },
        }
    }
}
