//! Halts the group at a panic of the application, and goes on once the members skip that step.

use quorate_driver_api::{Now, ProtocolVersion};
use quorate_replicator::{NodeId, Position, planted};
use quorate_storage::Index;

use super::HostCore;
use crate::calls::responders::Responders;
use crate::checkpoints::recovered::RecoveredCheckpoint;
use crate::database::Stamp;
use crate::effects::Effects;
use crate::integrity::attempts::Halts;
use crate::integrity::note::{Note, Panic, Skip};
use crate::integrity::peer_message::{Notice, Standing};
use crate::integrity::skip_vote::{Halt, Next, REPEAT_INTERVAL};
use crate::integrity::stopped::FaultKind;
use crate::job::rewind::{ReadLog, Rewind};
use crate::job::{MachineJob, Work};
use crate::panics::panic_at;
use crate::state::GroupState;

/// How many skipped steps a node remembers for members that were down at the time.
const SKIPPED_KEPT: usize = 64;

#[doc(hidden)]
impl<C: Responders> HostCore<C> {
    /// Passes the stored note, before the first turn. The shell must then store
    /// [changed notes](Self::take_note), [rewind](Self::wants_rewind), and honour
    /// [reviews](Self::review).
    pub fn enable_notes(&mut self, note: Note) {
        let (halts, applied) = (&mut self.halts, self.state.applied());
        halts.first_new = note.incomplete.map_or(halts.first_new, |it| it.min(halts.first_new));
        self.state.skipped_steps.clone_from(&note.skipped);
        self.agreement.comparison.resume(&note);
        (halts.are_enabled, halts.note) = (true, note);
        // A state from before the difference gets another chance, perhaps with a corrected program.
        let outvoted = halts.note.outvoted.clone().filter(|(index, _)| *index <= applied);
        planted!(OutvotingForgotten, outvoted = None);
        if halts.note.differs && outvoted.is_none() {
            let note = halts.change_note();
            (note.differs, note.outvoted) = (false, None);
        }
        self.agreement.verdict = outvoted;
        let is_promised = |panic: &Panic| panic.is_promised && panic.skip.position.index > applied;
        if halts.note.panic.as_ref().is_some_and(is_promised) && !self.awaits_snapshot {
            planted!(PromiseForgotten, return);
            halts.current = Some(Box::new(Halt::new(self.state.lend())));
        }
    }

    /// Returns the note if it has changed.
    pub fn take_note(&mut self) -> Option<&Note> {
        let applied = self.state.applied();
        let Note { panic, incomplete, .. } = &self.halts.note;
        let halted_at = incomplete.or_else(|| Some(panic.as_ref()?.skip.position.index));
        if halted_at.is_some_and(|index| index <= applied) {
            let note = self.halts.change_note();
            (note.panic, note.incomplete) = (None, None);
        }
        if self.halts.note.is_copy != self.agreement.comparison.is_copy {
            self.halts.change_note().is_copy = self.agreement.comparison.is_copy;
        }
        let ties = || self.agreement.comparison.ties(&self.status);
        if !ties().eq(self.halts.note.ties.iter().copied()) {
            self.halts.change_note().ties = ties().collect();
        }
        std::mem::take(&mut self.halts.is_note_changed).then_some(&self.halts.note)
    }

    /// Returns whether the shell should look for an [approval](Self::set_approval) now.
    pub fn wants_approval(&self, now: Now) -> bool {
        self.halts.current.as_ref().is_some_and(|halt| halt.repeat_at <= now)
            && !self.status.is_stopped()
    }

    /// Sets the step that this node's operator wants skipped.
    pub const fn set_approval(&mut self, position: Option<Position>) {
        self.halts.approval = position;
    }

    /// For a replay without peers: leaves out these steps. The history then differs from the
    /// recorded one after the index `forked_at`.
    pub fn leave_out(&mut self, steps: Vec<Skip>, forked_at: Option<Index>) {
        (self.state.skipped_steps, self.state.forked_at) = (steps, forked_at);
    }

    /// Returns the step of the application whose panic has stopped the group.
    pub const fn culprit(&self) -> Option<&Skip> {
        self.halts.culprit.as_ref()
    }

    /// Returns `true` once, when the shell must call [`rewind`](Self::rewind). It must also drop
    /// the pairs that it has kept from a rejected checkpoint.
    pub fn wants_rewind(&mut self) -> bool {
        let Some(halt) = &mut self.halts.current else { return false };
        let is_due =
            self.halts.note.panic.is_none() && self.checkpoints.schedule.running().is_none();
        is_due && !std::mem::replace(&mut halt.has_asked_to_rewind, true)
    }

    /// Rebuilds the state from the newest checkpoint and the log, and ends the halt.
    pub fn rewind(
        &mut self,
        now: Now,
        checkpoint: Option<RecoveredCheckpoint>,
        read: ReadLog,
        effects: &mut Effects<C>,
    ) {
        let Some(mut halt) = self.halts.current.take_if(|_| !self.status.is_stopped()) else {
            return;
        };
        halt.broken.skipped_steps.clone_from(&self.halts.note.skipped);
        let target = (self.state.history_hash(), self.checkpoints.mark().clone());
        let rewind = Rewind { checkpoint, read, recent: self.log.recent_entries(), target };
        let job = MachineJob::new(halt.broken, Work::Rewind(Box::new(rewind)));
        match self.jobs.are_run {
            true => self.jobs.next = Some(job),
            false => self.job_finished(now, job.run(Stamp::default(), &mut || true), effects),
        }
    }

    /// Handles a panic in the batch at `index`, which stays the next delivery.
    #[cold]
    pub(super) fn panicked(
        &mut self,
        mut broken: Box<GroupState>,
        (index, message): (Index, String),
        effects: &mut Effects<C>,
    ) {
        let Some((skip, culprit)) = broken.take_culprit(index) else {
            self.jobs.stopped = Some(broken);
            return self.fail_as(FaultKind::Panic, panic_at(index, &message), effects);
        };
        let description = format!("{culprit} panics at {}: {message:.500}", skip.position);
        let can_rewind = self.halts.are_enabled && self.checkpoints.schedule.stores();
        if !can_rewind || broken.protocol() < ProtocolVersion::V5 {
            (self.jobs.stopped, self.halts.culprit) = (Some(broken), Some(skip));
            return self.fail_as(FaultKind::Panic, panic_at(index, &description), effects);
        }
        let (group, node) = (self.status.group, self.status.node);
        tracing::error!(target: "quorate::fault", "{group} has halted on {node}: {description}");
        let is_first_attempt = self
            .engine
            .next_batches(self.log.durable())
            .any(|(entry, _)| entry.index == index && self.halts.is_new(entry));
        planted!(ReplayTakenForFirst, is_first_attempt = true);
        let note = self.halts.change_note();
        let earlier = note.panic.take().filter(|earlier| earlier.skip == skip);
        let members = earlier.map_or_else(|| vec![node], |earlier| earlier.members);
        note.panic = Some(Panic { skip, description, obstacle: None, members, is_promised: false });
        let later = note.incomplete.filter(|later| *later > index);
        note.incomplete = is_first_attempt.then_some(index).or(later);
        self.halts.current = Some(Box::new(Halt::new(broken)));
        self.drop_held_checkpoint();
        self.end_proposals(&self.halted_for_callers());
    }

    /// The message of the panic may quote the data of another tenant.
    fn halted_for_callers(&self) -> String {
        let group = self.status.group;
        format!(
            "{group} has halted at a panic of the application; its status names the cause \
             and the way out"
        )
    }

    pub(super) fn receive_standing(
        &mut self,
        now: Now,
        from: NodeId,
        (skip, standing, is_approved): (Skip, Standing, bool),
        effects: &mut Effects<C>,
    ) {
        let Halts { note, current, .. } = &mut self.halts;
        let own = match current {
            Some(halt) if note.panic.as_ref().is_some_and(|panic| panic.skip == skip) => {
                return halt.receive(now, from, standing, is_approved);
            }
            _ if matches!(standing, Standing::Skipped | Standing::Completed) => return,
            _ if note.skipped.contains(&skip) => Standing::Skipped,
            _ if skip.position.index <= self.state.applied() => Standing::Completed,
            _ => return,
        };
        effects.sends.extend(Notice::Halt { skip, standing: own, is_approved: false }.to([from]));
    }

    /// Takes the next steps towards a skip.
    #[cold]
    pub(super) fn tend_halt(&mut self, now: Now, effects: &mut Effects<C>) {
        let (node, for_callers) = (self.status.node, self.halted_for_callers());
        let Halts { current: Some(halt), note, approval, .. } = &mut self.halts else { return };
        let is_due = halt.repeat_at <= now;
        if is_due {
            halt.repeat_at = now + REPEAT_INTERVAL;
        }
        let Some(mut panic) = note.panic.clone() else { return };
        let members = self.engine.get().status();
        panic.members.extend(members.members.into_iter().chain(members.learners));
        panic.members.sort_unstable();
        panic.members.dedup();
        let is_approved_here = *approval == Some(panic.skip.position) || panic.is_promised;
        let is_approved =
            is_approved_here || self.agreement.trusts_peers && halt.is_approved_elsewhere(now);
        let (standing, next) = loop {
            let standing = match note.incomplete {
                _ if panic.is_promised => Standing::Promised,
                Some(index) if index == panic.skip.position.index => Standing::NeverCompleted,
                _ => Standing::Unsure,
            };
            match halt.next(now, &panic, (node, standing), is_approved) {
                Next::Promise => panic.is_promised = true,
                next => break (standing, next),
            }
        };
        panic.obstacle = if let Next::Wait(obstacle) = next { obstacle } else { None };
        let has_changed = note.panic.as_ref() != Some(&panic);
        if is_due || has_changed {
            let notice =
                Notice::Halt { skip: panic.skip.clone(), standing, is_approved: is_approved_here };
            effects.sends.extend(notice.to(panic.members.iter().copied().filter(|it| *it != node)));
        }
        // The calls of a node that starts with an approval wait, so that it can open.
        let may_wait = next == Next::Skip || is_approved && !self.status.is_ready();
        self.pause((!may_wait).then_some(for_callers));
        match next {
            Next::Stop(other) => {
                let cause = format!(
                    "{}; {other} has completed it, so start this node with the program of \
                     {other}, or run `quorate repair` on this node",
                    panic.description
                );
                self.halts.change_note().differs = true;
                self.fail_as(FaultKind::Panic, cause, effects);
            }
            Next::Skip => {
                tracing::warn!(
                    "{node} skips a step, as the operator has asked: {}",
                    panic.description
                );
                let first = self.log.first();
                let note = self.halts.change_note();
                if note.skipped.len() >= SKIPPED_KEPT && note.skipped[0].position.index < first {
                    note.skipped.remove(0);
                }
                note.skipped.push(panic.skip);
                (note.panic, self.halts.approval) = (None, None);
            }
            _ if has_changed => self.halts.change_note().panic = Some(panic),
            _ => {}
        }
    }
}
