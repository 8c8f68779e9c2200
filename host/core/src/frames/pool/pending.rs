//! A frame in the pool.

use quorate_replicator::{Frame, NodeId};

use super::calls::CallId;
use crate::frames::hashed_frame::HashedFrame;

/// A frame in the pool, with its waiter.
#[derive(Clone, Debug)]
pub(crate) struct Pending {
    pub(crate) hashed: HashedFrame,
    pub(crate) waiter: Waiter,
    /// The node that forwarded the frame, or `None` for a local caller.
    pub(crate) from: Option<NodeId>,
}

impl Pending {
    pub(crate) const fn frame(&self) -> &Frame {
        &self.hashed.frame
    }
}

/// Counts this node's calls among `frames`, in which those of one call are adjacent.
pub(crate) fn local_calls<'a>(frames: impl IntoIterator<Item = &'a Pending>) -> usize {
    let mut last = None;
    let calls = frames.into_iter().filter(|it| it.from.is_none()).map(|it| it.waiter.call);
    calls.filter(|call| last.replace(*call) != Some(*call)).count()
}

/// The call that waits for a frame.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Waiter {
    pub(super) call: CallId,
    pub(super) slot: u32,
    /// Numbers the frames in the order in which they entered the pool. It wraps around.
    pub(super) arrival: u32,
    /// Whether the frame was forwarded or its batch was released.
    pub(super) is_released: bool,
    /// Whether the frame may overtake earlier frames from the same node. That is safe if its
    /// forward split no call.
    pub(super) may_pass: bool,
}
