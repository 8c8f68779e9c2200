//! Admits a call with frames for several groups: either all of them, or none.
//!
//! A state machine cannot check frames while it is in a job, and busy groups may never be out of
//! their jobs at the same time. Each part is therefore checked when its own group allows it.

use std::time::Duration;

use quorate_replicator::{Decision, ProposeError, Resource};

use crate::rounds::group_slot::GroupSlot;
use crate::rounds::schedule::Schedule;
use crate::threads::command::SpreadPart;
use crate::threads::shared::Shared;

/// The calls that wait for the end of a job, oldest first.
#[derive(Debug)]
pub(crate) struct Spreads {
    waiting: Vec<Spread>,
    frames: usize,
    frames_max: usize,
}

/// The parts of the node that admit and propose the frames.
pub(crate) struct Groups<'a> {
    pub(crate) slots: &'a mut [GroupSlot],
    pub(crate) schedule: &'a mut Schedule,
    pub(crate) shared: &'a Shared,
}

#[derive(Debug)]
struct Spread {
    /// Each part, and whether its state machine has checked it.
    parts: Vec<(SpreadPart, bool)>,
    deadline: Duration,
}

impl Spread {
    fn frames(&self) -> usize {
        self.parts.iter().map(|(part, _)| part.frames.len()).sum()
    }
}

impl Spreads {
    pub(crate) const fn new(frames_max: usize) -> Self {
        Self { waiting: Vec::new(), frames: 0, frames_max }
    }

    pub(crate) fn deadline(&self) -> Option<Duration> {
        self.waiting.iter().map(|spread| spread.deadline).min()
    }

    pub(crate) fn add(
        &mut self,
        now: Duration,
        parts: Vec<SpreadPart>,
        deadline: Duration,
        mut groups: Groups<'_>,
    ) {
        let parts = parts.into_iter().map(|part| (part, false)).collect();
        self.advance_one(now, Spread { parts, deadline }, &mut groups);
    }

    /// Goes on with the calls that wait. Call this between the end of a job and the group's turn.
    pub(crate) fn advance(&mut self, now: Duration, mut groups: Groups<'_>) {
        self.frames = 0;
        for spread in std::mem::take(&mut self.waiting) {
            self.advance_one(now, spread, &mut groups);
        }
    }

    /// Proposes the frames, answers the call, or lets it wait.
    fn advance_one(&mut self, now: Duration, mut spread: Spread, groups: &mut Groups<'_>) {
        let mut check = |(part, is_checked): &mut (SpreadPart, bool)| {
            let core = &groups.slots[part.group].core;
            *is_checked |= !core.is_in_job();
            core.admits(&part.frames)
        };
        let mut admitted = spread.parts.iter_mut().try_for_each(&mut check);
        let waits = admitted.is_ok() && spread.parts.iter().any(|(_, is_checked)| !is_checked);
        if waits && now < spread.deadline {
            let Self { waiting, frames, frames_max } = self;
            if *frames < *frames_max {
                *frames += spread.frames();
                return waiting.push(spread);
            }
            let limit = *frames_max as u64;
            admitted = Err(ProposeError::Overloaded { resource: Resource::Frames, limit });
        }
        if admitted.is_err() {
            groups.shared.status_cache().metrics.proposals_failed += 1;
        }
        for (SpreadPart { group, frames, responder }, _) in spread.parts {
            // A send fails only if the caller has stopped waiting.
            match &admitted {
                Err(error) => drop(responder.send(Err(error.clone()))),
                Ok(()) if waits => drop(responder.send(Ok(vec![Decision::Timeout; frames.len()]))),
                Ok(()) => {
                    groups.schedule.wake(group);
                    let GroupSlot { core, effects, .. } = &mut groups.slots[group];
                    core.propose_many(frames, spread.deadline, responder, effects);
                }
            }
        }
    }
}
