//! Propose calls that wait for the decisions on their frames.

use quorate_driver_api::Now;
use quorate_replicator::{Decision, ProposeError};

use crate::calls::completion::{Completion, ResponderId};

/// Identifies a pending call. A slot is reused only with a new generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CallId {
    position: u32,
    generation: u32,
}

/// Pending propose calls.
#[derive(Debug, Default)]
pub(super) struct Calls {
    slots: Vec<Slot>,
    free: Vec<u32>,
    /// A lower bound on all deadlines. It is recomputed only when reached, so a call that is
    /// answered in time causes no scan.
    earliest: Option<Now>,
}

#[derive(Debug)]
struct Slot {
    generation: u32,
    call: Option<Call>,
}

#[derive(Debug)]
struct Call {
    deadline: Now,
    responder: Responder,
}

#[derive(Debug)]
enum Responder {
    One(ResponderId),
    /// Boxed, so that the slots of single frames stay small.
    Many(Box<Many>),
    /// Frames forwarded by another node, which learns their outcome by applying them.
    Remote {
        left: usize,
    },
}

/// The answers that a call with several frames has collected.
#[derive(Debug)]
struct Many {
    responder: ResponderId,
    decisions: Vec<Option<Decision>>,
    left: usize,
    error: Option<ProposeError>,
}

impl Calls {
    /// Adds a call with one frame.
    #[inline]
    pub(super) fn one(&mut self, responder: ResponderId, deadline: Now) -> CallId {
        self.insert(Call { deadline, responder: Responder::One(responder) })
    }

    /// Adds a call with several frames.
    pub(super) fn many(&mut self, responder: ResponderId, frames: usize, deadline: Now) -> CallId {
        let many = Many { responder, decisions: vec![None; frames], left: frames, error: None };
        self.insert(Call { deadline, responder: Responder::Many(Box::new(many)) })
    }

    /// Adds a call for frames that another node forwarded.
    pub(super) fn remote(&mut self, frames: usize, deadline: Now) -> CallId {
        self.insert(Call { deadline, responder: Responder::Remote { left: frames } })
    }

    #[inline]
    fn insert(&mut self, call: Call) -> CallId {
        if self.earliest.is_none_or(|earliest| call.deadline < earliest) {
            self.earliest = Some(call.deadline);
        }
        let position = self.free.pop().unwrap_or_else(|| {
            self.slots.push(Slot { generation: 0, call: None });
            u32::try_from(self.slots.len() - 1).expect("bounded by the frames in flight")
        });
        let slot = &mut self.slots[position as usize];
        assert!(slot.call.is_none(), "a free slot is empty");
        slot.call = Some(call);
        CallId { position, generation: slot.generation }
    }

    /// Returns whether the call is still pending.
    #[inline]
    pub(super) fn waits(&self, id: CallId) -> bool {
        let slot = &self.slots[id.position as usize];
        slot.generation == id.generation && slot.call.is_some()
    }

    /// Returns the deadline of a pending call.
    pub(super) fn deadline(&self, id: CallId) -> Option<Now> {
        let call = self.slots[id.position as usize].call.as_ref();
        call.filter(|_| self.waits(id)).map(|call| call.deadline)
    }

    /// Returns the number of frames in a pending local call.
    pub(super) fn frames(&self, id: CallId) -> Option<usize> {
        let call = self.slots[id.position as usize].call.as_ref().filter(|_| self.waits(id))?;
        match &call.responder {
            Responder::One(_) => Some(1),
            Responder::Many(many) => Some(many.decisions.len()),
            Responder::Remote { .. } => None,
        }
    }

    /// Returns whether the call is pending and holds another node's frames.
    pub(super) fn is_remote(&self, id: CallId) -> bool {
        let call = self.slots[id.position as usize].call.as_ref().filter(|_| self.waits(id));
        call.is_some_and(|call| matches!(call.responder, Responder::Remote { .. }))
    }

    /// Fails all frames of a pending call.
    pub(super) fn refuse(
        &mut self,
        id: CallId,
        error: &ProposeError,
        completed: &mut Vec<Completion>,
    ) {
        if self.waits(id) {
            completed.extend(self.take(id.position).finish(Some(Err(error.clone()))));
        }
    }

    /// Answers frame `slot` of a call; the call ends with its last frame.
    #[inline]
    pub(super) fn answer(
        &mut self,
        id: CallId,
        slot: u32,
        answer: Result<Decision, ProposeError>,
        completed: &mut Vec<Completion>,
    ) {
        let Slot { generation, call } = &mut self.slots[id.position as usize];
        let Some(call) = call.as_mut().filter(|_| *generation == id.generation) else { return };
        let left = match &mut call.responder {
            Responder::One(responder) => {
                completed.push(Completion::Propose(*responder, answer));
                self.take(id.position);
                return;
            }
            Responder::Many(many) => {
                many.record(slot, answer);
                &mut many.left
            }
            Responder::Remote { left } => left,
        };
        *left -= 1;
        if *left == 0 {
            completed.extend(self.take(id.position).finish(None));
        }
    }

    /// Stops waiting for one frame of a remote call.
    pub(super) fn drop_remote(&mut self, id: CallId) {
        // No answer is sent, because the other node learns the outcome from the log.
        self.answer(id, 0, Ok(Decision::Undecided), &mut Vec::new());
    }

    /// Extends the deadline of a remote call to at least `until`. Returns `false` if the call is
    /// local or has ended.
    pub(super) fn prolong(&mut self, id: CallId, until: Now) -> bool {
        self.extend(id, 0, until)
    }

    /// Like [`prolong`](Self::prolong), and also adds `frames` frames to the call.
    pub(super) fn extend(&mut self, id: CallId, frames: usize, until: Now) -> bool {
        if !self.waits(id) {
            return false;
        }
        match &mut self.slots[id.position as usize].call {
            Some(Call { deadline, responder: Responder::Remote { left } }) => {
                *deadline = until.max(*deadline);
                *left += frames;
                true
            }
            _ => false,
        }
    }

    /// Returns whether a deadline may have passed.
    #[inline]
    pub(super) fn may_expire(&self, now: Now) -> bool {
        self.earliest.is_some_and(|earliest| earliest <= now)
    }

    /// Times out the calls whose deadline has passed, and returns their number. Scans all calls.
    pub(super) fn expire(&mut self, now: Now, completed: &mut Vec<Completion>) -> usize {
        let mut earliest: Option<Now> = None;
        let mut ended = 0;
        for position in 0..self.slots.len() {
            let Some(call) = &self.slots[position].call else { continue };
            if call.deadline <= now {
                ended += 1;
                let position = u32::try_from(position).expect("bounded by the frames in flight");
                completed.extend(self.take(position).finish(Some(Ok(Decision::Timeout))));
            } else {
                earliest =
                    Some(earliest.map_or(call.deadline, |earliest| earliest.min(call.deadline)));
            }
        }
        self.earliest = earliest;
        ended
    }

    /// Returns when to call [`expire`](Self::expire) next.
    pub(super) const fn earliest(&self) -> Option<Now> {
        if self.free.len() == self.slots.len() { None } else { self.earliest }
    }

    /// Ends all calls with the same error.
    pub(super) fn end(&mut self, error: &ProposeError, completed: &mut Vec<Completion>) {
        for position in 0..self.slots.len() {
            if self.slots[position].call.is_some() {
                let position = u32::try_from(position).expect("bounded by the frames in flight");
                completed.extend(self.take(position).finish(Some(Err(error.clone()))));
            }
        }
    }

    #[inline]
    fn take(&mut self, position: u32) -> Call {
        let slot = &mut self.slots[position as usize];
        slot.generation = slot.generation.wrapping_add(1);
        self.free.push(position);
        slot.call.take().expect("only pending calls are removed")
    }
}

impl Many {
    fn record(&mut self, slot: u32, answer: Result<Decision, ProposeError>) {
        match answer {
            Ok(decision) => self.decisions[slot as usize] = Some(decision),
            Err(ProposeError::SessionEnded) => self.error = Some(ProposeError::SessionEnded),
            Err(problem) => {
                self.error.get_or_insert(problem);
            }
        }
    }
}

impl Call {
    /// Returns the answer, or `None` for a remote call. `rest` is the result for unanswered frames.
    fn finish(self, rest: Option<Result<Decision, ProposeError>>) -> Option<Completion> {
        Some(match self.responder {
            Responder::Remote { .. } => return None,
            Responder::One(responder) => {
                Completion::Propose(responder, rest.expect("one frame has one answer"))
            }
            Responder::Many(many) => {
                let Many { responder, decisions, error, .. } = *many;
                let none_is_decided = decisions.iter().all(Option::is_none);
                let error = match (error, rest) {
                    (Some(ProposeError::SessionEnded), _) => Some(ProposeError::SessionEnded),
                    (_, Some(Err(error))) => Some(error),
                    (error, None) => error.filter(|_| none_is_decided),
                    (_, Some(Ok(_))) => None,
                };
                // An overload of some frames does not fail the call. Decided frames get their
                // decisions, and the outcome of the others is reported as unknown.
                let answer = match error {
                    Some(error) => Err(error),
                    None => Ok(decisions
                        .into_iter()
                        .map(|it| it.unwrap_or(Decision::Timeout))
                        .collect()),
                };
                Completion::ProposeMany(responder, answer)
            }
        })
    }
}
