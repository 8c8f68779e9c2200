//! Batches that a job applies, among others that the core applies itself.

use std::time::Duration;

use quorate_host_core::Stamp;

use crate::harness::{Harness, config, frame};

/// Validators can attest a snapshot only if they have checkpoints at the same index.
#[test]
fn checkpoint_is_at_its_boundary_although_a_fast_batch_follows_the_slow_one() {
    let mut config = config();
    config.checkpoint.log_bytes = 4096;
    let mut node = Harness::open(config);
    node.core.enable_jobs();
    node.open_session(1);
    for (serial, line) in [(1, &*"slow".repeat(1024)), (2, "fast")] {
        node.propose(frame(1, serial, line), Duration::from_secs(9));
        node.turn();
    }
    node.now += Duration::from_secs(1);
    node.flush();
    node.turn();
    let job = node.effects.job.take().unwrap();
    node.flush();
    node.core.job_finished(node.now, job.run(Stamp::default(), &mut || true), &mut node.effects);
    node.turn();
    assert_eq!(node.core.status().applied, 3);
    assert_eq!(Vec::from_iter(node.jobs.iter().map(|it| it.index)), [2]);
}
