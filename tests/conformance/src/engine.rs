//! A black-box conformance suite for engines.
//!
//! ```text
//!   case: offers, reads, crashes, partitions       panic: "case: clause (node, seed, time)"
//!        |                                              ^
//!        v                                              |
//!   world: one shell for each engine, and checks after every turn
//!        |  step, propose, settle            ^ writes, sends, deliveries, ...
//!        v                                   |
//!                     the engines
//! ```
//!
//! [`engine()`] runs every case with several seeds, on one thread and in virtual time. The same
//! seed gives the same run. The network delays, drops and duplicates messages. A disk makes writes
//! durable in order, and a crash loses some or all of the others.
//!
//! Every turn of every case is checked against rules R1 to R11 of [`quorate_driver_api`], as
//! far as they are observable from outside:
//!
//! | rule | check |
//! | --- | --- |
//! | R1 | write sequence numbers increase by one until the next restart |
//! | R2 | sends and deliveries wait for an existing write; deliveries are in order, without gaps |
//! | R3 | a delivered entry is durable on a majority, and identical across nodes and restarts |
//! | R4, R8, R10 | none: these are duties of the shell, which the suite fulfils |
//! | R5 | resets and installs refer to a staged snapshot; an install waits for its reset |
//! | R6 | a trim needs a checkpoint since the last restart; snapshots are stored checkpoints |
//! | R7 | opening delivers exactly the decided log entries after the checkpoint, with `after = 0` |
//! | R9 | a proposal is delivered, released or overtaken |
//! | R11 | through R3 after crashes: bodies written after their votes would not be on a majority |
//!
//! The suite also checks the following:
//!
//! - All nodes report the same members at an index.
//! - Each admin request is answered once.
//! - A node that lost its disk does not vote.
//! - Batches are proposed only on demand, and the engine fabricates none.
//! - A read sees every batch delivered before the read started.
//! - Every message fits in the transport's limit.
//! - A snapshot leaves every delivered entry on a majority.
//! - A node that has lost its state gets a snapshot, if its engine accepts the request.
//! - No input makes an engine panic or fault.
//! - The same inputs produce the same outputs.
//! - A driver that takes over from another driver continues after the last decided index.

mod durability;
mod factory;
mod foreign;
mod inheritance;
mod membership;
mod network;
mod proposals;
mod reads;
mod repeat;
mod restarts;
mod snapshots;
mod world;

pub use durability::{a_crash_loses_nothing_that_was_delivered, deliveries_wait_for_their_write};
pub use factory::EngineFactory;
pub use foreign::inputs_for_others_do_no_harm;
pub use inheritance::inherited_state_continues_on_a_single_node;
pub use membership::{
    a_lost_disk_never_votes_again, members_are_added_promoted_and_removed,
    members_change_under_faults,
};
pub use network::{
    group_survives_one_way_partitions, lagging_node_catches_up_after_log_trim,
    large_catch_up_fits_in_messages,
};
pub use proposals::{
    a_group_that_idles_decides_again, an_offered_batch_is_decided,
    proposals_are_delivered_released_or_overtaken,
};
pub use reads::{reads_see_what_was_delivered_before, reads_survive_faults};
pub use repeat::the_same_seed_gives_the_same_outputs;
pub use restarts::{
    all_rules_hold_under_mixed_faults, an_empty_log_opens_empty,
    opening_begins_after_the_checkpoint, restart_redelivers_decided_batches,
    trims_stay_below_what_a_checkpoint_allows,
};
pub use snapshots::{
    late_snapshot_keeps_acknowledged_entries, lost_state_is_replaced_by_a_snapshot,
};

crate::cases::cases! {
    /// Runs all cases and returns [`CASES`].
    ///
    /// # Panics
    ///
    /// Panics at the first contract violation, naming the clause and the seed.
    fn engine(EngineFactory) {
        an_offered_batch_is_decided,
        a_group_that_idles_decides_again,
        deliveries_wait_for_their_write,
        an_empty_log_opens_empty,
        restart_redelivers_decided_batches,
        a_crash_loses_nothing_that_was_delivered,
        opening_begins_after_the_checkpoint,
        trims_stay_below_what_a_checkpoint_allows,
        proposals_are_delivered_released_or_overtaken,
        reads_see_what_was_delivered_before,
        reads_survive_faults,
        inputs_for_others_do_no_harm,
        group_survives_one_way_partitions,
        lagging_node_catches_up_after_log_trim,
        all_rules_hold_under_mixed_faults,
        members_are_added_promoted_and_removed,
        members_change_under_faults,
        a_lost_disk_never_votes_again,
        inherited_state_continues_on_a_single_node,
        the_same_seed_gives_the_same_outputs,
        large_catch_up_fits_in_messages,
        late_snapshot_keeps_acknowledged_entries,
        lost_state_is_replaced_by_a_snapshot,
    }
}
