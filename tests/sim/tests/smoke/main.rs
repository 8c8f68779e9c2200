//! One simulation of each driver. The searches in `seeds.rs` need an optimised build.

mod simulation;
mod upgrade;

use quorate_sim::{QuorumSubject, RaftSubject, Scenario, Workload, run, run_cluster, run_with};

const SEED: u64 = 1;

#[test]
fn single_node_accepts_frames_without_a_violation() {
    assert!(run(SEED, &mut |_| {}).unwrap().frames > 0);
}

#[test]
fn raft_cluster_accepts_frames_without_a_violation() {
    // Not every seed writes to the watched keys.
    let report = run_cluster(&RaftSubject, 5, None).unwrap();
    assert!(report.frames > 0 && report.watched > 0);
}

#[test]
fn validators_accept_frames_without_a_violation() {
    let subject = QuorumSubject::new(Some(Scenario::Equivocation));
    assert!(run_cluster(&subject, SEED, None).unwrap().frames > 0);
}

#[test]
fn locks_and_events_match_their_models_across_an_upgrade() {
    for workload in [Workload::Locks, Workload::Events] {
        let report = run_with(workload, SEED, &mut |_| {}).unwrap();
        let has = |name| report.service.cases().any(|(case, _)| case == name);
        assert!(has("operations") && has("operations at an old protocol version"), "{report:?}");
    }
}

#[test]
fn etcd_key_space_matches_its_model() {
    let report = run_with(Workload::Etcd, SEED, &mut |_| {}).unwrap();
    let has = |name| report.service.cases().any(|(case, _)| case == name);
    assert!(has("transactions") && has("compactions") && has("pages of events"), "{report:?}");
}

#[test]
fn replicated_type_matches_its_model_across_an_upgrade() {
    let report = run_with(Workload::Types, SEED, &mut |_| {}).unwrap();
    let has = |name| report.service.cases().any(|(case, _)| case == name);
    assert!(has("commands") && has("activations at an old protocol version"), "{report:?}");
}

#[test]
#[cfg(feature = "cli")]
fn namespaces_move_without_a_violation() {
    // The faults of a seed may cancel all its moves.
    let mut reports =
        (SEED..SEED + 5).map(|seed| quorate_sim::run_moves(seed, &mut |_| {}).unwrap());
    assert!(reports.any(|it| it.writes > 0 && it.moves > 0 && it.redirected > 0));
}
