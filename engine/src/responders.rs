//! Responders, and the proposals that wait for an answer.

use std::fmt::Debug;
use std::time::Duration;

use quorate_driver_api::Now;
use quorate_replicator::{AdminError, Decision, Position, ProposeError, ReadError, SubscribeError};

use crate::subscriptions::SubscriptionId;

/// The handles through which a shell receives answers, such as channel senders or, in a simulator,
/// numbers. The core stores each handle and returns it exactly once.
pub trait Responders: Debug + 'static {
    /// The responder for a single proposed frame.
    type Propose: Debug + Send;
    /// The responder for a list of proposed frames.
    type ProposeMany: Debug + Send;
    /// The responder for a read barrier.
    type Read: Debug + Send;
    /// The responder for a query of a frame's decision.
    type Decision: Debug + Send;
    /// The responder for a subscribe request.
    type Subscribe: Debug + Send;
    /// The responder for an admin request.
    type Admin: Debug + Send;
}

/// An answer and its responder.
#[derive(Debug)]
pub enum Answer<C: Responders> {
    /// The answer to a proposal of one frame.
    Propose(C::Propose, Result<Decision, ProposeError>),
    /// The answer to a proposal of several frames.
    ProposeMany(C::ProposeMany, Result<Vec<Decision>, ProposeError>),
    /// The answer to a read barrier.
    Read(C::Read, Result<Position, ReadError>),
    /// The answer to a query of a frame's decision.
    Decision(C::Decision, Result<Decision, ReadError>),
    /// The answer to a subscribe request.
    Subscribe(C::Subscribe, Result<SubscriptionId, SubscribeError>),
    /// The answer to an admin request.
    Admin(C::Admin, Result<(), AdminError>),
}

/// Identifies a pending call. A slot is reused only with a new generation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CallId {
    position: u32,
    generation: u32,
}

/// Pending propose calls.
#[derive(Debug)]
pub(crate) struct Calls<C: Responders> {
    slots: Vec<Slot<C>>,
    free: Vec<u32>,
    /// A lower bound on all deadlines. It is recomputed only when reached, so a call that is
    /// answered in time causes no scan.
    earliest: Option<Now>,
    waiting: usize,
}

#[derive(Debug)]
struct Slot<C: Responders> {
    generation: u32,
    call: Option<Call<C>>,
}

#[derive(Debug)]
struct Call<C: Responders> {
    deadline: Now,
    responder: Responder<C>,
}

#[derive(Debug)]
enum Responder<C: Responders> {
    One(C::Propose),
    Many {
        responder: C::ProposeMany,
        decisions: Vec<Option<Decision>>,
        left: usize,
        error: Option<ProposeError>,
    },
    /// Frames forwarded by another node, which learns their outcome by applying them.
    Remote {
        left: usize,
    },
}

impl<C: Responders> Calls<C> {
    pub(crate) const fn new() -> Self {
        Self { slots: Vec::new(), free: Vec::new(), earliest: None, waiting: 0 }
    }

    /// Adds a call with one frame.
    pub(crate) fn one(&mut self, responder: C::Propose, deadline: Now) -> CallId {
        self.insert(Call { deadline, responder: Responder::One(responder) })
    }

    /// Adds a call with several frames.
    pub(crate) fn many(
        &mut self,
        responder: C::ProposeMany,
        frames: usize,
        deadline: Now,
    ) -> CallId {
        let decisions = vec![None; frames];
        self.insert(Call {
            deadline,
            responder: Responder::Many { responder, decisions, left: frames, error: None },
        })
    }

    /// Adds a call for frames that another node forwarded.
    pub(crate) fn remote(&mut self, frames: usize, deadline: Now) -> CallId {
        self.insert(Call { deadline, responder: Responder::Remote { left: frames } })
    }

    fn insert(&mut self, call: Call<C>) -> CallId {
        self.earliest =
            Some(self.earliest.map_or(call.deadline, |earliest| earliest.min(call.deadline)));
        self.waiting += 1;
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
    pub(crate) fn waits(&self, id: CallId) -> bool {
        let slot = &self.slots[id.position as usize];
        slot.generation == id.generation && slot.call.is_some()
    }

    /// Returns the deadline of a pending call.
    pub(crate) fn deadline(&self, id: CallId) -> Option<Now> {
        let call = self.slots[id.position as usize].call.as_ref();
        call.filter(|_| self.waits(id)).map(|call| call.deadline)
    }

    /// Returns the number of frames in a pending local call.
    pub(crate) fn frames(&self, id: CallId) -> Option<usize> {
        let call = self.slots[id.position as usize].call.as_ref().filter(|_| self.waits(id))?;
        match &call.responder {
            Responder::One(_) => Some(1),
            Responder::Many { decisions, .. } => Some(decisions.len()),
            Responder::Remote { .. } => None,
        }
    }

    /// Returns whether the call is pending and holds another node's frames.
    pub(crate) fn is_remote(&self, id: CallId) -> bool {
        let call = self.slots[id.position as usize].call.as_ref().filter(|_| self.waits(id));
        call.is_some_and(|call| matches!(call.responder, Responder::Remote { .. }))
    }

    /// Fails all frames of a pending call.
    pub(crate) fn refuse(
        &mut self,
        id: CallId,
        error: &ProposeError,
        answers: &mut Vec<Answer<C>>,
    ) {
        if self.waits(id) {
            answers.extend(self.take(id.position).finish(Some(Err(error.clone()))));
        }
    }

    /// Answers frame `slot` of a call; the call ends with its last frame.
    pub(crate) fn answer(
        &mut self,
        id: CallId,
        slot: u32,
        answer: Result<Decision, ProposeError>,
        answers: &mut Vec<Answer<C>>,
    ) {
        if !self.waits(id) {
            return;
        }
        let call = self.slots[id.position as usize].call.as_mut().expect("the call is pending");
        let (left, rest) = match &mut call.responder {
            Responder::One(_) => (&mut 1, Some(answer)),
            Responder::Many { decisions, left, error, .. } => {
                match answer {
                    Ok(decision) => decisions[slot as usize] = Some(decision),
                    Err(ProposeError::SessionEnded) => *error = Some(ProposeError::SessionEnded),
                    Err(problem) => {
                        error.get_or_insert(problem);
                    }
                }
                (left, None)
            }
            Responder::Remote { left } => (left, None),
        };
        *left -= 1;
        if *left == 0 {
            answers.extend(self.take(id.position).finish(rest));
        }
    }

    /// Stops waiting for one frame of a remote call.
    pub(crate) fn drop_remote(&mut self, id: CallId) {
        // No answer is sent, because the other node learns the outcome from the log.
        self.answer(id, 0, Ok(Decision::Undecided), &mut Vec::new());
    }

    /// Extends the deadline of a remote call to at least `until`. Returns `false` if the call is
    /// local or has ended.
    pub(crate) fn prolong(&mut self, id: CallId, until: Now) -> bool {
        self.extend(id, 0, until)
    }

    /// Like [`prolong`](Self::prolong), and also adds `frames` frames to the call.
    pub(crate) fn extend(&mut self, id: CallId, frames: usize, until: Now) -> bool {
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

    /// Times out the calls whose deadline has passed, and returns their number.
    pub(crate) fn expire(&mut self, now: Now, answers: &mut Vec<Answer<C>>) -> usize {
        if self.earliest.is_none_or(|earliest| earliest > now) {
            return 0;
        }
        let mut earliest: Option<Now> = None;
        let mut ended = 0;
        for position in 0..self.slots.len() {
            let Some(call) = &self.slots[position].call else { continue };
            if call.deadline <= now {
                ended += 1;
                let position = u32::try_from(position).expect("bounded by the frames in flight");
                answers.extend(self.take(position).finish(Some(Ok(Decision::Timeout))));
            } else {
                earliest =
                    Some(earliest.map_or(call.deadline, |earliest| earliest.min(call.deadline)));
            }
        }
        self.earliest = earliest;
        ended
    }

    /// Returns when to call [`expire`](Self::expire) next.
    pub(crate) const fn earliest(&self) -> Option<Now> {
        if self.waiting == 0 { None } else { self.earliest }
    }

    /// Ends all calls with the same error.
    pub(crate) fn end(&mut self, error: &ProposeError, answers: &mut Vec<Answer<C>>) {
        for position in 0..self.slots.len() {
            if self.slots[position].call.is_some() {
                let position = u32::try_from(position).expect("bounded by the frames in flight");
                answers.extend(self.take(position).finish(Some(Err(error.clone()))));
            }
        }
    }

    fn take(&mut self, position: u32) -> Call<C> {
        let slot = &mut self.slots[position as usize];
        slot.generation = slot.generation.wrapping_add(1);
        self.free.push(position);
        self.waiting -= 1;
        slot.call.take().expect("only pending calls are removed")
    }
}

impl<C: Responders> Call<C> {
    /// Returns the answer, or `None` for a remote call. `rest` is the result for unanswered frames.
    fn finish(self, rest: Option<Result<Decision, ProposeError>>) -> Option<Answer<C>> {
        Some(match self.responder {
            Responder::Remote { .. } => return None,
            Responder::One(responder) => {
                Answer::Propose(responder, rest.expect("one frame has one answer"))
            }
            Responder::Many { responder, decisions, error, .. } => {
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
                Answer::ProposeMany(responder, answer)
            }
        })
    }
}

/// Returns the earlier of two times, where `None` means never.
pub(crate) fn sooner(one: Option<Duration>, other: Option<Duration>) -> Option<Duration> {
    match (one, other) {
        (Some(one), Some(other)) => Some(one.min(other)),
        (one, other) => one.or(other),
    }
}
