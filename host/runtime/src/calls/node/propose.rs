//! Passes proposals to the groups, and waits for their decisions.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_host_core::HashedFrame;
use quorate_replicator::{Consistency, Decision, Frame, ProposeError, Resource};
use tokio::sync::oneshot;
use tracing::{field, trace_span};

use super::HostNode;
use crate::threads::command::{Command, ForGroup, Proposed};
use crate::threads::inbox::NotQueued;
use crate::threads::parked::ParkedCall;
use crate::threads::waiters::{FrameCaller, FrameChannel, ProposeManyAnswer, Timed};

impl HostNode {
    pub(super) async fn propose_frame(
        &self,
        mut frame: Frame,
        within: Duration,
    ) -> Result<Decision, ProposeError> {
        let _span =
            trace_span!(target: "quorate::frame", "propose", node = %self.node, frame = %frame.id);
        let (began, deadline) = self.begin_call(within);
        let group = self.group_index(&frame.shard);
        if self.meets_move(&frame) {
            if !Box::pin(self.await_move(&frame, (began, deadline))).await? {
                return Ok(Decision::Timeout);
            }
            // Subscribers get this frame, and released clients cannot decode an address.
            frame.shard.clear_address();
        }
        self.admits(group, std::slice::from_ref(&frame))?;
        let answer = self.enqueue(group, |sender| {
            // Hash a large frame on the caller's thread too.
            let caller = FrameCaller { to: FrameChannel::Own(sender), began };
            ForGroup::Propose(Proposed::One(HashedFrame::lazy(frame), caller), deadline)
        });
        let answer = answer.map_err(|refused| self.propose_refused(refused))?;
        let Some(answer) = self.watchdog.wait(answer, deadline).await else {
            return Ok(Decision::Timeout);
        };
        answer.unwrap_or(Err(ProposeError::Closed { submitted: true }))
    }

    pub(super) async fn propose_frames(
        &self,
        mut frames: Vec<Frame>,
        within: Duration,
    ) -> Result<Vec<Decision>, ProposeError> {
        let _span = trace_span!(
            target: "quorate::frame",
            "propose",
            node = %self.node,
            frame = frames.first().map(|first| field::display(first.id)),
            frames = frames.len(),
        );
        let (began, deadline) = self.begin_call(within);
        for frame in &frames {
            if self.meets_move(frame)
                && !Box::pin(self.await_move(frame, (began, deadline))).await?
            {
                return Ok(vec![Decision::Timeout; frames.len()]);
            }
        }
        let group = frames.first().map_or(0, |frame| self.group_index(&frame.shard));
        if self.groups > 1 && frames.iter().any(|frame| self.group_index(&frame.shard) != group) {
            return self.propose_spread(frames, began, deadline).await;
        }
        frames.iter_mut().for_each(|frame| frame.shard.clear_address());
        self.admits(group, &frames)?;
        let (count, frames) = (frames.len(), frames.into_iter().map(HashedFrame::lazy).collect());
        let propose =
            |sender| ForGroup::Propose(Proposed::Many(frames, Timed { sender, began }), deadline);
        let answer =
            self.enqueue(group, propose).map_err(|refused| self.propose_refused(refused))?;
        self.decisions(answer, count, deadline).await
    }

    /// Returns whether a frame needs [`await_move`](Self::await_move) before it is proposed.
    #[inline]
    pub(super) fn meets_move(&self, frame: &Frame) -> bool {
        frame.shard.address().is_some() || self.routing.must_wait(frame)
    }

    /// Waits while the namespace of `frame` is moving to another group. Fails if the frame is
    /// addressed to a group that has never had the namespace.
    ///
    /// `call` has the start time and the deadline of the call. Returns `false` if the call times
    /// out.
    async fn await_move(
        &self,
        frame: &Frame,
        call: (Duration, Duration),
    ) -> Result<bool, ProposeError> {
        let group = self.routing.destination(&frame.shard);
        self.readable(group)
            .map_err(|error| ProposeError::Invalid { reason: error.to_string() })?;
        if !self.routing.admits(frame) {
            // The caller may have learned of the move from a node that is ahead of this one.
            match self.barrier(group, Consistency::Linearizable, call).await {
                Ok(_) if self.routing.admits(frame) => {}
                Ok(_) => {
                    let reason = format!("{} has never been in {group}", frame.shard);
                    return Err(ProposeError::Invalid { reason });
                }
                // The caller's retry finds out whether the node has stopped.
                Err(_) => return Ok(false),
            }
        }
        while let Some(router) = self.routing.router.as_ref().filter(|it| it.must_wait(frame)) {
            if *self.shared.closing.borrow() {
                return Err(ProposeError::Closed { submitted: false });
            }
            if self.clock.now() >= call.1 {
                return Ok(false);
            }
            // Leave the call with the event loop, which wakes it when the move may have ended.
            let (waker, woken) = oneshot::channel();
            let (router, frame) = (Arc::clone(router), Box::new(frame.clone()));
            let park = Command::Park(ParkedCall { router, frame, deadline: call.1, waker });
            self.shared.inbox.request(park).map_err(|refused| self.propose_refused(refused))?;
            self.watchdog.wait(woken, call.1).await;
        }
        Ok(true)
    }

    pub(super) fn propose_refused(&self, refused: NotQueued) -> ProposeError {
        self.shared.status_cache().metrics.proposals_failed += 1;
        match refused {
            NotQueued::Full => ProposeError::Overloaded {
                resource: Resource::Frames,
                limit: self.requests_max as u64,
            },
            NotQueued::Closed => ProposeError::Closed { submitted: false },
        }
    }

    /// Proposes frames that span several groups. Each group decides its frames in order.
    async fn propose_spread(
        &self,
        frames: Vec<Frame>,
        began: Duration,
        deadline: Duration,
    ) -> Result<Vec<Decision>, ProposeError> {
        let group_indexes: Vec<_> =
            frames.iter().map(|frame| self.group_index(&frame.shard)).collect();
        let mut spread: BTreeMap<usize, Vec<Frame>> = BTreeMap::new();
        for (group, mut frame) in group_indexes.iter().zip(frames) {
            frame.shard.clear_address();
            spread.entry(*group).or_default().push(frame);
        }
        for (group, frames) in &spread {
            self.admits(*group, frames)?;
        }
        let (mut parts, mut answers) = (Vec::new(), Vec::new());
        for (group, frames) in spread {
            let (sender, answer) = oneshot::channel();
            answers.push((group, answer, frames.len()));
            let frames = frames.into_iter().map(HashedFrame::lazy).collect();
            parts.push((group, Proposed::Many(frames, Timed { sender, began })));
        }
        self.shared
            .inbox
            .request(Command::ProposeSpread(parts, deadline))
            .map_err(|refused| self.propose_refused(refused))?;
        let mut answered = BTreeMap::new();
        for (group, answer, count) in answers {
            let answer = self.decisions(answer, count, deadline).await;
            answered.insert(group, answer.map(Vec::into_iter));
        }
        if let Some(error) = refusal(answered.values().map(Result::as_ref)) {
            return Err(error);
        }
        let decisions = group_indexes.iter().map(|group| match answered.get_mut(group) {
            Some(Ok(decisions)) => decisions.next().expect("each frame has an answer"),
            // Other frames of the call are decided, so the call as a whole cannot be refused.
            _ => Decision::Timeout,
        });
        Ok(decisions.collect())
    }

    /// Waits for the decisions of `count` frames until `deadline`.
    async fn decisions(
        &self,
        answer: oneshot::Receiver<ProposeManyAnswer>,
        count: usize,
        deadline: Duration,
    ) -> ProposeManyAnswer {
        match self.watchdog.wait(answer, deadline).await {
            Some(answer) => answer.unwrap_or(Err(ProposeError::Closed { submitted: true })),
            None => Ok(vec![Decision::Timeout; count]),
        }
    }
}

/// Returns the error, if any, of a call that spans several groups.
///
/// A caller may retry under new ids if nothing was submitted. Such an error is therefore returned
/// only if every group refused its part.
fn refusal<'a, T: 'a>(
    parts: impl Iterator<Item = Result<&'a T, &'a ProposeError>> + Clone,
) -> Option<ProposeError> {
    let errors = || parts.clone().filter_map(Result::err);
    let applies_to_all =
        |error: &&ProposeError| error.may_commit() || matches!(error, ProposeError::SessionEnded);
    let first = || errors().next().filter(|_| parts.clone().all(|part| part.is_err()));
    errors().find(applies_to_all).or_else(first).cloned()
}
