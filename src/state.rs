//! Replicates your own Rust types.
//!
//! Implement [`Replicated`], [register](crate::NodeBuilder::register) the type, and use it through
//! the [`State`] of a [node](crate::Node::state) or a client. `docs/state.md` is the manual.
//!
//! ```
//! use quorate::state::{Context, Replicated};
//! use quorate::{Config, NodeBuilder, ShardKey};
//!
//! #[derive(Default, serde::Serialize, serde::Deserialize)]
//! struct Counter(u64);
//!
//! impl Replicated for Counter {
//!     const NAME: &str = "counter";
//!     type Command = u64;
//!     type Reply = u64;
//!
//!     fn apply(&mut self, step: u64, _: &Context) -> u64 {
//!         self.0 = self.0.saturating_add(step);
//!         self.0
//!     }
//! }
//!
//! # #[tokio::main(flavor = "current_thread")]
//! # async fn main() -> Result<(), quorate::Error> {
//! let node = NodeBuilder::new(Config::in_memory()).register::<Counter>().open().await?;
//! let visits = node.state::<Counter>(&ShardKey::new("acme", "visits")?);
//! assert_eq!(visits.propose(2).await?, 2);
//! assert_eq!(visits.read(|counter| counter.0).await?, 2);
//! # Ok(node.close().await?)
//! # }
//! ```

pub use quorate_services::state::{
    AppliedCommand, Commands, Effect, EffectHandler, State, States, Types, WithCommand,
};
pub use quorate_shard::IdempotencyKey;
pub use quorate_shard::state::{
    Context, EmitError, Emits, Entry, Iter, Map, Migration, Queries, Query, Replicated, TypeStatus,
};
