//! Acts on whether the members have the same state: confirms it, pauses, or steps aside.

use std::time::Duration;

use quorate_driver_api::{HISTORY_ADVICE, HistoryHash, Input, Message, Now, ProtocolVersion};
use quorate_replicator::application::Review;
use quorate_replicator::{AdminError, NodeId, planted};
use quorate_storage::Index;

use super::HostCore;
use crate::calls::completion::Completion;
use crate::calls::responders::{Answer, Responder, Responders};
use crate::effects::Effects;
use crate::frames::batcher::Allowance;
use crate::integrity::agreement::Agreement;
use crate::integrity::comparison::{BATCHES_AHEAD, not_compared};
use crate::integrity::peer_message::Notice;
use crate::integrity::stopped::{FaultKind, Stopped};

/// Calls wait this long for the report that ends a dispute. After that, it counts as a tie.
const TIE_AFTER: Duration = Duration::from_secs(1);

/// A validator begins no comparison sooner after the last, because a peer may ask out of malice.
const COMPARISON_PAUSE: Duration = Duration::from_secs(1);

#[doc(hidden)]
impl<C: Responders> HostCore<C> {
    /// Returns the review of [`Effects::checkpoint`]. If it has failed once the pairs are read, the
    /// shell must keep them for the next checkpoint, and [report](Self::checkpoint_rejected) that.
    pub fn review(&self) -> Option<Review> {
        self.agreement.review.clone()
    }

    /// Sets the id of the executable. Nodes with different ones do not compare their values.
    pub const fn set_build(&mut self, build: u64) {
        self.agreement.comparison.build = build;
    }

    /// Reports that the running checkpoint was not stored, because it cannot be read back.
    pub fn checkpoint_rejected(&mut self, problem: String) {
        tracing::error!("{} keeps its last checkpoint and its log: {problem}", self.status.group);
        self.agreement.rejection = Some(problem.clone());
        self.checkpoints.schedule.abandon();
        for (responder, ..) in self.agreement.comparison.requests.drain(..) {
            self.responders
                .completed
                .push(Completion::Admin(responder, Err(not_compared(&problem))));
        }
        self.checkpoints
            .end(&AdminError::Refused { reason: problem }, &mut self.responders.completed);
    }

    /// Answers once a majority has confirmed the history up to the last applied batch.
    pub fn request_confirmation(
        &mut self,
        deadline: Now,
        responder: C::Admin,
        effects: &mut Effects<C>,
    ) {
        if let Some(stopped) = self.status.out_of_service() {
            return effects.answers.push(Answer::Admin(responder, Err(stopped.admin_error())));
        }
        let responder = self.responders.insert(Responder::Admin(responder));
        self.agreement.waiting.push((responder, self.state.applied(), deadline));
    }

    /// See [`Replicator::compare_state`](quorate_replicator::Replicator::compare_state).
    pub fn request_comparison(
        &mut self,
        deadline: Now,
        responder: C::Admin,
        effects: &mut Effects<C>,
    ) {
        let error = match (self.status.out_of_service(), self.agreement.not_comparable) {
            (Some(stopped), _) => stopped.admin_error(),
            (_, Some(reason)) => not_compared(reason),
            _ if !self.status.has_others() => not_compared("the group has no other member"),
            _ if self.agreed_protocol() < ProtocolVersion::V5 => {
                not_compared("it needs protocol version 5")
            }
            _ => {
                let responder = self.responders.insert(Responder::Admin(responder));
                let request = (responder, self.last_decided() + 1, deadline);
                self.agreement.comparison.attempts = None;
                return self.agreement.comparison.requests.push(request);
            }
        };
        effects.answers.push(Answer::Admin(responder, Err(error)));
    }

    fn last_decided(&self) -> Index {
        self.state.applied().max(self.engine.get().status().decided)
    }

    /// Asks all members for their digests at an index that lies ahead, if an attempt is due.
    #[cold]
    pub(super) fn attempt_comparison(&mut self, now: Now, effects: &mut Effects<C>) {
        let is_storing = self.checkpoints.schedule.running().is_some();
        if self.agreement.comparison.is_attempt_due(now, is_storing) {
            let ahead = self.last_decided() + BATCHES_AHEAD;
            let index = *self.agreement.comparison.target.get_or_insert(ahead);
            effects.sends.extend(Notice::CompareAt(index).to(self.status.others()));
        }
    }

    pub(super) fn receive_notice(
        &mut self,
        now: Now,
        from: NodeId,
        message: &Message,
        effects: &mut Effects<C>,
    ) {
        let is_member = self.status.others().any(|member| member == from);
        let Agreement {
            confirmation,
            comparison,
            trusts_peers,
            may_compare_at,
            not_comparable,
            rejection,
            ..
        } = &mut self.agreement;
        match Notice::decode(message) {
            Some(Notice::History { index, hash, asks }) if *trusts_peers => {
                confirmation.receive(from, HistoryHash { index, history: hash }, asks);
            }
            Some(Notice::Stateless) if is_member => {
                confirmation.set_stateless(from);
                comparison.forget(from);
                if rejection.is_some() && self.status.leads_others() {
                    effects.sends.extend(Notice::NoSnapshot.to([from]));
                }
            }
            Some(Notice::NoSnapshot) if is_member && self.awaits_snapshot => {
                self.engine.postpone_snapshot();
            }
            Some(Notice::CompareAt(index)) if is_member && not_comparable.is_none() => {
                let is_near = index <= self.state.applied() + 8 * BATCHES_AHEAD;
                if *trusts_peers || is_near && *may_compare_at <= now {
                    (comparison.target, *may_compare_at) = (Some(index), now + COMPARISON_PAUSE);
                }
            }
            Some(Notice::Digest(digest)) if is_member => {
                comparison.receive(from, digest, &self.status, &mut effects.sends)
            }
            Some(Notice::Halt { skip, standing, is_approved }) => {
                self.receive_standing(now, from, (skip, standing, is_approved), effects);
            }
            _ => {}
        }
    }

    /// Returns whether the history counts only once a majority has confirmed it.
    #[inline]
    fn needs_confirmation(&self) -> bool {
        self.agreement.trusts_peers && self.state.protocol() >= ProtocolVersion::V5
    }

    #[inline]
    pub(super) fn allowance(&self) -> Allowance {
        let Agreement { confirmation, comparison, trusts_peers, .. } = &self.agreement;
        Allowance {
            confirmed: trusts_peers.then(|| confirmation.confirmed()),
            batches: if self.needs_confirmation() {
                confirmation.room(self.state.applied())
            } else {
                usize::MAX
            },
            must_advance: comparison.target.is_some(),
        }
    }

    #[inline]
    pub(super) fn compare_histories(&mut self, effects: &mut Effects<C>) {
        if self.needs_confirmation() && self.can_advance() {
            let receivers = self.checkpoints.exports.as_ref().map_or(&[][..], |it| it.receivers());
            let sends = &mut effects.sends;
            self.agreement.confirmation.compare(&self.state, &self.status, receivers, sends);
        }
    }

    /// Passes the held checkpoint to the shell, if it is confirmed.
    #[inline]
    pub(super) fn release_checkpoint(&mut self, effects: &mut Effects<C>) {
        let confirmed = self.confirmed_index();
        planted!(UnconfirmedStored, confirmed = Index::MAX);
        if let Some(job) = self.agreement.held.take_if(|job| job.index <= confirmed) {
            effects.checkpoint = Some(*job);
        }
    }

    /// Fails the snapshots that could replace right values by wrong ones. The engine tries again.
    pub(super) fn withhold_tied_snapshots(&mut self) {
        planted!(TieSpreads, return);
        if self.agreement.trusts_peers
            && (self.awaits_snapshot
                || self.agreement.comparison.ties(&self.status).next().is_some())
        {
            for (to, ..) in std::mem::take(&mut self.engine.output().snapshots) {
                self.engine.queue(Input::SnapshotSent { to, arrived: false });
            }
        }
    }

    /// Drops the held checkpoint, because the state is about to be replaced.
    pub(super) fn drop_held_checkpoint(&mut self) {
        if self.agreement.held.take().is_some() {
            self.jobs.export = None;
            self.checkpoints.schedule.abandon();
        }
    }

    #[inline]
    fn confirmed_index(&self) -> Index {
        if self.needs_confirmation() {
            self.agreement.confirmation.confirmed().index
        } else {
            Index::MAX
        }
    }

    /// Reports to the peers, and acts on their reports. This comes before a job takes the state.
    #[inline]
    pub(super) fn tend_agreement(&mut self, now: Now, effects: &mut Effects<C>) {
        self.release_checkpoint(effects);
        if self.agreement.deadline().is_some() {
            self.answer_requests(now);
        }
        let (may_report, agreement) =
            (self.needs_confirmation() && self.can_advance(), &mut self.agreement);
        let confirmation = &mut agreement.confirmation;
        if may_report {
            let is_needed = agreement.held.is_some()
                || !agreement.waiting.is_empty()
                || confirmation.room(self.state.applied()) == 0;
            if let Some(report) = confirmation.report(now, is_needed, &self.state, &self.status) {
                effects.sends.push(report);
            }
            if confirmation.is_in_dispute()
                || agreement.disputed_since.is_some()
                || agreement.comparison.outvoted.is_some()
            {
                self.tend_dispute(now);
            }
        } else if self.awaits_snapshot && agreement.trusts_peers {
            effects.sends.extend(confirmation.report_stateless(now, &self.status));
        }
    }

    #[cold]
    fn answer_requests(&mut self, now: Now) {
        let (confirmed, completed) = (self.confirmed_index(), &mut self.responders.completed);
        self.agreement.comparison.answer(now, &self.status, completed);
        let is_over = |&mut (_, index, deadline): &mut _| index <= confirmed || deadline <= now;
        for (responder, index, _) in self.agreement.waiting.extract_if(.., is_over) {
            let reason = format!("no majority has confirmed the history up to index {index}");
            let answer =
                if index <= confirmed { Ok(()) } else { Err(AdminError::Unfinished { reason }) };
            completed.push(Completion::Admin(responder, answer));
        }
    }

    #[cold]
    fn tend_dispute(&mut self, now: Now) {
        let Agreement { confirmation, comparison, disputed_since, .. } = &mut self.agreement;
        *disputed_since = disputed_since.or(Some(now)).filter(|_| confirmation.is_in_dispute());
        let hashes = confirmation.describe(&self.state, &self.status);
        let tie = disputed_since.filter(|since| *since + TIE_AFTER <= now).map(|_| {
            format!(
                "the histories of {} differ, and none has a majority: {hashes}; start the other \
                 voters, or stop the node that is wrong, and run `quorate repair` on it",
                self.status.group
            )
        });
        if let Some(index) = disputed_since.and_then(|_| confirmation.outvoted_at(&self.status)) {
            let cause = format!(
                "this node's history at index {index} differs from the majority's \
                 ({hashes}): {HISTORY_ADVICE}"
            );
            self.agreement.verdict = Some((index, self.with_consequences(cause)));
        } else if let Some((index, difference)) = comparison.outvoted.take() {
            self.agreement.verdict = Some((index, format!("{difference}; {REPAIR}")));
        }
        if tie.is_some() != self.agreement.tie.is_some() {
            self.halts.change_note().differs = tie.is_some();
        }
        self.agreement.tie.clone_from(&tie);
        self.pause(tie);
    }

    /// Adds to the cause of a differing history which answers it may have affected.
    fn with_consequences(&self, cause: String) -> String {
        let first = self.agreement.confirmation.confirmed().index.max(self.state.witnessed()) + 1;
        let (first, last) = (self.state.position_of(first, 0), self.state.applied());
        format!(
            "{cause}. Its answers from {first} to the end of batch {last} may have been \
             wrong; {REPAIR}"
        )
    }

    /// Stops the group, because its history differs from the recorded one.
    #[cold]
    pub(super) fn diverged(&mut self, cause: String, effects: &mut Effects<C>) {
        match self.halts.are_enabled && self.status.has_others() {
            true => self.step_aside((self.state.applied(), self.with_consequences(cause)), effects),
            false => self.fail_as(FaultKind::Diverged, cause, effects),
        }
    }

    #[cold]
    pub(super) fn step_aside(&mut self, (index, cause): (Index, String), effects: &mut Effects<C>) {
        let note = self.halts.change_note();
        (note.differs, note.outvoted) = (true, Some((index, cause.clone())));
        self.fail_as(FaultKind::Diverged, cause, effects);
    }

    /// Fails the pending calls and refuses new ones with `cause`, or serves again.
    pub(super) fn pause(&mut self, cause: Option<String>) {
        if let Some(cause) = cause.as_ref().filter(|_| self.status.paused.is_none()) {
            self.end_proposals(cause);
            let (stopped, completed) =
                (Stopped::Faulted(cause.clone()), &mut self.responders.completed);
            self.reads.end(&stopped.read_error(), completed);
            self.checkpoints.end(&stopped.admin_error(), completed);
            self.agreement.end(&stopped.admin_error(), completed);
        }
        self.status.paused = cause.map(Stopped::Faulted);
    }

    pub(super) fn end_proposals(&mut self, cause: &str) {
        let stopped = Stopped::Faulted(cause.into());
        self.pool.end(|submitted| stopped.propose_error(submitted), &mut self.responders.completed);
        self.forwarder.end_stream();
    }

    /// Describes the peers whose state differs from this node's, if any do.
    pub(super) fn difference(&self) -> Option<String> {
        let mut differing = self.agreement.confirmation.differing();
        let member = differing.find(|(node, _)| self.status.others().any(|it| it == *node));
        let history = member.map(|(node, HistoryHash { index, .. })| {
            format!("at index {index}, the history differs between {} and {node}", self.status.node)
        });
        history.or_else(|| self.agreement.comparison.difference(&self.status))
    }
}

const REPAIR: &str = "`quorate repair` on this node gives it the state of the others";
