//! A frame with its payload hash, and the size that it counts against byte limits.

use quorate_replicator::Frame;

use crate::frames::content::{Content, PayloadHash};

/// A frame with its payload hash, which is computed on the caller's thread.
#[derive(Clone, Debug)]
pub struct HashedFrame {
    /// The frame.
    pub frame: Frame,
    /// The frame's payload hash, or a placeholder from [`lazy`](Self::lazy).
    pub hash: PayloadHash,
}

impl HashedFrame {
    /// Hashes only a large frame, which makes this cheaper than [`From`]. The core compares small
    /// frames byte by byte, and hashes them on demand.
    pub fn lazy(frame: Frame) -> Self {
        let content = Content::new(&frame, PayloadHash::DEFERRED);
        let hash = if content.is_small() { PayloadHash::DEFERRED } else { content.hash() };
        Self { frame, hash }
    }

    pub(crate) const fn content(&self) -> Content<'_> {
        Content::new(&self.frame, self.hash)
    }
}

impl From<Frame> for HashedFrame {
    fn from(frame: Frame) -> Self {
        Self { hash: PayloadHash::of(&frame), frame }
    }
}

impl From<Content<'_>> for HashedFrame {
    fn from(content: Content<'_>) -> Self {
        Self { frame: content.frame.clone(), hash: content.hash }
    }
}

/// Returns how much a frame counts against the byte limits.
#[inline]
pub(crate) fn cost(frame: &Frame) -> usize {
    frame.cost() + frame.signed.as_ref().map_or(0, |signed| signed.size())
}
