//! What the database suite needs from the database under test.

use std::path::Path;

use quorate_services::state::database::{Database, Result};
use quorate_storage::SimDisk;

/// Opens the database under test, and provides its workload.
pub trait DatabaseFactory {
    /// The database.
    type Database: Database;

    /// Opens the database, or creates an empty one. Keep all its files either in `directory` or, if
    /// it can use any storage, on `disk`.
    ///
    /// # Errors
    ///
    /// The disk has failed.
    fn open(&self, directory: &Path, disk: &SimDisk) -> Result<Self::Database>;

    /// Returns the command with this number, counted from 0. The suite applies up to 30 in order.
    /// Each should change what the queries answer, and also do so if it is applied twice.
    fn command(&self, number: u64) -> <Self::Database as Database>::Command;

    /// Returns queries whose answers together show everything that the commands change.
    fn queries(&self) -> Vec<<Self::Database as Database>::Query>;
}
