//! Traits that predict slow work before it runs, and charge its time to a principal afterwards.

use std::any::Any;
use std::fmt::Debug;
use std::time::Duration;

use crate::ShardView;

/// Work on more rows than this is *slow*: it would hold up other work for milliseconds.
pub const SLOW_ROWS: usize = 8192;

/// Estimates how many rows the work of an extension touches. Counting may stop at [`SLOW_ROWS`].
pub trait Effort {
    /// Estimates the rows that an operation or a query touches.
    fn of_request(&self, kind: u16, body: &[u8], view: ShardView<'_>) -> usize;

    /// Estimates the rows that are touched when the deadline of a row expires.
    fn of_deadline(&self, table: u8, key: &[u8], view: ShardView<'_>) -> usize;
}

/// Learns how long the slow operations of each principal have held up their groups.
pub trait Accountant: Any + Debug + Send + Sync {
    /// Charges the time `work` to a principal. Runs on the thread that applies batches.
    fn charge(&self, principal: &str, work: Duration);

    /// Records an operation of a principal, whose name is empty for the node's own operations. Runs
    /// on the thread that applies batches.
    fn note_write(&self, principal: &str);
}
