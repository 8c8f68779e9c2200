//! The replicator suite passes a correct replicator and detects each planted fault.

use quorate_conformance::replicator::{CASES, replicator};

use crate::reference::{Factory, Fault};

#[tokio::test]
async fn correct_replicator_passes() {
    assert_eq!(replicator(Factory(Fault::None)).await, CASES);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn correct_replicator_passes_on_multi_thread_runtime() {
    assert_eq!(replicator(Factory(Fault::None)).await, CASES);
}

/// Each fault, with a fragment of the panic message that must report it.
const PLANTED: &[(Fault, &str)] = &[
    (Fault::AppliesRetries, "returns its first position and reply"),
    (Fault::AppliesRetriesOnOneNode, "a frame is applied once"),
    (Fault::IgnoresReusedIds, "rejected as IdReused"),
    (Fault::AppliesBelowSettled, "a serial below settled is refused as SessionEnded"),
    (Fault::KeepsClosedSessions, "a session that was closed is refused as SessionEnded"),
    (
        Fault::OpensClosedSessions,
        "the opening of a session that was closed is refused as SessionEnded",
    ),
    (Fault::KeepsLongReplies, "longer ones are Forgotten"),
    (Fault::KeepsAnyNumberUnsettled, "refused as Overloaded"),
    (Fault::IgnoresValidUntil, "rejected as Expired"),
    (Fault::TakesAnySize, "refused as TooLarge"),
    (Fault::TakesSettledAboveSerial, "refused as Invalid"),
    (Fault::AdmitsBatchesInPart, "admitted all or none"),
    (Fault::AnswersBatchesBackwards, "in their order"),
    (Fault::ReadsTheBeginning, "has been applied on the answering node"),
    (Fault::ForgetsDecisions, "a rejection is recorded under its id"),
    (Fault::SwapsFramesForSubscribers, "in the order of positions"),
    (Fault::RepeatsTheFrameAtTheCursor, "exactly the frames after its cursor"),
    (Fault::SkipsAFrameAfterTheCursor, "every accepted frame in scope reaches the subscriber"),
    (Fault::GivesEveryScopeEverything, "must deliver exactly its frames"),
    (Fault::CountsTheFailedBatchAsHandled, "covers the handled frames, but not the failed ones"),
    (Fault::SubscribesAnywhere, "refused as Ahead"),
    (Fault::AnswersAfterClose, "answers Closed"),
    (Fault::SubscriptionsOutliveClose, "close ends subscriptions"),
    (Fault::ReusesPositionsAfterRestart, "position"),
    (Fault::LosesSessionsAtRestart, "a_restart_keeps_everything"),
    (Fault::HistoriesDiffer, "have the same history"),
    (Fault::PassesTheCursorBeforeTheBatch, "a handler's cursor follows its batch"),
    (Fault::PassesNowAsTheCursor, "is never `now`"),
    (Fault::KeepsProgressFromHandlers, "gets the advancing cursor"),
    (Fault::SubscribesToAnyGroup, "refused as NoSuchGroup"),
    (Fault::SharesItsHistoryId, "each cluster has its own id"),
];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn each_planted_fault_is_reported_with_its_clause() {
    let mut suites = tokio::task::JoinSet::new();
    for (fault, fragment) in PLANTED {
        suites.spawn(async move {
            let suite = tokio::spawn(replicator(Factory(*fault)));
            let panic = suite.await.expect_err(&format!("{fault:?} passed the suite")).into_panic();
            let message = panic.downcast_ref::<String>().cloned().unwrap_or_default();
            assert!(
                message.contains(fragment),
                "{fault:?} should be reported with {fragment:?}; got: {message}"
            );
        });
    }
    while let Some(caught) = suites.join_next().await {
        caught.expect("the fault is caught");
    }
}
