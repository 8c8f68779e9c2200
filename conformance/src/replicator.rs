//! A conformance suite that tests a driver through its [`Replicator`].
//!
//! [`replicator`] runs all cases. The suite supplies a [`StateMachine`] that records applied frames
//! in a journal. After every case it compares the journals of all nodes: the order must be the
//! same, each frame must appear once, and log time must never decrease.
//!
//! [`Replicator`]: quorate_replicator::Replicator
//! [`StateMachine`]: quorate_replicator::StateMachine

mod collector;
mod factory;
mod fixture;
mod journal;
mod lifecycle;
mod proposals;
mod reads;
mod sessions;
mod subscriptions;

pub use factory::{Cluster, MachineMaker, ReplicatorFactory};
pub use lifecycle::{
    a_closed_node_is_closed, a_restart_keeps_everything, closing_ends_what_waits,
    status_tells_what_happened, subscribers_resume_over_a_restart,
};
pub use proposals::{
    a_batch_too_large_is_refused_whole, a_frame_that_makes_no_sense_is_refused,
    a_frame_too_large_is_refused, a_late_frame_is_rejected_as_expired, a_long_reply_is_forgotten,
    a_proposal_keeps_its_deadline, a_repeated_frame_happens_once, a_reused_id_is_rejected,
    accepted_means_applied, an_ended_session_refuses, concurrent_proposers_share_one_order,
    frames_of_one_call_keep_their_order, unsettled_serials_are_bounded,
};
pub use reads::{a_barrier_sees_what_was_answered, a_decision_can_be_asked_for};
pub use sessions::{
    a_closed_session_goes_on_under_a_new_id, a_session_goes_on_under_a_new_id,
    a_session_numbers_and_settles, an_abandoned_attempt_is_resumed_by_its_clone,
    an_unknown_outcome_is_resumed_under_its_id, dropped_attempts_count_as_settled,
};
pub use subscriptions::{
    a_cancelled_subscription_ends, a_cursor_ahead_is_refused, a_failing_handler_ends_where_it_was,
    a_stalled_handler_blocks_nobody, a_subscription_begins_where_it_is_told,
    scopes_hold_what_they_name,
};

macro_rules! cases {
    ($($case:ident),* $(,)?) => {
        /// The names of all cases, in the order in which [`replicator`] runs them.
        pub const CASES: &[&str] = &[$(stringify!($case)),*];

        /// Runs all cases and returns their names.
        ///
        /// # Panics
        ///
        /// Panics at the first contract violation, naming the clause.
        ///
        /// # Cancel safety
        ///
        /// Dropping the future leaves the cluster of the current case open.
        pub async fn replicator<F: ReplicatorFactory>(factory: F) -> &'static [&'static str] {
            $($case(&factory).await;)*
            CASES
        }
    };
}

cases![
    accepted_means_applied,
    concurrent_proposers_share_one_order,
    a_repeated_frame_happens_once,
    a_reused_id_is_rejected,
    an_ended_session_refuses,
    a_long_reply_is_forgotten,
    unsettled_serials_are_bounded,
    a_late_frame_is_rejected_as_expired,
    a_frame_too_large_is_refused,
    a_frame_that_makes_no_sense_is_refused,
    frames_of_one_call_keep_their_order,
    a_batch_too_large_is_refused_whole,
    a_proposal_keeps_its_deadline,
    a_decision_can_be_asked_for,
    a_barrier_sees_what_was_answered,
    a_subscription_begins_where_it_is_told,
    scopes_hold_what_they_name,
    a_failing_handler_ends_where_it_was,
    a_cancelled_subscription_ends,
    a_stalled_handler_blocks_nobody,
    a_cursor_ahead_is_refused,
    a_session_numbers_and_settles,
    a_session_goes_on_under_a_new_id,
    an_unknown_outcome_is_resumed_under_its_id,
    an_abandoned_attempt_is_resumed_by_its_clone,
    dropped_attempts_count_as_settled,
    a_closed_session_goes_on_under_a_new_id,
    status_tells_what_happened,
    closing_ends_what_waits,
    a_closed_node_is_closed,
    a_restart_keeps_everything,
    subscribers_resume_over_a_restart,
];
