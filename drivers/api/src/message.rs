//! Messages between engines.

use bytes::Bytes;

/// A message between engines of one group.
///
/// A message consists of a small head and shared bodies. A batch is therefore encoded once, and the
/// same bytes go to the log and to all peers.
///
/// The head and the bodies, plus 10 bytes and 4 for each body, must fit in
/// [`MESSAGE_BYTES_MAX`](quorate_replicator::limits::MESSAGE_BYTES_MAX). One batch always fits. The
/// host drops a larger message, and reports that in its log and status.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Message {
    /// The engine's own encoding.
    pub head: Bytes,
    /// Bodies that the head refers to by index.
    pub bodies: Vec<Bytes>,
}
