//! The JSON that the `quorate` command and its HTTP API have in common.
//!
//! The fields are released, so they can only be added to. The Rust types are internal to quorate.

mod bytes;
mod events;
mod key;
mod locks;
mod status;
mod transaction;
mod types;
mod watch;

pub use bytes::{EncodedKey, EncodedValue};
pub use events::{Event, StreamHead};
pub use key::Entry;
pub use locks::{Lease, Lock, LockStatistics, Observed};
pub use status::Status;
pub use transaction::{StepKind, StepResult};
pub use types::TypeInGroup;
pub use watch::{WatchEvent, WatchEventKind};
