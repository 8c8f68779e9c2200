//! The handler for the introductions that reach a node.

use std::fmt::Debug;

use bytes::Bytes;

/// The maximum size of an introduction or its answer.
pub const INTRODUCTION_BYTES_MAX: usize = 40 << 10;

/// Answers introductions.
pub trait Introductions: Debug + Send + Sync {
    /// Returns the answer, or the reason to give none. This must not block.
    ///
    /// # Errors
    ///
    /// The message is malformed, or the node is not ready to answer.
    fn answer(&self, message: &[u8]) -> Result<Bytes, String>;
}
