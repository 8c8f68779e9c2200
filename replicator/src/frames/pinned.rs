//! Pinned state: a checkpoint that stays readable while newer frames are applied.

use std::fmt;
use std::ops::Bound;

use bytes::Bytes;

use crate::{Position, ReadError};

/// An immutable checkpoint, made of the pairs from
/// [`begin_checkpoint`](crate::StateMachine::begin_checkpoint).
///
/// A pin blocks no writes, but keeps the space of replaced data in use. Drop it when done.
pub trait Pinned: fmt::Debug + Send + Sync + 'static {
    /// Returns the position of the last included batch. Subscribe after it to see all later
    /// changes.
    fn position(&self) -> Position;

    /// Reads pairs in key order, starting at `from`.
    ///
    /// Stops after `pairs_max` pairs, or after the pair that reaches `bytes_max` bytes. Returns at
    /// least one pair unless none is left. Blocks on disk I/O.
    ///
    /// # Errors
    ///
    /// The checkpoint cannot be read.
    fn read(
        &self,
        from: Bound<&[u8]>,
        pairs_max: usize,
        bytes_max: usize,
    ) -> Result<Vec<(Bytes, Bytes)>, ReadError>;
}
