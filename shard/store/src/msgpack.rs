//! MessagePack readers for an application's types, for the cases that `rmp-serde` cannot handle.

mod marked;
mod outline;
mod reader;

pub(crate) use marked::{MARK, decode_marked};
pub use outline::{Form, Outline};
pub(crate) use outline::{Head, split_at_extensions};
