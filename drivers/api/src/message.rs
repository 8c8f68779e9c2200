//! Messages between engines.

use bytes::Bytes;

/// A message between engines of one group.
///
/// A message consists of a small head and shared bodies. A batch is therefore encoded once, and the
/// same bytes go to the log and to all peers.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Message {
    /// The engine's own encoding.
    pub head: Bytes,
    /// Bodies that the head refers to by index.
    pub bodies: Vec<Bytes>,
}
