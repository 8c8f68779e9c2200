//! Turns the state into the pairs of a checkpoint, and back.

pub(crate) mod image;
pub(crate) mod journal;
pub(crate) mod layout;
pub(crate) mod mark;
pub(crate) mod restore;
pub(crate) mod shard_loader;
