//! Holds proposals that cannot be admitted yet, and admits each call as a whole or not at all. A
//! *call* is one request to propose frames (writes). It has one *part* for each consensus group.
//!
//! 1. A state machine cannot check frames during a *job*: its work on another thread. A call may
//!    span groups that are never all between jobs at once, so each checks its part when it can.
//! 2. A call that hits a full disk waits if the next checkpoints will free space. That slows down
//!    callers that write faster than the node can store checkpoints.

use std::time::Duration;

use quorate_replicator::{Decision, ProposeError, Resource};

use crate::rounds::group_slot::GroupSlot;
use crate::rounds::schedule::Schedule;
use crate::threads::command::Proposed;
use crate::threads::shared::Shared;

/// How long before its deadline a call stops waiting for space. A client then still gets the
/// refusal, instead of an unknown outcome.
const REFUSAL_MARGIN: Duration = Duration::from_millis(20);

/// The calls that wait, oldest first.
#[derive(Debug)]
pub(crate) struct HeldCalls {
    calls: Vec<Call>,
    /// The number of frames in `calls`.
    frames: usize,
    /// Once this many frames wait, a further call that would have to wait is refused as overloaded.
    frames_max: usize,
}

/// The parts of the node that admit and propose the frames.
pub(crate) struct Groups<'a> {
    /// The consensus groups, by index.
    pub(crate) slots: &'a mut [GroupSlot],
    /// Records which groups the event loop must run next.
    pub(crate) schedule: &'a mut Schedule,
    /// The node's published status, which has the state of the disk and the metrics.
    pub(crate) shared: &'a Shared,
}

/// One request to propose frames, which may span several groups.
#[derive(Debug)]
struct Call {
    parts: Vec<Part>,
    /// When the call times out, on the node's clock.
    deadline: Duration,
    /// Whether a group has found no space for its part.
    lacks_space: bool,
}

/// The frames of a call that go to one group.
#[derive(Debug)]
struct Part {
    /// The index of the group.
    group: usize,
    /// The frames, and the channel for their decisions.
    proposed: Proposed,
    /// Whether the state machine has checked the frames.
    is_checked: bool,
}

impl Call {
    fn frames(&self) -> usize {
        self.parts.iter().map(|part| part.proposed.frames().len()).sum()
    }

    /// Returns when the call stops waiting. A call that lacks disk space stops a little before its
    /// deadline, so that the client gets the refusal before it times out.
    const fn waits_until(&self) -> Duration {
        if self.lacks_space { self.deadline.saturating_sub(REFUSAL_MARGIN) } else { self.deadline }
    }

    /// Asks each group whether it accepts its part of the call's frames. Returns `true` once all
    /// have.
    ///
    /// Returns `false` if an answer is still missing. That happens while a group's state machine is
    /// busy with a *job* on another thread, and so cannot look at the frames.
    ///
    /// Fails as soon as one group refuses its part.
    fn check(&mut self, slots: &[GroupSlot]) -> Result<bool, ProposeError> {
        for Part { group, proposed, is_checked } in &mut self.parts {
            let core = &slots[*group].core;
            // During a job, this checks only the group's own limits. The state machine has seen the
            // frames only if no job runs.
            core.admits(proposed.frames())?;
            *is_checked |= !core.is_in_job();
        }
        Ok(self.parts.iter().all(|part| part.is_checked))
    }
}

impl HeldCalls {
    pub(crate) const fn new(frames_max: usize) -> Self {
        Self { calls: Vec::new(), frames: 0, frames_max }
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.calls.is_empty()
    }

    /// Returns the earliest time at which a call stops waiting, so that the event loop can set a
    /// timer.
    pub(crate) fn wake_at(&self) -> Option<Duration> {
        self.calls.iter().map(Call::waits_until).min()
    }

    /// Proposes, refuses or holds a new call. `parts` has the index and the frames of each group
    /// that the call touches.
    pub(crate) fn add(
        &mut self,
        now: Duration,
        parts: Vec<(usize, Proposed)>,
        deadline: Duration,
        mut groups: Groups<'_>,
    ) {
        let part = |(group, proposed)| Part { group, proposed, is_checked: false };
        let call =
            Call { parts: parts.into_iter().map(part).collect(), deadline, lacks_space: false };
        let is_space_coming = groups.shared.status_cache().awaits_space();
        self.advance_one(now, call, is_space_coming, &mut groups);
    }

    /// Retries the waiting calls.
    ///
    /// A state machine cannot check a call's frames while it runs a *job*, its work on another
    /// thread. So call this after a job has ended, and before the group runs again and may start
    /// the next one.
    pub(crate) fn advance(&mut self, now: Duration, mut groups: Groups<'_>) {
        let is_space_coming = groups.shared.status_cache().awaits_space();
        // `advance_one` counts each call again that keeps waiting.
        self.frames = 0;
        for call in std::mem::take(&mut self.calls) {
            self.advance_one(now, call, is_space_coming, &mut groups);
        }
    }

    /// Tries to admit `call`. Proposes its frames if all of its groups accept them. Otherwise keeps
    /// the call for another attempt, or answers it with an error or a timeout.
    ///
    /// `is_space_coming` means that the disk is full, but the shortage is expected to end by
    /// itself.
    fn advance_one(
        &mut self,
        now: Duration,
        mut call: Call,
        is_space_coming: bool,
        groups: &mut Groups<'_>,
    ) {
        // `Ok(true)`: all groups admit the call. `Ok(false)`: a busy group has yet to check its
        // part. A call that waits for space is not checked again while the shortage lasts.
        let mut admitted = match call.lacks_space && is_space_coming {
            true => Err(ProposeError::StorageFull),
            false => call.check(groups.slots),
        };
        call.lacks_space = admitted == Err(ProposeError::StorageFull);
        let may_pass_later = admitted == Ok(false) || (call.lacks_space && is_space_coming);
        // Hold the call, unless its caller has stopped waiting or too many frames wait already.
        if may_pass_later && now < call.waits_until() {
            if call.parts.iter().all(|part| part.proposed.is_abandoned()) {
                return;
            }
            if self.frames < self.frames_max {
                self.frames += call.frames();
                return self.calls.push(call);
            }
            let limit = self.frames_max as u64;
            admitted = Err(ProposeError::Overloaded { resource: Resource::Frames, limit });
        }
        if admitted.is_err() {
            groups.shared.status_cache().metrics.proposals_failed += 1;
        }
        for Part { group, proposed, .. } in call.parts {
            match &admitted {
                Err(error) => proposed.answer(Err(error.clone())),
                // The deadline has passed before all groups could check their parts.
                Ok(false) => proposed.answer(Ok(Decision::Timeout)),
                Ok(true) => {
                    groups.schedule.wake(group);
                    groups.slots[group].propose(proposed, call.deadline);
                }
            }
        }
    }
}
