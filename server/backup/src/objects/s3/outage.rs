//! Decides how long requests wait for a server that fails.

use std::time::{Duration, Instant};

/// How long requests are retried. With one more attempt, this must stay below the ten minutes after
/// which a backup that has not renewed its lease aborts.
pub(super) const OUTAGE_MAX: Duration = Duration::from_secs(5 * 60);

/// How a request ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    /// The server has done the work, or has refused it for good.
    Final,
    /// The server has answered that it cannot serve now.
    Unavailable,
    /// The connection failed or timed out.
    Unreachable,
}

/// The state of a server, which all requests share. After one request has waited in vain, the
/// following ones therefore fail quickly.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Availability {
    /// The server has never answered, so its address may be wrong.
    Unknown,
    Up,
    DownSince(Instant),
}

impl Availability {
    /// Records an outcome, and returns whether to repeat the request that was first sent at
    /// `began`.
    pub(super) fn record(&mut self, outcome: Outcome, began: Instant, now: Instant) -> bool {
        let since = match (outcome, *self) {
            (Outcome::Final, _) => {
                *self = Self::Up;
                return false;
            }
            (Outcome::Unreachable, Self::Unknown) => return false,
            (_, Self::DownSince(since)) => since,
            (_, Self::Unknown | Self::Up) => now,
        };
        *self = Self::DownSince(since);
        now.duration_since(since.min(began)) < OUTAGE_MAX
    }
}

#[cfg(test)]
mod tests {
    use super::Outcome::{Final, Unavailable, Unreachable};
    use super::*;

    #[test]
    fn requests_wait_once_for_a_server_that_has_answered_before() {
        let (mut server, start) = (Availability::Unknown, Instant::now());
        let end = start + OUTAGE_MAX;
        assert!(!server.record(Unreachable, start, start));
        assert!(server.record(Unavailable, start, start));
        assert!(server.record(Unreachable, start, end - Duration::from_secs(1)));
        assert!(!server.record(Unreachable, end, end));
        assert!(!server.record(Final, end, end));
        // The success of other requests does not keep one request alive.
        assert!(!server.record(Unavailable, start, end));
        assert!(server.record(Unreachable, end, end));
    }
}
