//! Checks the frames of a batch before any of them is applied.

use std::collections::BTreeSet;

use quorate_replicator::{Frame, FrameRole, SessionId};

use crate::state::GroupState;

/// Checks the frames of one batch, which must be passed in order.
///
/// The proposer and the voters must reach the same result. Otherwise a node would keep proposing a
/// batch that gets no votes.
#[derive(Debug)]
pub(crate) struct Preview<'a> {
    /// The state after the previous batch.
    state: &'a GroupState,
    /// Sessions that frames of this batch open.
    opened: BTreeSet<SessionId>,
}

impl<'a> Preview<'a> {
    pub(crate) const fn new(state: &'a GroupState) -> Self {
        Self { state, opened: BTreeSet::new() }
    }

    /// Records a frame without checking it. Returns whether this batch opens the frame's session.
    pub(crate) fn pass(&mut self, frame: &Frame) -> bool {
        if frame.role() == FrameRole::OpenSession {
            self.opened.insert(frame.id.session);
        }
        self.opened.contains(&frame.id.session)
    }

    /// See [`GroupState::is_harmful`].
    pub(crate) fn is_harmful(&mut self, frame: &Frame) -> bool {
        let is_opened = self.pass(frame);
        self.state.is_harmful(frame, is_opened)
    }

    /// See [`GroupState::unknown`].
    pub(crate) fn unknown(&mut self, frame: &Frame) -> Option<String> {
        let is_opened = self.pass(frame);
        self.state.unknown(frame, is_opened)
    }
}
