//! What the core reports to [`Integrity`], and which function handles it.

use quorate_driver_api::{HistoryHash, Message, Now, ProtocolVersion};
use quorate_replicator::NodeId;
use quorate_replicator::application::Review;
use quorate_storage::Index;

use super::condition::Change;
use super::{Action, Condition, FaultKind, Integrity, Note, PeerMessage, Replica, Stopped};
use crate::calls::completion::ResponderId;
use crate::checkpoints::checkpoint_job::CheckpointJob;
use crate::state::apply::ApplyError;
use crate::state::skip::Skip;

#[derive(Debug)]
pub(crate) enum Event {
    /// The shell has passed the stored note, before the first turn.
    Restarted(Box<Note>),
    /// A message carries a [`PeerMessage`].
    Received {
        now: Now,
        from: NodeId,
        message: Message,
    },
    /// The process of a peer has started or ended.
    Peer {
        node: NodeId,
        is_up: bool,
    },
    /// A batch has panicked. It stays the next delivery.
    Panicked(BatchPanic),
    /// The state from before the panic has been rebuilt.
    Rewound,
    /// The log or the engine has shown that the history differs, for this cause.
    Diverged(String),
    /// The engine has found out that the disk has lost entries, for this cause.
    EntriesLost(String),
    /// A snapshot is about to replace the state.
    Installing,
    Installed,
    CheckpointTaken(Box<CheckpointJob>, Option<Review>),
    CheckpointStored(Index),
    /// The running checkpoint was not stored, because it cannot be read back.
    CheckpointRejected(String),
    /// A caller waits until a majority has confirmed the applied history, or until the deadline.
    ConfirmationRequested(ResponderId, Now),
    /// A caller waits until the members have compared their values, or until the deadline.
    ComparisonRequested(ResponderId, Now),
    Failed(FaultKind, String),
    Closed,
}

impl From<ApplyError> for Event {
    fn from(error: ApplyError) -> Self {
        match error {
            ApplyError::OtherHistory { .. } => Self::Diverged(error.to_string()),
            _ => Self::Failed(FaultKind::Diverged, error.to_string()),
        }
    }
}

#[derive(Debug)]
pub(crate) struct BatchPanic {
    pub(crate) index: Index,
    pub(crate) message: String,
    /// The step of the application that panicked, and a description of that step.
    pub(crate) culprit: Option<(Skip, String)>,
    /// The version under which the batch was applied.
    pub(crate) protocol: ProtocolVersion,
}

// The three events of every turn have methods of their own, which the turn inlines.
impl Integrity {
    #[inline]
    pub(crate) fn turn_began(&mut self, now: Now, replica: Replica<'_>) {
        if let Condition::Outvoted { index, cause } = &self.condition {
            return self.step_aside(*index, cause.clone());
        }
        self.compare_histories(now, replica);
        if self.comparison.has_calls() {
            self.attempt_comparison(now, replica);
        }
    }

    #[inline]
    pub(crate) fn batches_applied(&mut self, now: Now, replica: Replica<'_>) {
        if !self.condition.is_stopped() {
            self.compare_histories(now, replica);
        }
    }

    /// This must come before a job takes the state.
    #[inline]
    pub(crate) fn turn_ending(&mut self, now: Now, replica: Replica<'_>) {
        self.release_checkpoint(replica.state);
        if self.has_calls() {
            self.comparison.answer(now, replica.status, &mut self.actions);
            self.gate.answer(now, self.confirmed_index(replica.state), &mut self.actions);
        }
        match self.condition {
            Condition::Halted { .. } => self.advance_halt(now, replica),
            Condition::AwaitingSnapshot if self.trusts_peers => {
                self.actions.extend(self.confirmation.report_stateless(now, replica.status));
            }
            _ => self.report_history(now, replica),
        }
    }

    pub(crate) fn handle(&mut self, event: Event, replica: Replica<'_>) {
        let applied = replica.state.applied();
        match event {
            Event::Restarted(note) => self.resume(*note, applied),
            Event::Received { now, from, message } => {
                if let Some(message) = PeerMessage::decode(&message) {
                    self.receive(now, from, message, replica);
                }
            }
            Event::Peer { node, is_up } if self.trusts_peers => {
                self.confirmation.set_up(node, is_up);
            }
            Event::Peer { .. } => {}
            Event::Panicked(panic) => self.panicked(panic, replica),
            Event::Rewound => self.change(Change::Rewound),
            Event::Diverged(cause) => self.diverged(cause, replica),
            Event::EntriesLost(cause) => self.change_note().lost_entries = Some(cause),
            Event::Installing => self.installing(),
            Event::Installed => self.installed(applied),
            Event::CheckpointTaken(job, review) => {
                self.gate.hold(job, review);
                self.release_checkpoint(replica.state);
            }
            Event::CheckpointStored(index) => self.checkpoint_stored(index, replica),
            Event::CheckpointRejected(problem) => self.checkpoint_rejected(problem),
            Event::ConfirmationRequested(responder, deadline) => {
                self.gate.add_call(responder, applied, deadline);
            }
            Event::ComparisonRequested(responder, deadline) => {
                self.comparison.add_call(responder, replica.last_decided() + 1, deadline);
            }
            Event::Failed(kind, cause) => self.fail(kind, cause),
            Event::Closed => self.change(Change::Stop(Stopped::Closed, FaultKind::Other)),
        }
    }

    fn receive(&mut self, now: Now, from: NodeId, message: PeerMessage, replica: Replica<'_>) {
        let Replica { state, status, .. } = replica;
        match message {
            PeerMessage::History { index, hash, asks } if self.trusts_peers => {
                self.confirmation.receive(from, HistoryHash { index, history: hash }, asks);
            }
            // The sender may have been a member at the time of the panic.
            PeerMessage::Halt { skip, standing, is_approved } => {
                self.receive_standing(now, from, (skip, standing, is_approved), state.applied());
            }
            _ if !status.others().any(|member| member == from) => {}
            PeerMessage::Stateless => {
                self.confirmation.set_stateless(from);
                self.comparison.forget(from);
                if self.gate.rejection().is_some() && status.leads_others() {
                    self.actions.extend(PeerMessage::NoSnapshot.to([from]));
                }
            }
            PeerMessage::NoSnapshot if self.condition.awaits_snapshot() => {
                self.actions.push(Action::PostponeSnapshot);
            }
            PeerMessage::CompareAt(index) => {
                self.comparison.receive_target(now, index, state.applied(), self.trusts_peers);
            }
            PeerMessage::Digest(digest) => {
                self.comparison.receive(from, digest, status, &mut self.actions);
            }
            PeerMessage::History { .. } | PeerMessage::NoSnapshot => {}
        }
    }

    fn installing(&mut self) {
        self.actions.extend(self.gate.abandon());
        if self.trusts_peers {
            self.comparison.become_copy();
        }
    }

    fn installed(&mut self, applied: Index) {
        self.confirmation.installed();
        self.gate.set_rejection(None);
        self.end_dispute();
        self.change(Change::Installed);
        if self.note.is_state_lost {
            self.change_note().is_state_lost = false;
        }
        self.keep_promise(applied);
    }
}
