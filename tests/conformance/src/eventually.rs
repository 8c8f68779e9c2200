//! Waiting for conditions, with timeouts that report the unmet condition.

use std::fmt::Debug;
use std::future::ready;
use std::panic::Location;
use std::time::Duration;

use tokio::time::Instant;

/// The timeout for every required event. It is generous, because it elapses only on failure.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(20);

/// The polling interval.
const POLL_INTERVAL: Duration = Duration::from_millis(1);

/// Awaits `future`. Panics with `clause` on timeout.
pub(crate) async fn within<T>(clause: &str, future: impl Future<Output = T>) -> T {
    match tokio::time::timeout(TIMEOUT, future).await {
        Ok(value) => value,
        Err(_) => panic!("{clause} (waited {TIMEOUT:?})"),
    }
}

/// Waits until `condition` holds. Panics with `clause` on timeout.
pub(crate) async fn eventually(clause: &str, condition: impl FnMut() -> bool) {
    until(clause, TIMEOUT, condition, |holds| *holds).await;
}

/// Polls `poll` until its result satisfies `predicate`, and returns that result.
///
/// # Panics
///
/// Panics with `what` and the last result if `timeout` elapses first.
///
/// # Cancel safety
///
/// This function is cancel safe: it only polls.
#[track_caller]
pub fn until<T: Debug>(
    what: &str,
    timeout: Duration,
    mut poll: impl FnMut() -> T,
    predicate: impl Fn(&T) -> bool,
) -> impl Future<Output = T> {
    until_async(what, timeout, move || ready(poll()), predicate)
}

/// Like [`until`], for a `poll` that must be awaited.
///
/// # Panics
///
/// As [`until`]. The timeout does not interrupt a poll.
///
/// # Cancel safety
///
/// This function is cancel safe if `poll` is.
#[track_caller]
pub fn until_async<T: Debug, F: Future<Output = T>>(
    what: &str,
    timeout: Duration,
    mut poll: impl FnMut() -> F,
    predicate: impl Fn(&T) -> bool,
) -> impl Future<Output = T> {
    let (caller, begun) = (Location::caller(), Instant::now());
    async move {
        loop {
            let seen = poll().await;
            if predicate(&seen) {
                return seen;
            }
            assert!(begun.elapsed() < timeout, "{caller}: {what} (waited {timeout:?}): {seen:#?}");
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}
