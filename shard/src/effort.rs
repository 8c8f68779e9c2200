//! Recognises slow work before it runs, and reports afterwards whose it was.

use std::any::Any;
use std::fmt::Debug;
use std::time::Duration;

use crate::ShardView;

/// Work on more rows than this is *slow*: it would hold up other work for milliseconds.
pub const SLOW_ROWS: usize = 8192;

/// Estimates how many rows the work of an extension touches. Counting may stop at [`SLOW_ROWS`].
pub trait Effort {
    /// For an operation or a query.
    fn of_request(&self, kind: u16, body: &[u8], view: ShardView<'_>) -> usize;

    /// For a row that is due.
    fn of_deadline(&self, table: u8, key: &[u8], view: ShardView<'_>) -> usize;
}

/// Learns how long the slow operations of each principal have held up their groups.
pub trait Accountant: Any + Debug + Send + Sync {
    /// Called on the thread that applies batches.
    fn charge(&self, principal: &str, work: Duration);

    /// Called there for each operation. One of the node itself has an empty name.
    fn note_write(&self, principal: &str);
}
