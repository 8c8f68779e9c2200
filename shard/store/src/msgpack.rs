//! Reads the MessagePack of an application's types, in the forms that `rmp-serde` cannot.

mod marked;
mod outline;
mod reader;

pub(crate) use marked::{MARK, decode_marked};
pub use outline::{Form, Outline};
pub(crate) use outline::{Head, split_at_extensions};
