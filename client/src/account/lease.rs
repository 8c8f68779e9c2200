//! Lets a node propose for a principal only while it knows the recent revocations.
//!
//! Only the receiving node sees a client's certificate, so the group cannot refuse the write of a
//! revoked key. A node that lags or is cut off must therefore not propose it.
//!
//! The *lease* is the period after a read barrier in which the node may propose for a principal (a
//! client's name in the access rules). Another barrier renews it.

use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use tokio::time::Instant;

/// How long a node proposes for a principal after it has begun a linearizable read barrier.
pub const WRITE_LEASE: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(crate) struct Lease(Mutex<Option<Times>>);

#[derive(Debug)]
struct Times {
    renew_at: Instant,
    ends_at: Instant,
}

impl Lease {
    /// Returns whether a write must renew the lease first. One write does so early, so that the
    /// other writes of a busy principal never wait.
    pub(crate) fn take_renewal(&self) -> bool {
        self.times().as_mut().is_none_or(|times| {
            let is_due = times.renew_at <= Instant::now();
            if is_due {
                times.renew_at = times.ends_at;
            }
            is_due
        })
    }

    /// Returns whether the lease is due for renewal by a read barrier, or has never been granted.
    /// Unlike [`take_renewal`](Self::take_renewal), this changes nothing.
    pub(crate) fn needs_renewal(&self) -> bool {
        self.times().as_ref().is_none_or(|times| times.renew_at <= Instant::now())
    }

    /// Extends the lease after a read barrier has passed. `began` is when the barrier started.
    pub(crate) fn renew(&self, began: Instant) {
        let (mut times, ends_at) = (self.times(), began + WRITE_LEASE);
        if times.as_ref().is_none_or(|times| times.ends_at < ends_at) {
            *times = Some(Times { renew_at: began + WRITE_LEASE / 2, ends_at });
        }
    }

    fn times(&self) -> MutexGuard<'_, Option<Times>> {
        self.0.lock()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn one_write_renews_early_and_all_wait_once_the_lease_has_ended() {
        let lease = Lease::default();
        let taken = || [(); 2].map(|()| lease.take_renewal());
        assert_eq!(taken(), [true, true]);
        lease.renew(Instant::now());
        for expected in [[false, false], [true, false], [true, true]] {
            assert_eq!(taken(), expected);
            tokio::time::advance(WRITE_LEASE / 2).await;
        }
    }
}
