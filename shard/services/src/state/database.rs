//! Replicates a database of your own, such as SQLite, redb or RocksDB.
//!
//! Implement [`Database`], open a node with a [`Machine`] of it, and use it through a [`Handle`] on
//! a node or a client. The state is stored once, need not fit in memory, and is not read when the
//! node starts. `docs/database.md` is the manual.

mod checksum;
mod contract;
pub(super) mod handle;
mod machine;
mod outline;
pub(super) mod queries;
mod readers;
mod stored_guards;
mod wire;

pub use crate::state::commands::{AppliedCommand, Commands};
pub use contract::{Database, Result, Snapshot};
pub use handle::Handle;
pub use machine::Machine;
#[doc(no_inline)]
pub use quorate_replicator::Pair;
#[doc(no_inline)]
pub use quorate_shard::state::Context;
