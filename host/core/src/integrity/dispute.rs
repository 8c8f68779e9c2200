//! Acts on the comparison of the members' states: the replica continues, waits, or stops.

use std::time::Duration;

use quorate_driver_api::{HISTORY_ADVICE, HistoryHash, Now};
use quorate_replicator::AdminError;
use quorate_storage::Index;

use super::condition::{Change, Dispute};
use super::{Condition, FaultKind, Integrity, PeerMessage, Replica};
use crate::frames::batcher::Allowance;
use crate::legacy;
use crate::state::GroupState;
use crate::state::other_outcomes::OtherOutcomes;
use crate::status::Status;

/// Calls wait this long for the report that ends a dispute. After that, it counts as a tie.
const TIE_AFTER: Duration = Duration::from_secs(1);

const REPAIR: &str = "`quorate repair` on this node gives it the state of the others";

/// A hash does not show whether the nodes have different entries, or only different results.
const UNLESS_FORKED: &str = ", but do not run it if the disk of another node was rolled back: this \
    node may then have the only copy of committed writes, so keep its data directory, and read \
    them from a copy after `quorate recover`";

impl Replica<'_> {
    pub(super) fn last_decided(self) -> Index {
        self.state.applied().max(self.engine.get().status().decided)
    }
}

impl Integrity {
    /// Sets the id of the executable. Nodes with different ones do not compare their values.
    pub(crate) const fn set_build(&mut self, build: u64) {
        self.comparison.set_build(build);
    }

    #[inline]
    pub(crate) fn allowance(&self, state: &GroupState) -> Allowance {
        Allowance {
            confirmed: self.trusts_peers.then(|| self.confirmation.confirmed()),
            batches: match self.needs_confirmation(state) {
                true => self.confirmation.room(state.applied()),
                false => usize::MAX,
            },
            must_advance: self.comparison.target().is_some(),
        }
    }

    pub(crate) fn last_confirmed(&self) -> Index {
        self.confirmation.confirmed().index
    }

    /// Fails if the members cannot compare their states on an operator's request now.
    pub(crate) fn check_comparison(&self, status: &Status) -> Result<(), AdminError> {
        match self.refusal() {
            Some(refusal) => Err(refusal.admin_error()),
            None => self.comparison.check(status),
        }
    }

    /// Returns the index of the next comparison on demand. A job must not apply beyond it.
    pub(crate) const fn comparison_target(&self) -> Option<Index> {
        self.comparison.target()
    }

    /// Returns `true` once, if a comparison on demand needs a checkpoint at the index `applied`.
    #[inline]
    pub(crate) fn reaches_comparison(&mut self, applied: Index) -> bool {
        self.comparison.reach(applied)
    }

    pub(crate) const fn is_compared_at(&self, index: Index) -> bool {
        self.comparison.is_asked_at(index)
    }

    /// Describes the peers whose state differs from this node's, if any do.
    pub(crate) fn difference(&self, status: &Status) -> Option<String> {
        let mut differing = self.confirmation.differing();
        let member = differing.find(|(node, _)| status.others().any(|it| it == *node));
        let history = member.map(|(node, HistoryHash { index, .. })| {
            format!("at index {index}, the history differs between {} and {node}", status.node)
        });
        history.or_else(|| self.comparison.difference(status))
    }

    /// Returns whether the history counts only once a majority has confirmed it.
    #[inline]
    pub(super) fn needs_confirmation(&self, state: &GroupState) -> bool {
        self.trusts_peers && !legacy::lacks_confirmation(state.protocol())
    }

    /// Returns whether history hashes can be compared now. They are unavailable while the state is
    /// lent to a job, or is being replaced by a snapshot.
    #[inline]
    fn can_compare(&self, Replica { state, log, .. }: Replica<'_>) -> bool {
        self.needs_confirmation(state) && !state.is_lent() && !log.is_installing()
    }

    #[inline]
    pub(super) fn compare_histories(&mut self, now: Now, replica: Replica<'_>) {
        if !self.can_compare(replica) {
            return;
        }
        let receivers = replica.checkpoints.exports.as_ref().map_or(&[][..], |it| it.receivers());
        self.confirmation.compare(replica.state, replica.status, receivers, &mut self.actions);
        if self.confirmation.is_in_dispute() {
            self.change(Change::Differs(now));
        } else if !self.condition.is_serving() {
            self.end_dispute();
        }
    }

    #[cold]
    pub(super) fn end_dispute(&mut self) {
        if self.condition.tie().is_some() {
            self.change_note().differs = false;
        }
        self.change(Change::Agrees);
    }

    /// Asks all members for their digests at a future index, if an attempt is due.
    #[cold]
    pub(super) fn attempt_comparison(&mut self, now: Now, replica: Replica<'_>) {
        let storing = replica.checkpoints.schedule.running().map(|running| running.index);
        if let Some(index) = self.comparison.attempt(now, storing, replica.last_decided()) {
            self.actions.extend(PeerMessage::CompareAt(index).to(replica.status.others()));
        }
    }

    /// Reports this node's history hash to its peers, and then acts on their reports.
    #[inline]
    pub(super) fn report_history(&mut self, now: Now, replica: Replica<'_>) {
        if !self.can_compare(replica) {
            return;
        }
        let Replica { state, status, .. } = replica;
        let is_needed = self.gate.is_waiting() || self.confirmation.room(state.applied()) == 0;
        if let Some(report) = self.confirmation.report(now, is_needed, state, status) {
            self.actions.push(report);
        }
        if !self.condition.is_serving() || self.comparison.minority().is_some() {
            self.judge(now, state, status);
        }
    }

    #[cold]
    fn judge(&mut self, now: Now, state: &GroupState, status: &Status) {
        let hashes = self.confirmation.describe(state, status);
        let is_overdue = match &self.condition {
            Condition::Disputed(Dispute::Open { since }) => *since + TIE_AFTER <= now,
            condition => condition.tie().is_some(),
        };
        if self.condition.dispute().is_some()
            && let Some(index) = self.confirmation.outvoted_at(status)
        {
            let cause = format!(
                "this node's history at index {index} differs from the majority's ({hashes}): \
                 {HISTORY_ADVICE}"
            );
            let cause = self.with_consequences(&cause, state) + UNLESS_FORKED;
            self.change(Change::Outvote(index, cause));
        } else if let Some((index, difference)) = self.comparison.minority() {
            self.change(Change::Outvote(*index, format!("{difference}; {REPAIR}")));
        } else if is_overdue {
            if !self.note.differs {
                self.change_note().differs = true;
            }
            let tie = format!(
                "the histories of {} differ, and none has a majority: {hashes}{}; start the other \
                 voters, or stop the node that is wrong, and run `quorate repair` on it",
                self.group, state.departure.after_suspects
            );
            if self.condition.tie().is_none() {
                tracing::error!(target: "quorate::fault", "{} serves nothing: {tie}", status.node);
            }
            self.change(Change::Tie(tie));
        }
    }

    /// Stops the replica, because its history hash (the running hash of all outcomes) differs from
    /// the one that the log records. `cause` describes the difference.
    pub(super) fn diverged(&mut self, cause: String, Replica { state, status, .. }: Replica<'_>) {
        // A node with peers also stores a note of the difference, so that it does not serve this
        // state after a restart.
        if self.keeps_notes && status.has_others() {
            return self.step_aside(state.applied(), self.with_consequences(&cause, state));
        }
        // A single node has no peer to repair from. If the replay has found where the outcomes
        // first differ, advise the operator to run the earlier build, or to accept the new
        // outcomes.
        let way_out = state.departure.first.as_ref().filter(|_| status.is_alone()).map(|other| {
            let (id, consequences) = (other.id(), OtherOutcomes::CONSEQUENCES);
            format!(
                "{other}: {HISTORY_ADVICE}. It is enough to start that version, and to end it with \
                 `Node::close`. Or go on with the outcomes of this program, \
                 after a copy of the data: add the override \"{id}\" to the file CONSENT in the \
                 data directory, or pass it to `NodeBuilder::accept_other_outcomes`; with `App`, or with custom \
                 shards, run `quorate recover --accept-other-outcomes {id}`. {consequences}"
            )
        });
        self.fail(FaultKind::Diverged, way_out.unwrap_or(cause));
    }

    /// Stops the replica, and keeps a restart from serving the state at `index`.
    #[cold]
    pub(super) fn step_aside(&mut self, index: Index, cause: String) {
        let note = self.change_note();
        (note.differs, note.outvoted) = (true, Some((index, cause.clone())));
        self.fail(FaultKind::Diverged, cause);
    }

    /// Extends the message `cause` with which answers the differing history may have affected.
    fn with_consequences(&self, cause: &str, state: &GroupState) -> String {
        let first = self.confirmation.confirmed().index.max(state.witnessed()) + 1;
        let (first, last) = (state.position_of(first, 0), state.applied());
        format!(
            "{cause}. Its answers from {first} to the end of batch {last} may have been wrong{}; \
             {REPAIR}",
            state.departure.after_suspects
        )
    }
}
