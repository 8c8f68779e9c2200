//! Decides whether a replica may serve after the application panics, or the members' states differ.
//!
//! The core reports each [`Event`], and then performs the resulting [`Action`]s. This part reads
//! the rest of the [`Replica`], but changes only itself. Its result is the replica's [`Condition`].
//!
//! | file | job |
//! |---|---|
//! | `condition` | the conditions, their diagram and their transitions |
//! | `confirmation`, `comparison` | find the members with another history, or with other values |
//! | `dispute` | concludes from that whether the replica goes on, waits or stops |
//! | `copies`, `gate` | keep an unconfirmed state out of checkpoints, snapshots and backups |
//! | `halt`, `skip_vote`, `attempts` | halt at a panic, until all members agree to skip the step |
//! | `note`, `restart` | what a replica stores about all this, and how it resumes |
//! | `peer_message` | what replicas send to each other |
//!
//! The files in `scenarios/` show each transition as a script.

mod action;
mod attempts;
mod comparison;
mod condition;
mod confirmation;
mod copies;
mod dispute;
mod event;
mod gate;
mod halt;
mod note;
mod peer_message;
mod restart;
#[cfg(test)]
mod scenarios;
mod skip_vote;
mod stopped;

use quorate_driver_api::Now;
use quorate_replicator::{GroupId, Position};

pub(crate) use self::action::Action;
pub(crate) use self::attempts::Attempts;
use self::comparison::Comparison;
pub(crate) use self::comparison::digesting;
use self::condition::Change;
pub(crate) use self::condition::{Condition, STATE_LOST};
use self::confirmation::Confirmation;
pub(crate) use self::event::{BatchPanic, Event};
use self::gate::Gate;
pub use self::note::{Note, Obstacle, Panic};
pub(crate) use self::peer_message::PeerMessage;
use self::skip_vote::SkipVote;
pub use self::stopped::FaultKind;
pub(crate) use self::stopped::Stopped;
use crate::checkpoints::Checkpoints;
use crate::engine_loop::EngineLoop;
use crate::log::progress::LogProgress;
use crate::state::GroupState;
use crate::state::skip::Skip;
use crate::status::Status;
use crate::time::deadline::sooner;

/// The other parts of the core, as far as [`Integrity`] reads them.
#[derive(Clone, Copy)]
pub(crate) struct Replica<'a> {
    pub(crate) state: &'a GroupState,
    pub(crate) status: &'a Status,
    pub(crate) engine: &'a EngineLoop,
    pub(crate) log: &'a LogProgress,
    pub(crate) checkpoints: &'a Checkpoints,
}

/// How a replica opens.
pub(crate) struct Setup {
    pub(crate) group: GroupId,
    /// See [`Tolerance::Crashes`](quorate_replicator::Tolerance::Crashes).
    pub(crate) trusts_peers: bool,
    /// Why the state has no digests to compare with other members, or `None` if it has them.
    pub(crate) not_comparable: Option<&'static str>,
    pub(crate) is_state_lost: bool,
    pub(crate) attempts: Attempts,
}

/// The condition of a replica, and the evidence for it.
#[derive(Debug)]
pub(crate) struct Integrity {
    group: GroupId,
    trusts_peers: bool,
    /// Only [`change`](Self::change) writes it.
    condition: Condition,
    actions: Vec<Action>,
    confirmation: Confirmation,
    comparison: Comparison,
    gate: Gate,
    attempts: Attempts,
    skip_vote: SkipVote,
    /// The step that this node's operator wants skipped.
    approval: Option<Position>,
    /// The step whose panic has stopped the group.
    culprit: Option<Skip>,
    /// Whether the shell stores notes. Otherwise a panic stops the group.
    keeps_notes: bool,
    note: Note,
    is_note_changed: bool,
}

impl Integrity {
    pub(crate) fn new(setup: Setup) -> Self {
        let Setup { group, trusts_peers, not_comparable, is_state_lost, attempts } = setup;
        Self {
            group,
            trusts_peers,
            condition: if is_state_lost { Condition::AwaitingSnapshot } else { Condition::Serving },
            actions: Vec::new(),
            confirmation: Confirmation::new(),
            comparison: Comparison::new(not_comparable),
            gate: Gate::default(),
            attempts,
            skip_vote: SkipVote::default(),
            approval: None,
            culprit: None,
            keeps_notes: false,
            note: Note::default(),
            is_note_changed: false,
        }
    }

    pub(crate) const fn condition(&self) -> &Condition {
        &self.condition
    }

    /// Returns why the replica refuses calls, for good or for now.
    #[inline]
    pub(crate) fn refusal(&self) -> Option<Stopped> {
        self.condition.refusal(self.group)
    }

    /// Describes the halt or the tie that needs an operator, if there is one.
    #[inline]
    pub(crate) fn describe_halt(&self) -> Option<String> {
        let condition = self.condition.before_stop();
        let panic = self.note.panic.as_ref().filter(|_| condition.is_halted());
        panic.map(Panic::describe).or_else(|| condition.tie().map(String::from))
    }

    pub(crate) const fn has_actions(&self) -> bool {
        !self.actions.is_empty()
    }

    /// Returns the pending actions. A changed note is stored before all others.
    pub(crate) fn take_actions(&mut self, replica: Replica<'_>) -> Vec<Action> {
        if self.update_note(replica) {
            self.is_note_changed = false;
            self.actions.insert(0, Action::StoreNote(Box::new(self.note.clone())));
        }
        std::mem::take(&mut self.actions)
    }

    /// Returns when the next turn is due. The timer for history reports counts only if
    /// `can_advance`.
    #[inline]
    pub(crate) fn wake_at(&self, can_advance: bool) -> Option<Now> {
        let mut at = self.confirmation.wake_at().filter(|_| can_advance);
        if self.has_calls() {
            at = sooner(at, sooner(self.comparison.deadline(), self.gate.deadline()));
        }
        if self.condition.is_halted() {
            at = sooner(at, Some(self.skip_vote.repeat_at()));
        }
        at
    }

    const fn has_calls(&self) -> bool {
        self.comparison.has_calls() || self.gate.has_calls()
    }

    /// Changes the condition. If the replica then begins to refuse calls, the pending ones fail.
    #[cold]
    fn change(&mut self, change: Change) {
        if self.condition.is_stopped() {
            return;
        }
        let was_refusing = self.refusal().is_some();
        self.condition = std::mem::replace(&mut self.condition, Condition::Serving).after(change);
        let Some(refusal) = self.refusal() else { return };
        self.comparison.fail_calls(&refusal.admin_error(), &mut self.actions);
        self.gate.fail_calls(&refusal.admin_error(), &mut self.actions);
        if self.condition.is_stopped() {
            self.actions.push(Action::Stop(refusal));
        } else if !was_refusing {
            self.actions.push(Action::FailCalls(refusal));
        }
    }

    fn fail(&mut self, kind: FaultKind, cause: String) {
        self.change(Change::Stop(Stopped::Faulted(cause), kind));
    }
}
