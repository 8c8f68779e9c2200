//! The transports pass the public suite.

use quorate_conformance::budget;
use quorate_conformance::transport::{messages_arrive_on_every_channel, transport};

use crate::cluster::{Factory, limits};

/// Runs the suite, or with the quick budget only its first case.
async fn run_suite() {
    let factory = Factory(limits());
    if budget(true, false, false) {
        messages_arrive_on_every_channel(&factory).await;
    } else {
        transport(factory).await;
    }
}

test_on_protocols!(on_one_thread, threads = 1, quic);
async fn on_one_thread() {
    run_suite().await;
}

test_on_protocols!(on_many_threads, threads = 2, quic, tcp);
async fn on_many_threads() {
    run_suite().await;
}
