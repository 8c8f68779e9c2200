//! Waits that are short on a fast machine, and long enough on a slow one.

use std::time::{Duration, Instant};

use super::Ended;

/// Longer than anything takes on an overloaded machine. It must elapse only when a test fails.
pub(crate) const PATIENCE: Duration = Duration::from_secs(300);

const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_secs(1);

/// Leaves time for several attempts, since a lost connection can spoil even a long one.
const TIMEOUT_MAX: Duration = Duration::from_secs(20);

/// Repeats `attempt` until it succeeds. Panics with its last error after [`PATIENCE`].
#[track_caller]
pub(crate) fn poll<T>(mut attempt: impl FnMut() -> Result<T, String>) -> T {
    let began = Instant::now();
    loop {
        match attempt() {
            Ok(found) => return found,
            Err(problem) => assert!(began.elapsed() < PATIENCE, "{problem}"),
        }
        // Most attempts cost a process or TLS handshakes, which take the CPU from the nodes.
        std::thread::sleep((began.elapsed() / 2).clamp(PAUSE_MIN, PAUSE_MAX));
    }
}

/// Polls `condition` until it holds.
#[track_caller]
pub(crate) fn wait_until(condition: impl Fn() -> bool) {
    poll(|| condition().then_some(()).ok_or_else(|| "the condition never held".into()));
}

/// Like [`poll`], for an attempt that may use up a timeout. Each attempt gets a longer one.
#[track_caller]
pub(crate) fn poll_with_timeout<T>(mut attempt: impl FnMut(Duration) -> Result<T, String>) -> T {
    let began = Instant::now();
    poll(|| attempt(Duration::from_secs(1 + began.elapsed().as_secs()).min(TIMEOUT_MAX)))
}

/// Repeats a command with a growing value for `--within`, until it ends as expected.
///
/// Some commands report a refusal or a silent node only at their timeout. On a slow machine, a
/// short timeout ends before they have heard from any node.
#[track_caller]
pub(crate) fn wait_for_outcome(
    run: impl Fn(&str) -> Ended,
    is_expected: impl Fn(&Ended) -> bool,
) -> Ended {
    poll_with_timeout(|within| match run(&format!("{within:?}")) {
        ended if is_expected(&ended) => Ok(ended),
        ended => Err(format!("unexpected outcome: {ended:?}")),
    })
}

/// Checks all cases at once, so that their waits for a timeout of the program overlap.
pub(crate) fn side_by_side<T: Send>(cases: impl IntoIterator<Item = T>, check: impl Fn(T) + Sync) {
    std::thread::scope(|scope| {
        for case in cases {
            scope.spawn(|| check(case));
        }
    });
}
