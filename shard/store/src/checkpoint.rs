//! Turns one shard into the pairs of a checkpoint, and back.

pub(crate) mod image;
pub(crate) mod shard_loader;
