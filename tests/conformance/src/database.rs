//! Tests a [`Database`](quorate_services::state::database::Database) as a node uses it, and crashes
//! it at every step.
//!
//! The suite kills the process after each call, by copying the directory. A database that keeps its
//! files on the given [`SimDisk`] also loses power at each operation of that disk. Only that shows
//! a missing flush, because a copy of real files includes the page cache.

mod crashes;
mod factory;
mod instance;
mod on_redb;
mod snapshots;
mod transactions;

pub use crashes::*;
pub use factory::DatabaseFactory;
pub use on_redb::{Redb, RedbCommand, RedbQuery};
#[doc(no_inline)]
pub use quorate_storage::{Disk, DiskFile, OpenMode, SimDisk};
pub use snapshots::*;
pub use transactions::*;

crate::cases::cases! {
    /// Runs all cases, and returns their names.
    ///
    /// # Panics
    ///
    /// At the first violation of the contract.
    fn database(DatabaseFactory) {
        records_are_stored_replaced_and_removed,
        same_commands_give_same_replies_and_content,
        queries_see_only_commits,
        snapshot_has_the_content_of_its_moment,
        install_replaces_content_and_records,
        failed_install_changes_nothing,
        canonical_snapshots_are_equal,
        kill_after_any_call_leaves_one_commit,
        power_cut_at_any_operation_leaves_one_commit,
    }
}
