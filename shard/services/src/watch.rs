//! Watches: the changes of a namespace or a prefix, in order, without gaps, and resumable.
//!
//! ```text
//!   Watch --long poll--> Reads: this node, or a remote one --> history of the shard
//!     |                                                              ^
//!     +--> WatchEvent, WatchCursor                 a write wakes the polls for its keys
//! ```
//!
//! A node keeps no state for a watch between two polls. The [cursor](WatchCursor) alone says where
//! the watch is, so it continues on any node.
//!
//! # Guarantees
//!
//! 1. **Every change once, in order.** This includes deletes, expiries, and each write of a
//!    transaction. A watch that cannot keep this promise fails with [`WatchError::Compacted`].
//! 2. **Only committed changes.** No fault revokes a change that a watch has returned.
//! 3. **No silent staleness.** At each [interval](WatchOptions::progress_interval), the watch
//!    checks its node against the group, and reports the result.
//! 4. **A slow reader delays nobody.** It holds one page of changes, and learns that it lags.

mod cursor;
mod error;
mod event;
mod options;
mod poll;

pub use cursor::{ParseCursorError, WatchCursor};
pub use error::WatchError;
pub use event::WatchEvent;
pub use options::WatchOptions;
pub use poll::{Watch, sleep};
