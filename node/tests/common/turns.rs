//! Limits how many tests run a cluster at once.
//!
//! Six unoptimised clusters on two busy cores miss timeouts that no test can raise, such as the
//! five seconds in which a client must open a connection. But a cluster waits for about two thirds
//! of its test, so one for each core would leave the machine idle.

#[path = "../../../host/runtime/tests/support/turn.rs"]
mod turn;

use std::thread::available_parallelism;

/// Waits until this test may run a cluster. Its turn lasts until its thread ends.
pub(crate) fn take_turn() {
    // The load is part of what the stress tests test.
    if env!("CARGO_CRATE_NAME") != "stress" {
        turn::take(available_parallelism().map_or(1, usize::from) * 3 / 2);
    }
}
