//! Random pauses between the attempts of a writer that conflicts with others.

use std::hash::{BuildHasher as _, RandomState};
use std::time::Duration;

use quorate_replicator::support::Backoff;

/// Maximum number of attempts per update.
pub(crate) const ATTEMPTS_MAX: u32 = 24;

/// The upper bounds of the random pauses.
const BACKOFF: Backoff = Backoff::new(Duration::from_millis(1), Duration::from_millis(256));

/// Pauses after the attempt with this number, counted from 0.
pub(crate) async fn pause(attempt: u32) {
    let share = random() as f64 / u64::MAX as f64;
    tokio::time::sleep(BACKOFF.after(attempt).mul_f64(share)).await;
}

/// Returns a random number. Each `RandomState` has new keys, which is random enough for pauses and
/// ids, and keeps a crate out of the smallest build.
pub(crate) fn random() -> u64 {
    RandomState::new().hash_one(0)
}
