//! Halts the replica at a panic of the application, and goes on once the members skip that step.

use quorate_driver_api::Now;
use quorate_replicator::{AdminError, MemberChange, NodeId, Position, Voting, planted};
use quorate_storage::Index;

use super::condition::{Change, HaltPhase};
use super::peer_message::Standing;
use super::skip_vote::{Next, SkipVote};
use super::{
    Action, BatchPanic, Condition, FaultKind, Integrity, Panic, PeerMessage, Replica, Stopped,
};
use crate::legacy;
use crate::log::progress::LogProgress;
use crate::panics::{log_message, panic_at};
use crate::state::skip::Skip;

/// How many skipped steps a node remembers for members that were down at the time.
const SKIPPED_KEPT: usize = 64;

impl Integrity {
    /// Sets the step that this node's operator wants skipped.
    pub(crate) const fn set_approval(&mut self, position: Option<Position>) {
        self.approval = position;
    }

    /// Returns the step of the application whose panic has stopped the replica.
    pub(crate) const fn culprit(&self) -> Option<&Skip> {
        self.culprit.as_ref()
    }

    /// Returns the last steps that all members leave out.
    pub(crate) fn skipped(&self) -> &[Skip] {
        &self.note.skipped
    }

    /// Returns the index of the last skipped step, if the log still has it.
    #[inline]
    pub(crate) fn skip_in_log(&self, log: &LogProgress) -> Option<Index> {
        Some(self.note.skipped.last()?.position.index).filter(|index| *index >= log.first())
    }

    pub(crate) fn check_member_change(
        &self,
        change: &MemberChange,
        log: &LogProgress,
    ) -> Result<(), AdminError> {
        let adds = matches!(
            change,
            MemberChange::Add { .. } | MemberChange::Replace { .. } | MemberChange::Approve { .. }
        );
        let reason = if self.condition.is_halted() {
            "the members cannot change while a panic has halted the group"
        } else if adds && self.skip_in_log(log).is_some() {
            "a new member would run a skipped step that is still in the log; try again after the \
             next checkpoint, and see the status if none comes"
        } else {
            return Ok(());
        };
        Err(AdminError::Refused { reason: reason.into() })
    }

    pub(super) fn panicked(&mut self, panic: BatchPanic, replica: Replica<'_>) {
        let BatchPanic { index, message, culprit, protocol } = panic;
        let message = log_message(index, &message);
        let Some((skip, culprit)) = culprit else {
            return self.fail(FaultKind::Panic, panic_at(index, message));
        };
        let description = format!("{culprit} panics at {}: {message}", skip.position);
        let can_rewind = self.keeps_notes && replica.checkpoints.schedule.stores();
        if !can_rewind || legacy::lacks_skips(protocol) {
            self.culprit = Some(skip);
            return self.fail(FaultKind::Panic, panic_at(index, &description));
        }
        let (group, node) = (self.group, replica.status.node);
        tracing::error!(target: "quorate::fault", "{group} has halted on {node}: {description}");
        let mut batches = replica.engine.next_batches(replica.log.durable());
        let is_first_attempt =
            batches.any(|(entry, _)| entry.index == index && self.attempts.is_first(entry));
        planted!(ReplayTakenForFirst, is_first_attempt = true);
        let note = self.change_note();
        let earlier = note.panic.take().filter(|earlier| earlier.skip == skip);
        let members = earlier.map_or_else(|| vec![node], |earlier| earlier.members);
        note.panic = Some(Panic { skip, description, obstacle: None, members, is_promised: false });
        let later = note.incomplete.filter(|later| *later > index);
        note.incomplete = is_first_attempt.then_some(index).or(later);
        self.halt();
        self.actions.extend(self.gate.abandon());
        self.actions.push(Action::FailProposals(Stopped::halted(group)));
    }

    pub(super) fn halt(&mut self) {
        self.skip_vote = SkipVote::default();
        self.change(Change::Panic);
    }

    pub(super) fn receive_standing(
        &mut self,
        now: Now,
        from: NodeId,
        (skip, standing, is_approved): (Skip, Standing, bool),
        applied: Index,
    ) {
        let is_noted = self.note.panic.as_ref().is_some_and(|panic| panic.skip == skip);
        let own = match standing {
            _ if is_noted && self.condition.is_halted() => {
                return self.skip_vote.receive(now, from, standing, is_approved);
            }
            Standing::Skipped | Standing::Completed => return,
            _ if self.note.skipped.contains(&skip) => Standing::Skipped,
            _ if skip.position.index <= applied => Standing::Completed,
            _ => return,
        };
        let answer = PeerMessage::Halt { skip, standing: own, is_approved: false };
        self.actions.extend(answer.to([from]));
    }

    #[cold]
    pub(super) fn advance_halt(&mut self, now: Now, replica: Replica<'_>) {
        let is_due = self.skip_vote.take_repeat(now);
        if let Some(panic) = self.note.panic.clone() {
            self.actions.extend(is_due.then_some(Action::ReadApproval));
            self.vote(now, is_due, panic, replica);
        }
        if matches!(self.condition, Condition::Halted { phase: HaltPhase::Skipping, .. })
            && replica.checkpoints.schedule.running().is_none()
        {
            self.change(Change::Phase(HaltPhase::Rewinding));
            self.actions.push(Action::Rewind);
        }
    }

    /// Advances the vote on skipping the step. Sends this node's `Standing` to its peers if it has
    /// changed, or if `is_due`.
    fn vote(&mut self, now: Now, is_due: bool, mut panic: Panic, replica: Replica<'_>) {
        let (node, members) = (replica.status.node, replica.engine.get().status());
        let voting =
            || replica.engine.get().voting().unwrap_or_else(|| Voting::majority(&members.members));
        let among_liars = replica.engine.may_members_lie.then(voting);
        panic.members.extend(members.members.into_iter().chain(members.learners));
        panic.members.sort_unstable();
        panic.members.dedup();
        let is_approved_here = self.approval == Some(panic.skip.position) || panic.is_promised;
        let is_approved =
            is_approved_here || self.trusts_peers && self.skip_vote.is_approved_elsewhere(now);
        let (standing, next) = loop {
            let standing = match self.note.incomplete {
                _ if panic.is_promised => Standing::Promised,
                Some(index) if index == panic.skip.position.index => Standing::NeverCompleted,
                _ => Standing::Unsure,
            };
            match self.skip_vote.next(
                now,
                &panic,
                (node, standing),
                is_approved,
                among_liars.as_ref(),
            ) {
                Next::Promise => panic.is_promised = true,
                next => break (standing, next),
            }
        };
        panic.obstacle = if let Next::Wait(obstacle) = next { obstacle } else { None };
        let has_changed = self.note.panic.as_ref() != Some(&panic);
        if is_due || has_changed {
            let skip = panic.skip.clone();
            let message = PeerMessage::Halt { skip, standing, is_approved: is_approved_here };
            self.actions.extend(message.to(panic.members.iter().copied().filter(|it| *it != node)));
        }
        self.change(Change::Phase(match next {
            Next::Skip => HaltPhase::Skipping,
            _ if is_approved && !replica.status.has_been_ready() => HaltPhase::Holding,
            _ => HaltPhase::Refusing,
        }));
        match next {
            Next::Stop(other) => {
                let cause = format!(
                    "{}; {other} has completed it, so start this node with the program of \
                     {other}, or run `quorate repair` on this node",
                    panic.description
                );
                self.change_note().differs = true;
                self.fail(FaultKind::Panic, cause);
            }
            Next::Skip => self.skip(panic, replica),
            _ if has_changed => self.change_note().panic = Some(panic),
            _ => {}
        }
    }

    fn skip(&mut self, Panic { skip, description, .. }: Panic, replica: Replica<'_>) {
        let (node, first) = (replica.status.node, replica.log.first());
        tracing::warn!("{node} skips a step, as the operator has asked: {description}");
        let note = self.change_note();
        if note.skipped.len() >= SKIPPED_KEPT && note.skipped[0].position.index < first {
            note.skipped.remove(0);
        }
        note.skipped.push(skip);
        (note.panic, self.approval) = (None, None);
    }
}
