//! The quorum-vote driver: signed votes, Byzantine tolerance, decisions that anyone can verify.
//!
//! ```text
//!   propose ---> prevote quorum ---> precommit quorum ---> certificate, deliver everywhere
//! ```
//!
//! The protocol is Tendermint, using Malachite's core behind a private interface. Signatures, the
//! journal, catch-up, encoding and node identity are implemented by quorate. See `docs/drivers.md`
//! for guarantees and operation.
//!
//! 1. A batch is decided when a quorum of the voting power precommits to it in one round. Those
//!    signatures form its certificate, which is stored next to the batch in the log.
//! 2. A validator persists the batch, then its vote, and only then sends the vote. After a restart
//!    it sends the same votes again.
//! 3. A node trusts data from a peer only as far as a quorum has signed it.

mod attestation;
mod calls;
mod config;
mod driver;
mod engine;
#[cfg(feature = "simulation")]
pub mod fuzzing;
mod inspection;
mod keys;
mod mark;
mod message;
mod setup;
mod signature;
#[cfg(feature = "simulation")]
pub mod simulation;
mod state_record;
mod stored;
mod tendermint;

pub use config::QuorumConfig;
pub use driver::QuorumDriver;
pub use engine::QuorumEngine;
pub use setup::{Setup, SetupError};
pub use stored::{StoredError, changes_in, evidence_in};
