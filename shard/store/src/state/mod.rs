//! Replicates a Rust type of the application, beside the keys of a namespace.
//!
//! ```text
//!   command --> Replicated::apply --> the value, in memory --> checkpoint: MessagePack, not hashed
//!                  |          |
//!                  v          v
//!                reply     the value's row: revision and deadline     both hashed into the history
//! ```
//!
//! A *value* is the instance of a [`Replicated`] type in one namespace. A small row stands for it
//! in the shard, which gives it revisions, deadlines and waiting readers. A group accepts the
//! commands of a type once it is *active*, that is, once all members have the type.

pub(crate) mod admission;
pub(crate) mod apply;
pub(crate) mod catalog;
pub(crate) mod change;
pub(crate) mod checkpoint;
mod codecs;
mod context;
mod edits;
mod effect_id;
mod effects;
mod emitted;
mod encoding;
pub(crate) mod extension;
mod fields;
pub(crate) mod hidden_fields;
mod image;
mod image_error;
mod incompatible;
mod inspector;
pub(crate) mod limit_checks;
pub(crate) mod loader;
mod losses;
mod map;
pub(crate) mod migration;
mod outbox;
pub(crate) mod panics;
mod query;
pub(crate) mod reads;
mod recent_steps;
pub(crate) mod registry;
mod replicated;
pub(crate) mod request;
pub(crate) mod row;
mod schema;
pub(crate) mod status;
mod steps;
mod stored;
mod stored_map;
mod tree;
pub(crate) mod unstored;
pub(crate) mod value;
mod variants;
pub mod wire;

pub use codecs::{Codec, CodecError, Codecs};
pub use context::Context;
pub use effects::Emits;
pub use emitted::EmitError;
pub use map::{Entry, Iter, Map};
pub use query::{Queries, Query};
pub use replicated::{Migration, Replicated};
pub use status::TypeStatus;
