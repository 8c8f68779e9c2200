//! A frame in the pool.

use quorate_replicator::{Frame, FrameId, NodeId};

use super::calls::CallId;
use crate::hashed_frame::HashedFrame;
use crate::history::PayloadHash;

/// A frame in the pool, with its waiter.
#[derive(Clone, Debug)]
pub(crate) struct Pending {
    pub(crate) hashed: HashedFrame,
    pub(crate) waiter: Waiter,
    /// The node that forwarded the frame, or `None` for a local caller.
    pub(super) from: Option<NodeId>,
}

impl Pending {
    pub(crate) const fn frame(&self) -> &Frame {
        &self.hashed.frame
    }
}

/// The call that waits for a frame.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Waiter {
    pub(super) call: CallId,
    pub(super) slot: u32,
    /// The frame's key among the released frames, if it was forwarded or its batch was released.
    pub(super) released: Option<(FrameId, PayloadHash)>,
}
