//! The handler for the introductions that reach a node.
//!
//! An *introduction* is one message, with its answer, between two nodes that have the cluster's
//! shared secret. They need not be peers yet, so a new node can use it to ask to join.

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
    fn answer(&self, message: &[u8]) -> Result<Bytes, IntroductionRefusal>;
}

/// Why a node does not answer an introduction. The dialler gets the error text as the reason for
/// which its connection was closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum IntroductionRefusal {
    /// The introduction cannot be decoded.
    #[error("{problem}")]
    Malformed {
        /// The reason that the decoder gives.
        problem: &'static str,
    },
    /// The node runs no driver, because its data is corrupt.
    #[error("its data is corrupt, and it waits for a quorum of the other nodes")]
    Damaged,
    /// The node is closing.
    #[error("the node is shutting down")]
    ShuttingDown,
}
