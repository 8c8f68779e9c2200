//! A conformance suite that tests a driver through its [`Backend`], and the [`Replicator`] above.
//!
//! [`replicator`] runs all cases. The suite supplies a [`StateMachine`] that records applied frames
//! in a journal. After every case it compares the journals of all nodes: the order must be the
//! same, each frame must appear once, and log time must never decrease.
//!
//! [`Backend`]: quorate_replicator::Backend
//! [`Replicator`]: quorate_replicator::Replicator
//! [`StateMachine`]: quorate_replicator::StateMachine

mod applications;
mod collector;
mod cursors;
mod factory;
mod fixture;
mod journal;
mod lifecycle;
mod proposals;
mod reads;
mod sessions;
mod subscriptions;

pub use applications::{handler_gets_a_last_call_at_a_close, repeated_proposal_is_applied_once};
pub use cursors::{
    cursor_is_valid_at_every_node, history_id_tells_clusters_apart, quiet_handler_gets_the_cursor,
    stored_cursor_resumes_without_a_gap, unknown_group_is_refused,
    wait_ends_when_the_frame_is_handled,
};
pub use factory::{Cluster, MachineMaker, ReplicatorFactory};
pub use lifecycle::{
    a_restart_keeps_everything, close_fails_pending_proposals, closed_node_fails_every_call,
    status_reports_frames_and_history_hash, subscribers_resume_over_a_restart,
};
pub use proposals::{
    a_batch_too_large_is_refused_whole, a_frame_too_large_is_refused,
    a_late_frame_is_rejected_as_expired, a_long_reply_is_forgotten, a_reused_id_is_rejected,
    accepted_means_applied, concurrent_proposers_share_one_order,
    frame_of_an_ended_session_is_refused, frame_that_settles_itself_is_refused,
    frames_of_one_call_keep_their_order, independent_frames_are_answered_separately,
    payload_on_a_session_serial_is_refused, retried_frame_is_applied_once,
    stalled_proposal_times_out_by_its_deadline, unsettled_serials_are_bounded,
};
pub use reads::{
    barrier_covers_every_acknowledged_frame, decision_query_returns_the_original_answer,
};
pub use sessions::{
    an_abandoned_attempt_is_resumed_by_its_clone, an_unknown_outcome_is_resumed_under_its_id,
    closed_session_continues_under_a_new_id, dropped_attempts_count_as_settled,
    ended_session_continues_under_a_new_id, session_numbers_frames_and_settles_replies,
};
pub use subscriptions::{
    a_cancelled_subscription_ends, a_cursor_ahead_is_refused, a_stalled_handler_blocks_nobody,
    handler_error_returns_a_resumable_cursor, subscription_delivers_only_its_scope,
    subscription_starts_after_its_cursor,
};

crate::cases::cases! {
    /// Runs all cases and returns [`CASES`].
    ///
    /// # Panics
    ///
    /// Panics at the first contract violation, naming the clause.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future leaves the cluster of the current case open.
    async fn replicator(ReplicatorFactory) {
        accepted_means_applied,
        concurrent_proposers_share_one_order,
        retried_frame_is_applied_once,
        a_reused_id_is_rejected,
        frame_of_an_ended_session_is_refused,
        a_long_reply_is_forgotten,
        unsettled_serials_are_bounded,
        a_late_frame_is_rejected_as_expired,
        a_frame_too_large_is_refused,
        frame_that_settles_itself_is_refused,
        frames_of_one_call_keep_their_order,
        a_batch_too_large_is_refused_whole,
        independent_frames_are_answered_separately,
        stalled_proposal_times_out_by_its_deadline,
        decision_query_returns_the_original_answer,
        barrier_covers_every_acknowledged_frame,
        subscription_starts_after_its_cursor,
        subscription_delivers_only_its_scope,
        handler_error_returns_a_resumable_cursor,
        a_cancelled_subscription_ends,
        a_stalled_handler_blocks_nobody,
        a_cursor_ahead_is_refused,
        session_numbers_frames_and_settles_replies,
        ended_session_continues_under_a_new_id,
        an_unknown_outcome_is_resumed_under_its_id,
        an_abandoned_attempt_is_resumed_by_its_clone,
        dropped_attempts_count_as_settled,
        closed_session_continues_under_a_new_id,
        status_reports_frames_and_history_hash,
        close_fails_pending_proposals,
        closed_node_fails_every_call,
        a_restart_keeps_everything,
        subscribers_resume_over_a_restart,
        stored_cursor_resumes_without_a_gap,
        quiet_handler_gets_the_cursor,
        wait_ends_when_the_frame_is_handled,
        cursor_is_valid_at_every_node,
        unknown_group_is_refused,
        history_id_tells_clusters_apart,
        payload_on_a_session_serial_is_refused,
        repeated_proposal_is_applied_once,
        handler_gets_a_last_call_at_a_close,
    }
}
