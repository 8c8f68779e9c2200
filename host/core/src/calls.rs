//! The calls of clients: which of them a group accepts, and how it answers them.

pub(crate) mod admission;
pub(crate) mod completion;
pub(crate) mod reads;
pub(crate) mod responders;
