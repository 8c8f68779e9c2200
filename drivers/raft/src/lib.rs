//! The Raft driver: a majority of nodes decides, and any minority may fail.
//!
//! ```text
//!   propose at leader --> log --> append to all --> durable on a majority --> deliver everywhere
//! ```
//!
//! Consensus comes from tikv's `raft`, behind a private wrapper that this crate calls the *core*.
//! The log, encoding, identity and membership are quorate's own. See `docs/drivers.md` for
//! guarantees and operation.
//!
//! 1. An entry is committed when it is durable on a majority of the voters. While a member is
//!    replaced, both the old and the new majority are required.
//! 2. A node persists its votes and entries before it sends or acknowledges them.
//! 3. A data directory is the same member forever: a node that lost its disk never votes under its
//!    old identity.
//! 4. All external input is validated before it reaches the core, and none reaches protobuf.
//!
//! The source uses these terms besides those of the Raft paper:
//!
//! | term | meaning |
//! |---|---|
//! | host | the code that drives the engine, and owns the disk, the network and the clock |
//! | turn | a series of inputs, followed by one `settle` that produces their output |
//! | incarnation | the random id of a data directory |
//! | raft id | the id of a member in the core; unlike a node id, it is never reused |
//! | founder | a member of the group's first configuration |
//! | hello | a message that carries the sender's identity, and needs no raft id |
//! | mark | the term and the members at an index, stored with each checkpoint |

mod admin;
mod config;
mod core;
mod driver;
mod engine;
mod errors;
mod failover;
mod fault;
pub mod forming;
#[cfg(feature = "fuzzing")]
pub mod fuzzing;
mod head;
mod hello;
mod identity;
#[cfg(test)]
mod malformed;
mod membership;
mod packing;
mod peers;
mod reads;
mod sleep;
mod snapshots;
mod state_record;
mod status;
mod switch;
mod timing;
#[cfg(test)]
mod transcripts;

pub use config::RaftConfig;
pub use driver::RaftDriver;
pub use engine::RaftEngine;
