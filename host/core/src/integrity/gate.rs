//! Holds a checkpoint and backups back until a majority has confirmed their history.

use quorate_driver_api::Now;
use quorate_replicator::application::{Digests, Review};
use quorate_replicator::{AdminError, planted};
use quorate_storage::Index;

use super::Action;
use crate::calls::completion::ResponderId;
use crate::checkpoints::checkpoint_job::CheckpointJob;

#[derive(Debug, Default)]
pub(super) struct Gate {
    /// The running checkpoint, until it is confirmed.
    held: Option<Box<CheckpointJob>>,
    /// The review of the running checkpoint.
    review: Option<Review>,
    /// Why the last checkpoint could not be read back.
    rejection: Option<String>,
    /// The backups, each with its index and its deadline.
    calls: Vec<(ResponderId, Index, Now)>,
}

impl Gate {
    pub(super) const fn is_waiting(&self) -> bool {
        self.held.is_some() || self.has_calls()
    }

    pub(super) fn hold(&mut self, job: Box<CheckpointJob>, review: Option<Review>) {
        (self.held, self.review) = (Some(job), review);
    }

    /// Passes the held checkpoint on, if its index is `confirmed`.
    pub(super) fn release(&mut self, confirmed: Index) -> Option<Action> {
        planted!(UnconfirmedStored, confirmed = Index::MAX);
        self.held.take_if(|job| job.index <= confirmed).map(Action::StoreCheckpoint)
    }

    /// Drops the held checkpoint, because the state is about to be replaced.
    pub(super) fn abandon(&mut self) -> Option<Action> {
        self.held.take().map(|_| Action::AbandonCheckpoint)
    }

    pub(super) fn review(&self) -> Option<Review> {
        self.review.clone()
    }

    /// Returns the digests of the checkpoint that has just been stored, if it has any.
    pub(super) fn take_digests(&mut self) -> Option<Digests> {
        self.review.take()?.get()?.as_ref().ok().cloned()
    }

    pub(super) fn rejection(&self) -> Option<&str> {
        self.rejection.as_deref()
    }

    pub(super) fn set_rejection(&mut self, problem: Option<String>) {
        self.rejection = problem;
    }

    pub(super) fn add_call(&mut self, responder: ResponderId, index: Index, deadline: Now) {
        self.calls.push((responder, index, deadline));
    }

    pub(super) const fn has_calls(&self) -> bool {
        !self.calls.is_empty()
    }

    pub(super) fn deadline(&self) -> Option<Now> {
        self.calls.iter().map(|(.., deadline)| *deadline).min()
    }

    /// Answers the callers whose index is `confirmed`, or whose time is up.
    #[cold]
    pub(super) fn answer(&mut self, now: Now, confirmed: Index, actions: &mut Vec<Action>) {
        let is_over = |&mut (_, index, deadline): &mut _| index <= confirmed || deadline <= now;
        for (responder, index, _) in self.calls.extract_if(.., is_over) {
            let reason = format!("no majority has confirmed the history up to index {index}");
            let answer =
                if index <= confirmed { Ok(()) } else { Err(AdminError::Unfinished { reason }) };
            actions.push(Action::Answer(responder, answer));
        }
    }

    pub(super) fn fail_calls(&mut self, error: &AdminError, actions: &mut Vec<Action>) {
        actions.extend(self.calls.drain(..).map(|call| Action::Answer(call.0, Err(error.clone()))));
    }
}
