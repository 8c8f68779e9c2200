//! Seeds and sweeps sized for a test run. `QUORATE_TEST_BUDGET=long` runs ten times as many.

use std::ops::Range;

use quorate_sim::{
    Changed, ClusterReport, Control, Coverage, Driver, MovesReport, QuorumSubject, RaftSubject,
    Scenario, Subject, Violation, Workload, run, run_cluster, run_cluster_with, run_damage,
    run_groups, run_mistakes, run_replacements, run_with, sweep, sweep_validators,
};

fn budget(short: u64) -> u64 {
    quorate_conformance::budget(short, short, short * 10)
}

fn run_local(seed: u64) -> quorate_sim::Report {
    run(seed, &mut |_| {}).unwrap_or_else(|violation| {
        panic!(
            "seed {seed}: {violation}\nreplay it: cargo run --profile sim -p quorate-sim -- \
             --seed {seed} --trace"
        )
    })
}

fn run_raft(seed: u64) -> ClusterReport {
    run_cluster(&RaftSubject, seed, None).unwrap_or_else(|violation| {
        panic!(
            "seed {seed}: {violation}\nreplay it: cargo run --profile sim -p quorate-sim -- \
             --driver raft --seed {seed} --trace"
        )
    })
}

/// Without the checks, the searches would miss an overflow that changes no reply.
#[test]
#[should_panic = "overflow"]
fn simulator_is_built_with_overflow_checks() {
    std::hint::black_box(std::hint::black_box(u8::MAX) + 1);
}

#[test]
fn no_seed_shows_a_violation_in_a_cluster() {
    let mut total = ClusterReport::default();
    for seed in 0..budget(25) {
        total.add(&run_raft(seed));
    }
    assert!(total.frames > 2500, "only {} frames were accepted", total.frames);
    assert!(total.faults > 250, "only {} faults were injected", total.faults);
    assert!(total.installs > 0, "no snapshot was installed");
    assert!(total.changes > 0, "no member was changed");
    assert!(total.upgrades > 0, "no mixed cluster was upgraded");
}

/// Runs a workload on each driver, and checks that the runs reach the given cases.
fn search_service(workload: Workload, cases: &[&str]) {
    let mut total = Coverage::default();
    for seed in 0..budget(10) {
        let cluster = |subject: &dyn Subject| {
            run_cluster_with(subject, workload, seed, None).map(|it| it.service)
        };
        for (driver, outcome) in [
            ("local", run_with(workload, seed, &mut |_| {}).map(|it| it.service)),
            ("raft", cluster(&RaftSubject)),
            ("quorum", cluster(&QuorumSubject::new(None))),
        ] {
            total.add(&outcome.unwrap_or_else(|violation| {
                panic!(
                    "seed {seed}: {violation}\nreplay it: cargo run --profile sim -p quorate-sim -- \
                     --driver {driver} --workload {} --seed {seed} --trace",
                    workload.name()
                )
            }));
        }
    }
    for name in cases {
        assert!(total.cases().any(|(case, _)| case == *name), "no {name} in {total:?}");
    }
}

#[test]
fn locks_match_their_model_on_each_driver() {
    let cases = ["handovers", "expired locks", "expired leases", "revoked locks", "observations"];
    search_service(Workload::Locks, &cases);
}

#[test]
fn events_match_their_model_on_each_driver() {
    let cases = ["conflicts", "trims", "archived streams", "expired members", "reported losses"];
    search_service(Workload::Events, &cases);
}

#[test]
fn etcd_key_space_matches_its_model_on_each_driver() {
    let cases = ["transactions", "refusals", "compactions", "expired leases", "compacted watches"];
    search_service(Workload::Etcd, &cases);
}

#[test]
fn replicated_type_matches_its_model_on_each_driver() {
    let cases = ["commands", "deadlines", "deadlines left in the past", "removals"];
    search_service(Workload::Types, &cases);
}

#[test]
fn state_machines_that_work_in_jobs_show_no_violation_on_each_driver() {
    search_service(Workload::Slow, &[]);
    search_service(Workload::Database, &[]);
}

/// In about one of fifty runs, the leader's majority needs a follower that waits for an export.
#[test]
fn export_does_not_wait_for_its_own_receiver() {
    for seed in [39, 44, 96, 110, 263] {
        let outcome = run_cluster_with(&RaftSubject, Workload::Database, seed, None);
        assert_eq!(outcome.err().map(|violation| violation.to_string()), None, "seed {seed}");
    }
}

#[test]
fn export_that_met_a_full_disk_is_repeated() {
    let outcome = run_cluster_with(&RaftSubject, Workload::Database, 723_012_654_881, None);
    assert_eq!(outcome.err().map(|violation| violation.to_string()), None);
}

/// A database refuses all commands below protocol version 5, so its group stays idle.
#[test]
fn new_group_rises_although_an_announcement_is_lost() {
    let outcome = run_replacements(723_012_654_932, &mut |_| {});
    assert_eq!(outcome.err().map(|violation| violation.to_string()), None);
}

/// Runs a seed with several groups, and also returns its trace.
fn run_sharded(seed: u64) -> (MovesReport, Coverage, Vec<String>) {
    let mut trace = Vec::new();
    let outcome = run_groups(seed, &mut |line| trace.push(line.to_owned()));
    let (report, cases) = outcome.unwrap_or_else(|violation| {
        panic!(
            "seed {seed}: {violation}\nreplay it: cargo run --profile sim -p quorate-sim -- \
             --driver moves --seed {seed} --trace"
        )
    });
    (report, cases, trace)
}

#[test]
fn no_seed_shows_a_violation_with_moves() {
    let (mut total, mut reached) = (MovesReport::default(), Coverage::default());
    for (report, cases, _) in (0..budget(20)).map(run_sharded) {
        total.add(&report);
        reached.add(&cases);
    }
    assert!(total.moves > 20 && total.cancelled > 10, "{total}");
    for name in [
        "runs with Raft",
        "runs with validators",
        "checkpoints restored",
        "snapshots installed",
        "power cuts during disk operations",
        "blackouts",
        "partitions",
        "stalled groups",
    ] {
        assert!(reached.cases().any(|(case, _)| case == name), "no {name} in {reached}");
    }
}

#[test]
fn runs_with_moves_repeat_their_whole_trace() {
    // Seed 7 has validators.
    for seed in 6..6 + budget(2) {
        assert!(run_sharded(seed) == run_sharded(seed), "seed {seed}");
    }
}

/// Runs whole nodes twice, and checks that their traces are equal.
fn run_whole_nodes(
    arguments: &str,
    run: impl Fn(&mut dyn FnMut(&str)) -> Result<Coverage, Violation>,
) -> Coverage {
    let [first, second] = [(); 2].map(|()| {
        let mut trace = Vec::new();
        let outcome = run(&mut |line| trace.push(line.to_owned()));
        (outcome.unwrap_or_else(|violation| panic!("{arguments}: {violation}")), trace)
    });
    assert_eq!(first, second, "{arguments}");
    first.0
}

#[test]
fn whole_nodes_reach_each_case_and_repeat_their_trace() {
    let mut reached = run_whole_nodes("replacements, seed 0", |trace| run_replacements(0, trace));
    for (driver, seeds) in [(Driver::Local, 20), (Driver::Raft, 12), (Driver::Quorum, 3)] {
        for seed in 0..budget(seeds) + 30 {
            // Few runs add a validator, and any new message changes which ones do.
            let has_grown = reached.cases().any(|(case, _)| case == "further validators");
            if seed >= budget(seeds) && (driver != Driver::Quorum || has_grown) {
                break;
            }
            let name = format!("mistakes with {driver:?}, seed {seed}");
            reached.add(&run_whole_nodes(&name, |trace| run_mistakes(driver, seed, trace)));
        }
    }
    for name in [
        "effects",
        "jobs behind slow reads",
        "panics in database jobs",
        "rewinds in database jobs",
        "exports in database jobs",
        "restores of databases",
        "power cuts inside database jobs",
        "power cuts during rewinds",
        "halts beside other groups",
        "changes",
        "further validators",
    ] {
        assert!(reached.cases().any(|(case, _)| case == name), "no {name} in {reached}");
    }
}

#[test]
fn damaged_nodes_reach_each_case_and_repeat_their_trace() {
    let mut reached = Coverage::default();
    // In the last run, the only node with a state lags behind the lost checkpoints.
    for seed in (0..12).chain([200_090]) {
        let name = format!("damage, seed {seed}");
        reached.add(&run_whole_nodes(&name, |trace| run_damage(Driver::Raft, seed, trace)));
    }
    for name in ["starts that mend", "nodes that join again", "power cuts during starts"] {
        assert!(reached.cases().any(|(case, _)| case == name), "no {name} in {reached}");
    }
}

#[test]
fn raft_runs_are_deterministic() {
    for seed in 0..budget(5) {
        assert_eq!(run_raft(seed), run_raft(seed), "seed {seed}");
    }
}

#[test]
fn no_seed_shows_a_violation() {
    let mut frames = 0;
    for seed in 0..budget(100) {
        frames += run_local(seed).frames;
    }
    assert!(frames > 1000, "only {frames} frames were accepted: the scenario does too little");
}

#[test]
fn single_node_runs_are_deterministic() {
    for seed in 0..budget(25) {
        assert_eq!(run_local(seed), run_local(seed), "seed {seed}");
    }
}

#[test]
fn node_survives_power_cut_at_every_disk_operation() {
    for seed in 0..budget(1) {
        let done = sweep(seed, 120).unwrap_or_else(|violation| panic!("{violation}"));
        println!("seed {seed}: {} operations, {} power cuts", done.operations, done.runs);
        assert!(done.operations > 50, "the workload hardly touches the disk");
    }
}

fn run_quorum(scenario: Scenario, seed: u64) -> ClusterReport {
    let name = scenario.name();
    run_cluster(&QuorumSubject::new(Some(scenario)), seed, None).unwrap_or_else(|violation| {
        panic!(
            "{name}, seed {seed}: {violation}\nreplay it: cargo run --profile sim -p quorate-sim \
             -- --driver quorum --scenario {name} --seed {seed} --trace"
        )
    })
}

/// Runs more seeds until the total satisfies `is_enough`. Fixed seeds would not work, because any
/// code change can alter which seeds qualify.
fn run_until(
    is_enough: impl Fn(&ClusterReport) -> bool,
    total: &mut ClusterReport,
    scenario: Scenario,
    seeds: Range<u64>,
) {
    for seed in seeds {
        if is_enough(total) {
            return;
        }
        total.add(&run_quorum(scenario, seed));
    }
    panic!("the runs of {} never met the condition: {total:?}", scenario.name());
}

#[test]
fn no_scenario_of_validators_shows_a_violation() {
    let mut total = ClusterReport::default();
    for scenario in Scenario::ALL {
        for seed in 0..budget(3) {
            total.add(&run_quorum(*scenario, seed));
        }
    }
    assert!(total.frames > 2000, "only {} frames were accepted", total.frames);
    assert!(total.faults > 100, "only {} faults were injected", total.faults);
    assert!(total.evidence > 0, "no evidence of misbehaviour was found");
    assert!(total.refused > 100, "only {} tampered certificates were refused", total.refused);
    assert!(total.wipes > 0, "no disk was lost");
    // Require at least one installed snapshot and one rejected forgery.
    let is_enough = |total: &ClusterReport| total.installs > 0 && total.forgeries > 0;
    run_until(is_enough, &mut total, Scenario::LyingPeer, budget(3)..100);
}

#[test]
fn quorum_runs_are_deterministic() {
    for scenario in
        [Scenario::Swarm, Scenario::Twins, Scenario::Flood, Scenario::Invent, Scenario::Changes]
    {
        for seed in 0..budget(1) {
            let run_once = || run_quorum(scenario, seed);
            let first = run_once();
            assert!(first.is_random || first == run_once(), "{} {seed}", scenario.name());
        }
    }
}

#[test]
fn validator_set_changes_under_faults() {
    let mut total = ClusterReport::default();
    for seed in 10..10 + budget(3) {
        total.add(&run_quorum(Scenario::Changes, seed));
    }
    let is_enough = |total: &ClusterReport| {
        let Changed { added, removed, weighed, rekeyed, .. } = total.changed;
        added > 0 && removed > 0 && weighed > 0 && rekeyed > 0 && total.faults > 40
    };
    run_until(is_enough, &mut total, Scenario::Changes, 10 + budget(3)..100);
}

/// Seeds that once exposed a bug, each with the planted bug that is most like it.
///
/// A seed makes another run as soon as the code draws other random numbers. A build with planted
/// bugs, as that of CI, therefore requires that the seed still finds its bug. If it does not,
/// delete it: the small test of the original fix remains.
#[test]
fn regression_seeds_pass_and_still_find_their_bugs() {
    let local = |seed| run(seed, &mut |_| {}).map(drop);
    let raft = |seed| run_cluster(&RaftSubject, seed, None).map(drop);
    let quorum =
        |scenario, seed| run_cluster(&QuorumSubject::new(Some(scenario)), seed, None).map(drop);
    type Run<'a> = &'a dyn Fn() -> Result<(), Violation>;
    let seeds: [(&str, Run<'_>); _] = [
        // A duplicate opening frame revived a session, whose frames were applied again.
        ("applied-twice", &|| local(19)),
        ("applied-twice", &|| raft(600)),
        // A subscriber read rejected frames of a log whose trimming was lost with the power.
        ("skips-forgotten", &|| local(7267)),
        // A vote was sent in a certificate before it was durable.
        ("words-not-synced", &|| quorum(Scenario::Swarm, 1)),
        // A lock that only one validator knew of delayed a decision to round 10.
        ("lock-ignored", &|| quorum(Scenario::HiddenLock, 3)),
    ];
    for (row, (bug, run)) in seeds.into_iter().enumerate() {
        assert_eq!(run(), Ok(()), "row {row}, without `{bug}`");
        #[cfg(quorate_planted)]
        {
            let planted = quorate_planted::Bug::ALL.iter().find(|it| it.name() == bug);
            let _planted = planted.expect("the bug exists").plant();
            assert!(run().is_err(), "the seed of row {row} no longer finds `{bug}`; delete it");
        }
    }
}

#[test]
fn validator_survives_power_cut_after_any_effect() {
    let stride = if budget(1) > 1 { 1 } else { 11 };
    let done = sweep_validators(0, stride).unwrap_or_else(|violation| panic!("{violation}"));
    println!("{} effects of a node, {} power cuts", done.operations, done.runs);
    assert!(done.operations > 50, "the workload hardly does anything");
}

/// Asserts that some seed detects the negative control with a violation that contains `fragment`.
fn is_caught(scenario: Scenario, control: Control, fragment: &str) {
    let found = (0..200).find_map(|seed| {
        let violation = run_cluster(&QuorumSubject::broken(scenario, control), seed, None).err();
        let message = violation?.to_string();
        message.contains(fragment).then_some((seed, message))
    });
    let (seed, message) = found.unwrap_or_else(|| panic!("{control:?}: no seed detected it"));
    println!("{control:?}, seed {seed}: {message}");
}

#[test]
fn too_many_twins_cause_conflicting_decisions() {
    is_caught(Scenario::Twins, Control::TooManyLiars, "decided a conflicting entry");
}

#[test]
fn too_many_silent_validators_prevent_convergence() {
    // Too few honest validators remain to decide anything.
    is_caught(Scenario::Silent, Control::TooManyLiars, "not converged");
}

#[test]
fn lost_journal_is_detected() {
    is_caught(Scenario::Blackouts, Control::NoJournal, "votes twice");
}

#[test]
fn lost_candidates_are_detected() {
    is_caught(Scenario::Blackouts, Control::NoBodies, "whose batch");
}

#[test]
fn fabricated_frames_are_detected() {
    is_caught(Scenario::Invent, Control::NoSignatures, "was never proposed");
}

#[test]
fn sending_before_flush_is_detected() {
    is_caught(Scenario::Blackouts, Control::NoFlush, "that is not durable");
}
