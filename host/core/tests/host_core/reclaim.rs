//! Trimming of retained log when disk space is low.

use quorate_replicator::Frame;

use crate::harness::{Harness, config, frame};

#[test]
fn reclaim_halves_the_log_but_never_passes_the_stored_checkpoint() {
    let mut harness = Harness::open(config());
    harness.open_session(1);
    let payload = "x".repeat(256 << 10);
    for serial in 1..=9 {
        let _ = harness.decide(Frame { settled: serial, ..frame(1, serial, &payload) }).unwrap();
    }
    for _ in 0..3 {
        harness.core.reclaim_log();
        harness.run();
    }
    assert_eq!((harness.core.status().log_first, harness.jobs.len()), (1, 1));
    harness.store();
    assert_eq!(harness.core.status().log_first, 7, "requests during a checkpoint count once");

    harness.core.reclaim_log();
    harness.run();
    assert_eq!((harness.core.status().log_first, harness.jobs.len()), (9, 0));
    let history = harness.core.status().history;
    assert_eq!(harness.restart(config()).core.status().history, history);
}
