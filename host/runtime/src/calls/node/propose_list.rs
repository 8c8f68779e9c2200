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
    receiver: UnboundedReceiver<(usize, ProposeAnswer)>,
    /// For each frame of the list, whether it is still unanswered.
    waits: Vec<bool>,
    count: usize,
}

impl Unanswered {
    /// Gives all remaining frames this answer.
    fn answer_all(&mut self, answer: &ProposeAnswer) -> Vec<(usize, ProposeAnswer)> {
        self.count = 0;
        let waiting = self.waits.iter().enumerate().filter(|(_, waits)| **waits);
        waiting.map(|(index, _)| (index, answer.clone())).collect()
    }
}

impl HostNode {
    pub(super) fn propose_list(&self, frames: Vec<Frame>, within: Duration) -> Proposals<'_> {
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
        let next = move |mut unanswered: Unanswered| async move {
            let count = Some(unanswered.count).filter(|count| *count > 0)?;
            let mut answers = Vec::new();
            let receive = poll_fn(|it| unanswered.receiver.poll_recv_many(it, &mut answers, count));
            let received = self.watchdog.wait(receive, deadline).await;
            match received {
                None => answers = unanswered.answer_all(&Ok(Decision::Timeout)),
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
