//! A private wrapper around Malachite's Tendermint core. Only this module uses the core, whose
//! types never appear on the wire, on disk or in the public API.
//!
//! ```text
//!   start, receive, propose, candidate, timeout ---> core ---> effects ---> actions, in order
//! ```
//!
//! Each [`Tendermint`] value runs one height. The wrapper handles the core's effects synchronously:
//! it signs and verifies itself, and turns all external work into an [`Action`]. The engine
//! performs the actions in order, so each vote is written to the journal before it is sent.

mod action;
mod certificates;
mod context;
mod effects;
mod evidence;
#[cfg(any(test, feature = "simulation"))]
mod forging;
mod instance;
mod journal;
mod message;
mod params;
mod timers;
mod wire;

pub(crate) use self::action::Action;
pub(crate) use self::context::proposer_position;
#[cfg(any(test, feature = "simulation"))]
pub(crate) use self::forging::{signed_proposal_of, signed_vote_of};
pub(crate) use self::instance::{ROUNDS_AHEAD, Tendermint};
#[cfg(feature = "simulation")]
pub(crate) use self::journal::round_trip_note;
pub(crate) use self::journal::{Journal, commitment_of};
pub(crate) use self::message::{ConsensusMessage, Proposed};
pub(crate) use self::params::HeightParams;
pub(crate) use self::timers::{Step, propose_timer, step_of, step_timers};
