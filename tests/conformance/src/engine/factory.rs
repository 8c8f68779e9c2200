//! The trait that creates the engines under test.

use std::fmt;
use std::time::Duration;

use quorate_driver_api::EngineDriver;
use quorate_replicator::MemberChange;

/// Creates the engines under test.
pub trait EngineFactory: fmt::Debug {
    /// The driver that opens the engines.
    type Driver: EngineDriver;

    /// Returns the number of nodes in a group. A single-node driver must return 1.
    fn nodes(&self) -> usize {
        3
    }

    /// Returns a new driver. Called once per run, so that no driver state leaks between runs.
    fn driver(&self) -> Self::Driver;

    /// Returns the driver's configuration, which must be the same on every call.
    fn config(&self) -> <Self::Driver as EngineDriver>::Config {
        Default::default()
    }

    /// Returns whether the engines can add, replace and remove members. Engines that cannot must
    /// answer such requests with an error.
    fn changes_members(&self) -> bool {
        false
    }

    /// Translates a membership change into the request that operators send, or returns `None` if
    /// the engines do not support the change.
    ///
    /// Leader-based drivers use the change as it is. Drivers whose operators each approve a change
    /// at their own node return it in the driver's encoding.
    fn change(&self, change: MemberChange) -> Option<MemberChange> {
        Some(change)
    }

    /// Returns the number of seeds per case: 8, or 100 if `QUORATE_TEST_BUDGET` is `long`.
    fn seeds(&self) -> u64 {
        crate::budget(8, 8, 100)
    }

    /// Returns the virtual time in which a healed group must deliver all offered batches.
    fn patience(&self) -> Duration {
        Duration::from_secs(60)
    }
}
