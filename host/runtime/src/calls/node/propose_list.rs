//! Proposes a list of independent frames with one command, and receives all their answers on one
//! channel.

use std::future::{poll_fn, ready};
use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use quorate_host_core::HashedFrame;
use quorate_replicator::{Decision, Frame, Proposals, ProposeError, propose_separately};
use tokio::sync::mpsc::{self, UnboundedReceiver};
use tracing::{Level, enabled};

use super::HostNode;
use crate::threads::command::{Command, Proposed};
use crate::threads::waiters::{FrameCaller, FrameChannel, ProposeAnswer};

/// The frames of a list that wait for their answers.
struct Unanswered {
    /// Receives each answer with the index of its frame in the list.
    receiver: UnboundedReceiver<(usize, ProposeAnswer)>,
    /// For each frame of the list, whether it is still unanswered.
    waits: Vec<bool>,
    /// How many frames are still unanswered.
    count: usize,
}

impl Unanswered {
    /// Gives all remaining frames this answer. Returns it once for each, with the frame's index.
    fn answer_all(&mut self, answer: &ProposeAnswer) -> Vec<(usize, ProposeAnswer)> {
        self.count = 0;
        let waiting = self.waits.iter().enumerate().filter(|(_, waits)| **waits);
        waiting.map(|(index, _)| (index, answer.clone())).collect()
    }
}

impl HostNode {
    /// Proposes `frames`, each with its own decision and the timeout `within`. Returns a stream of
    /// lists of answers, in which each answer has the index of its frame.
    pub(super) fn propose_list(&self, frames: Vec<Frame>, within: Duration) -> Proposals<'_> {
        // Fall back to one call per frame if a frame is invalid or may have to wait for its
        // namespace to move between groups, or if frames are traced individually.
        let needs_own_call = |frame: &Frame| {
            self.meets_move(frame)
                || self.admits(self.group_index(&frame.shard), std::slice::from_ref(frame)).is_err()
        };
        if enabled!(target: "quorate::frame", Level::TRACE) || frames.iter().any(needs_own_call) {
            return propose_separately(self, frames, within);
        }
        let ((began, deadline), count) = (self.begin_call(within), frames.len());
        let (sender, receiver) = mpsc::unbounded_channel();
        let parts = frames.into_iter().enumerate().map(|(index, frame)| {
            let caller = FrameCaller { to: FrameChannel::Shared(sender.clone(), index), began };
            (self.group_index(&frame.shard), Proposed::One(HashedFrame::lazy(frame), caller))
        });
        let mut unanswered = Unanswered { receiver, waits: vec![true; count], count };
        let command = Command::ProposeEach(parts.collect(), deadline);
        if let Err(refused) = self.shared.inbox.request(command) {
            let answers = unanswered.answer_all(&Err(self.propose_refused(refused)));
            return stream::once(ready(answers)).boxed();
        }
        // Each item of the stream has all answers that have arrived. The stream ends when every
        // frame is answered.
        let next = move |mut unanswered: Unanswered| async move {
            let count = Some(unanswered.count).filter(|count| *count > 0)?;
            let mut answers = Vec::new();
            let receive = poll_fn(|it| unanswered.receiver.poll_recv_many(it, &mut answers, count));
            let received = self.watchdog.wait(receive, deadline).await;
            match received {
                // The deadline has passed.
                None => answers = unanswered.answer_all(&Ok(Decision::Timeout)),
                // The channel has closed, so the node has stopped with the frames undecided.
                Some(0) => {
                    answers = unanswered.answer_all(&Err(ProposeError::Closed { submitted: true }));
                }
                Some(received) => {
                    unanswered.count -= received;
                    answers.iter().for_each(|(index, _)| unanswered.waits[*index] = false);
                }
            }
            Some((answers, unanswered))
        };
        stream::unfold(unanswered, next).boxed()
    }
}
