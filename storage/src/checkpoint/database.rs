//! A redb database that can be closed even if its file is corrupt.

use std::ops::{Deref, DerefMut};
use std::panic::{AssertUnwindSafe, catch_unwind};

/// redb commits when it closes a database, and panics if it reads a corrupt page on the way.
#[derive(Debug)]
pub(super) struct Database(Option<redb::Database>);

impl Database {
    /// Returns the size of the pairs and their B-tree.
    pub(super) fn live_bytes(&self) -> Result<u64, redb::Error> {
        let transaction = self.begin_write()?;
        let stats = transaction.stats()?;
        transaction.abort()?;
        Ok(stats.stored_bytes() + stats.metadata_bytes())
    }
}

impl From<redb::Database> for Database {
    fn from(database: redb::Database) -> Self {
        Self(Some(database))
    }
}

impl Deref for Database {
    type Target = redb::Database;

    fn deref(&self) -> &Self::Target {
        self.0.as_ref().expect("only `drop` takes the database")
    }
}

impl DerefMut for Database {
    fn deref_mut(&mut self) -> &mut Self::Target {
        self.0.as_mut().expect("only `drop` takes the database")
    }
}

impl Drop for Database {
    fn drop(&mut self) {
        // That commit holds no data. The next use of the corrupt page reports it.
        let _ = catch_unwind(AssertUnwindSafe(|| drop(self.0.take())));
    }
}
