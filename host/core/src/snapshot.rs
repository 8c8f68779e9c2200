//! Streaming of a checkpoint from one node to another.
//!
//! ```text
//!   Pin --> SnapshotSource::read(offset) ~~ transport, resumable ~~> SnapshotSink --> Stage
//!
//!   head     magic, version, length
//!            | group, index, state, tallies, stream length, host metadata, mark
//!            | BLAKE3 of the above
//!   piece    table, pairs, bytes, CRC-32 | (key length, value length, key, value) ...
//!   piece    ...
//! ```
//!
//! Both ends are plain values driven by their caller. The host drives them on threads, and the
//! simulator in turns.
//!
//! 1. The stream depends only on the checkpoint. It holds the state machine's pairs in key order,
//!    then the host's pairs, split into pieces by a fixed rule. Every attempt to send a checkpoint
//!    therefore sends the same bytes.
//! 2. The receiver trusts nothing. It bounds every length before allocating, requires ascending
//!    keys, verifies each piece's checksum, and checks all pairs against the tallies in the head.
//!    Received data has no effect until [`SnapshotSink::finish`].
//! 3. Each end holds at most one piece in memory. A piece exceeds its nominal size by at most one
//!    pair.

mod error;
mod format;
pub mod fuzzing;
mod offer;
mod sink;
mod source;

pub use error::SnapshotError;
pub use format::SnapshotHead;
pub(crate) use format::{KEY_BYTES_MAX, VALUE_BYTES_MAX, put_pair, take_pair};
pub use offer::SnapshotOffer;
pub use sink::SnapshotSink;
pub use source::{SnapshotPlan, SnapshotSource};
