//! Combines wake-up times.

use std::time::Duration;

/// Returns the earlier of two times, where `None` means never.
#[inline]
pub(crate) fn sooner(one: Option<Duration>, other: Option<Duration>) -> Option<Duration> {
    match (one, other) {
        (Some(one), Some(other)) => Some(one.min(other)),
        (one, other) => one.or(other),
    }
}
