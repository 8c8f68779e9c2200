//! Handles for the [replicated types](quorate_shard::state) of an application.
//!
//! A [`State`] proposes the commands of one value and reads it, through a node or a client.
//! [`Types`] shows which versions the groups use. [`database`] is for state on disk.

pub mod database;

mod activator;
mod adapter;
mod commands;
mod effects;
mod handle;
mod legacy;
mod place;
mod retries;
mod since;
mod states;
mod types;
mod untyped;
mod verifier;

pub use activator::Activator;
pub use commands::{AppliedCommand, Commands};
pub use database::handle::Link;
pub use database::queries::{LocalQueries, Queries};
pub use effects::handler::{Effect, EffectError, EffectHandler, WithCommand};
pub use effects::{run_effects, run_effects_until};
pub use handle::State;
pub use states::States;
pub use types::Types;
pub use untyped::Untyped;
pub use verifier::VERIFIER;
