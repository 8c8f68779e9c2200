//! A frame with its payload hash, and the size that it counts against byte limits.

use quorate_replicator::Frame;

use crate::history::PayloadHash;

/// A frame with its payload hash, which is computed on the caller's thread.
#[derive(Clone, Debug)]
pub struct HashedFrame {
    /// The frame.
    pub frame: Frame,
    /// The frame's payload hash.
    pub hash: PayloadHash,
}

impl From<Frame> for HashedFrame {
    fn from(frame: Frame) -> Self {
        Self { hash: PayloadHash::of(&frame), frame }
    }
}

/// Returns how much a frame counts against the byte limits.
#[inline]
pub(crate) fn cost(frame: &Frame) -> usize {
    frame.cost() + frame.signed.as_ref().map_or(0, |signed| signed.size())
}
