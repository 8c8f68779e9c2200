//! The handles through which a shell receives answers.

use std::fmt::Debug;

use quorate_replicator::{AdminError, Decision, Position, ProposeError, ReadError, SubscribeError};

use crate::calls::completion::{Completion, ResponderId};
use crate::subscriptions::output::SubscriptionId;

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

/// The responder of a pending call.
#[derive(Debug)]
pub(crate) enum Responder<C: Responders> {
    Propose(C::Propose),
    ProposeMany(C::ProposeMany),
    Read(C::Read),
    Decision(C::Decision),
    Admin(C::Admin),
}

/// Holds the responders of pending calls, so that the other parts of the core need not be generic.
#[derive(Debug)]
pub(crate) struct ResponderTable<C: Responders> {
    slots: Vec<Option<Responder<C>>>,
    free: Vec<ResponderId>,
    /// Results that await [`flush`](Self::flush). Empty whenever the shell has control.
    pub(crate) completed: Vec<Completion>,
}

impl<C: Responders> ResponderTable<C> {
    pub(crate) const fn new() -> Self {
        Self { slots: Vec::new(), free: Vec::new(), completed: Vec::new() }
    }

    pub(crate) fn insert(&mut self, responder: Responder<C>) -> ResponderId {
        let id = self.free.pop().unwrap_or_else(|| {
            self.slots.push(None);
            ResponderId(u32::try_from(self.slots.len() - 1).expect("pending calls are bounded"))
        });
        self.slots[id.0 as usize] = Some(responder);
        id
    }

    /// Pairs each result with its responder, in the order of completion.
    pub(crate) fn flush(&mut self, answers: &mut Vec<Answer<C>>) {
        if self.completed.is_empty() {
            return;
        }
        answers.extend(self.completed.drain(..).map(|completion| {
            let id = completion.responder();
            self.free.push(id);
            match (self.slots[id.0 as usize].take(), completion) {
                (Some(Responder::Propose(to)), Completion::Propose(_, result)) => {
                    Answer::Propose(to, result)
                }
                (Some(Responder::ProposeMany(to)), Completion::ProposeMany(_, result)) => {
                    Answer::ProposeMany(to, result)
                }
                (Some(Responder::Read(to)), Completion::Read(_, result)) => {
                    Answer::Read(to, result)
                }
                (Some(Responder::Decision(to)), Completion::Decision(_, result)) => {
                    Answer::Decision(to, result)
                }
                (Some(Responder::Admin(to)), Completion::Admin(_, result)) => {
                    Answer::Admin(to, result)
                }
                _ => unreachable!("a call completes once, with the matching result type"),
            }
        }));
    }

    /// Releases the memory that an earlier burst of calls needed.
    pub(crate) fn shrink(&mut self) {
        self.completed.shrink_to_fit();
        if self.free.len() == self.slots.len() {
            (self.slots, self.free) = (Vec::new(), Vec::new());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug)]
    enum Names {}

    impl Responders for Names {
        type Propose = &'static str;
        type ProposeMany = ();
        type Read = ();
        type Decision = ();
        type Subscribe = ();
        type Admin = &'static str;
    }

    #[test]
    fn answers_reach_their_responders_in_order_of_completion() {
        let (mut table, mut answers) = (ResponderTable::<Names>::new(), Vec::new());
        let first = table.insert(Responder::Propose("first"));
        let second = table.insert(Responder::Admin("second"));
        table.completed.push(Completion::Admin(second, Ok(())));
        table.flush(&mut answers);
        table.shrink();
        let third = table.insert(Responder::Propose("third"));
        assert_eq!(third, second, "a free slot is reused");
        table
            .completed
            .extend([third, first].map(|id| Completion::Propose(id, Ok(Decision::Timeout))));
        table.flush(&mut answers);
        assert!(matches!(
            answers[..],
            [Answer::Admin("second", _), Answer::Propose("third", _), Answer::Propose("first", _)]
        ));
    }
}
