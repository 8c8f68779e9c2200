//! The engine suite passes correct engines and detects each planted fault.

use std::fmt::Debug;
use std::panic::{UnwindSafe, catch_unwind};
use std::process::Command;

use quorate_conformance::engine::{
    CASES, engine, large_catch_up_fits_in_messages, late_snapshot_keeps_acknowledged_entries,
    lost_state_is_replaced_by_a_snapshot, reads_survive_faults,
};

use crate::engines::alone::{self, Fault};
use crate::engines::{asking, primary};

#[test]
fn correct_single_node_engine_passes() {
    assert_eq!(engine(alone::Factory(Fault::None)), CASES);
}

#[test]
fn engine_that_queries_its_host_passes() {
    assert_eq!(engine(asking::Factory), CASES);
}

#[test]
fn skipped_cases_are_reported_although_the_output_is_captured() {
    let mut test = Command::new(std::env::current_exe().unwrap());
    let output = test.arg("correct_single_node_engine_passes").output().unwrap();
    let text = String::from_utf8(output.stderr).unwrap();
    let is_skipped = |case| text.lines().any(|it| it.starts_with("SKIP") && it.contains(case));
    assert!(is_skipped("members_change_under_faults"), "{text}");
    assert!(is_skipped("lost_state_is_replaced_by_a_snapshot"), "{text}");
    assert!(!is_skipped("an_offered_batch_is_decided"), "{text}");
}

/// Each single-node fault, with a fragment of the panic message that must report it.
const PLANTED_ALONE: &[(Fault, &str)] = &[
    (Fault::DeliversBeforeDurable, "R3: a batch is delivered when it is durable"),
    (Fault::WaitsForNoWrite, "R2: a delivery waits for an existing write"),
    (Fault::DeliversOutOfOrder, "R2: deliveries are in index order, without gaps"),
    (Fault::SkipsAnIndex, "R2: deliveries are in index order, without gaps"),
    (Fault::ReusesSeqs, "R1: write sequence numbers increase by one"),
    (Fault::GapAfterRestart, "R2: deliveries are in index order, without gaps"),
    (Fault::ForgetsTheLastAtOpen, "R7: every decided entry after the checkpoint"),
    (Fault::DeliversBelowTheCheckpoint, "opening_begins_after_the_checkpoint: R2"),
    (Fault::WaitsAtOpen, "R7: an entry delivered again at open has after = 0"),
    (Fault::DeliversUndurableAtOpen, "R7: only entries in the log are delivered again"),
    (Fault::TrimsTooMuch, "R6: an engine trims only what a checkpoint allows"),
    (Fault::TrimsUnasked, "R6: an engine trims only what a checkpoint allows"),
    (Fault::LosesAProposal, "R9: a proposal is delivered, released or overtaken"),
    (Fault::AltersRefusedBatch, "returned unchanged"),
    (Fault::ReleasesAnything, "R9: only locally placed proposals are released"),
    (Fault::ReadsTooLow, "reads_see_what_was_delivered_before: a read sees all"),
    (Fault::NeverAnswersReads, "a read is answered when nothing fails"),
    (Fault::InventsABatch, "only batches that were offered are delivered"),
    (Fault::PanicsAtMessages, "inputs_for_others_do_no_harm: no input makes an engine panic"),
    (Fault::FaultsAtTimers, "inputs_for_others_do_no_harm: an engine does not fault"),
    (
        Fault::IgnoresAdminRequests,
        "inputs_for_others_do_no_harm: an admin request is answered once",
    ),
    (
        Fault::AnswersAdminRequestsTwice,
        "inputs_for_others_do_no_harm: an admin request is answered once",
    ),
    (Fault::StopsWhenAsked, "inputs_for_others_do_no_harm: an offered batch is decided"),
    (Fault::FallsAsleep, "a_group_that_idles_decides_again: an offered batch is decided"),
    (Fault::StatusTooLow, "status reports the last decided index"),
    (Fault::DrawsRandomness, "the_same_seed_gives_the_same_outputs"),
    (Fault::DemandsZeroBatches, "Demand::Here asks for at least one batch"),
    (Fault::RefusesItsLog, "R7: an engine reopens its own log"),
];

#[test]
fn each_single_node_fault_is_reported_with_its_clause() {
    for (fault, fragment) in PLANTED_ALONE {
        caught(|| engine(alone::Factory(*fault)), fault, fragment);
    }
}

#[test]
fn correct_multi_node_engine_passes() {
    for nodes in [3, 5] {
        assert_eq!(engine(primary::Factory(primary::Fault::None, nodes)), CASES);
    }
}

/// Like `PLANTED_ALONE`, for a group of three nodes.
const PLANTED_AMONG_THREE: &[(primary::Fault, &str)] = &[
    (primary::Fault::AcksBeforeDurable, "R3: a batch is delivered when it is durable"),
    (primary::Fault::DecidesAlone, "R3: a batch is delivered when it is durable"),
    (primary::Fault::NeverCuts, "R3: a batch is delivered when it is durable"),
    (primary::Fault::ReadsLocally, "a read sees all entries delivered anywhere"),
    (primary::Fault::ReadsTooEarly, "a read sees all entries delivered anywhere"),
    (primary::Fault::NeverResends, "every decided entry is delivered at every node"),
    (primary::Fault::InstallsWithoutReset, "R5: an install waits until the reset"),
    (primary::Fault::SendsNoCheckpoint, "R6: a snapshot is a checkpoint that was stored"),
    (primary::Fault::SendsAfterNoWrite, "R2: a send waits for an existing write"),
    (primary::Fault::RewritesNotes, "R7: notes are never written again at open"),
];

#[test]
fn each_multi_node_fault_is_reported_with_its_clause() {
    for (fault, fragment) in PLANTED_AMONG_THREE {
        caught(|| engine(primary::Factory(*fault, 3)), fault, fragment);
    }
}

/// Runs only the case that finds each fault, because the cases before it take long.
#[test]
fn faults_of_sizes_and_snapshots_are_reported_by_their_cases() {
    use primary::Fault::*;
    let check = |fault, case: fn(&primary::Factory), fragment| {
        caught(move || case(&primary::Factory(fault, 3)), &fault, fragment);
    };
    check(SendsTooMuch, large_catch_up_fits_in_messages, "a message has at most");
    check(InstallsLateSnapshot, late_snapshot_keeps_acknowledged_entries, "drops no acknowledged");
    check(ForgetsSnapshotRequest, lost_state_is_replaced_by_a_snapshot, "a requested snapshot");
    check(TruncatesReadIds, reads_survive_faults, "a read answer must match a request");
}

fn caught<T: Debug>(run: impl FnOnce() -> T + UnwindSafe, fault: &dyn Debug, fragment: &str) {
    let panic = catch_unwind(run).expect_err(&format!("{fault:?} passed the suite"));
    let message = panic.downcast_ref::<String>().cloned().unwrap_or_default();
    assert!(
        message.contains(fragment),
        "{fault:?} should be reported with {fragment:?}; got: {message}"
    );
}
