//! The height in progress, from its first message to its decision.
//!
//! ```text
//!   proposal ---> candidates ---> host's verdict ---> log time, suspicion ---> Tendermint core
//!   vote, timeout -----------------------------------------------------------> Tendermint core
//! ```
//!
//! Inputs that reach the core go through the [`ConsensusHandler`], and may decide the height. The
//! other inputs are methods of [`Consensus`].

mod candidates;
mod flush_time;
mod future_messages;
mod handler;
mod lateness;
mod log_time;
mod state;
mod suspicion;
mod timeouts;
mod transit;
mod validity;

pub(super) use self::handler::ConsensusHandler;
pub(super) use self::state::Consensus;
