//! The Raft driver: a majority of nodes decides, and any minority may fail.
//!
//! ```text
//!   propose at leader --> log --> append to all --> durable on a majority --> deliver everywhere
//! ```
//!
//! Consensus comes from tikv's `raft`, behind a private wrapper. The log, encoding, identity and
//! membership are quorate's own. See `docs/raft.md` for guarantees and operation.
//!
//! 1. An entry is committed when it is durable on a majority of the voters. While a member is
//!    replaced, both the old and the new majority are required.
//! 2. A node persists its votes and entries before it sends or acknowledges them.
//! 3. A data directory is the same member forever: a node that lost its disk never votes under its
//!    old identity.
//! 4. All external input is validated before it reaches the core, and none reaches protobuf.

mod admin;
mod config;
mod core;
mod engine;
#[doc(hidden)]
pub mod fuzzing;
mod hello;
mod identity;
#[cfg(test)]
mod malformed;
mod membership;
mod packing;
mod reads;
mod sleep;
mod state_record;
mod status;
#[cfg(test)]
mod transcripts;

pub use config::RaftConfig;
pub use engine::{RaftDriver, RaftEngine};
