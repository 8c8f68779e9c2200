//! Finds out up to which index a majority of the voters has the same history as this node.
//!
//! Members report their history hashes to each other, beside the writes. An index is *confirmed*
//! once a majority has this node's hash there.
//!
//! 1. A proposer puts only a confirmed hash into the log, so the log sides with the majority.
//! 2. It stays near enough to that hash for every node to check it.
//! 3. A node stores a checkpoint only at a confirmed index.
//! 4. A node that differs from a voter at an index that is not confirmed is *in dispute*, and
//!    serves nothing. If a majority shares another hash, it is *outvoted*.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use quorate_driver_api::{HistoryHash, Now};
use quorate_replicator::{NodeId, planted};
use quorate_storage::Index;

use super::Action;
use super::peer_message::PeerMessage;
use crate::state::GroupState;
use crate::state::history::RECENT_MAX;
use crate::status::Status;
use crate::time::deadline::sooner;

/// Busy nodes report at the multiples of this, so that their reports have the same indexes.
const REPORT_STEP: Index = 32;

/// How long a node waits for further batches before it reports its last one.
const REPORT_DELAY: Duration = Duration::from_millis(100);

/// How soon a node asks again. Reports can be lost.
const ASK_INTERVAL: Duration = Duration::from_millis(100);

/// A running peer that leaves this many questions in a row unanswered counts as down. It may have
/// lost its disk, or receive nothing.
const UNANSWERED_MAX: u8 = 10;

/// How many batches a proposer may be ahead of the confirmed index.
const UNCONFIRMED_MAX: usize = RECENT_MAX * 3 / 4;

/// How many reports of a peer that is ahead wait for their index.
const PENDING_MAX: usize = 8;

#[derive(Debug)]
pub(super) struct Confirmation {
    confirmed: HistoryHash,
    peers: BTreeMap<NodeId, Peer>,
    /// The last index that this node has reported to all.
    reported: Index,
    /// When to report, or to ask again.
    report_at: Option<Now>,
    /// The earliest time at which this node may ask its peers for their hashes ahead of
    /// `report_at`.
    may_ask_at: Now,
    /// The lowest index of a report that is not compared yet. Other changes set it to 0, to force a
    /// comparison.
    compare_at: Option<Index>,
    /// The lowest index at which a voter is known to differ.
    differs_at: Option<Index>,
}

#[derive(Debug, Default)]
struct Peer {
    /// The peer's reports for indexes that this node has not applied yet, and whether each asks for
    /// an answer.
    pending: VecDeque<(HistoryHash, bool)>,
    agrees_up_to: Index,
    /// The first index at which the peer is known to differ, and its last report.
    differs: Option<(Index, HistoryHash)>,
    /// How often this node has asked the peer for its hash since the peer's last report.
    unanswered: u8,
    is_stateless: bool,
    is_up: bool,
}

impl Confirmation {
    pub(super) const fn new() -> Self {
        Self {
            confirmed: HistoryHash { index: 0, history: [0; 32] },
            peers: BTreeMap::new(),
            reported: 0,
            report_at: None,
            may_ask_at: Now::ZERO,
            compare_at: None,
            differs_at: None,
        }
    }

    pub(super) const fn confirmed(&self) -> HistoryHash {
        self.confirmed
    }

    /// Returns how many batches may follow the one at `applied`.
    #[inline]
    pub(super) fn room(&self, applied: Index) -> usize {
        let ahead =
            usize::try_from(applied.saturating_sub(self.confirmed.index)).unwrap_or(usize::MAX);
        if self.is_in_dispute() { 0 } else { UNCONFIRMED_MAX.saturating_sub(ahead) }
    }

    #[inline]
    pub(super) fn is_in_dispute(&self) -> bool {
        planted!(TieIgnored, return false);
        self.differs_at.is_some_and(|index| index > self.confirmed.index)
    }

    pub(super) fn receive(&mut self, from: NodeId, report: HistoryHash, asks: bool) {
        let peer = self.peers.entry(from).or_default();
        peer.pending.truncate(PENDING_MAX - 1);
        peer.pending.push_back((report, asks));
        (peer.is_stateless, peer.unanswered, self.compare_at) = (false, 0, Some(0));
    }

    pub(super) fn set_stateless(&mut self, node: NodeId) {
        self.peers.insert(node, Peer { is_stateless: true, is_up: true, ..Peer::default() });
        self.compare_at = Some(0);
    }

    pub(super) fn set_up(&mut self, node: NodeId, is_up: bool) {
        let peer = self.peers.entry(node).or_default();
        (peer.is_up, peer.unanswered) = (is_up, 0);
        self.compare_at = Some(0);
    }

    /// Forgets the comparisons of the state that a snapshot has replaced.
    pub(super) fn installed(&mut self) {
        self.peers.values_mut().for_each(|peer| (peer.agrees_up_to, peer.differs) = (0, None));
        (self.reported, self.report_at, self.differs_at) = (0, None, None);
    }

    /// Compares the reports that have become due. The state must not be lent to a job. `receivers`
    /// are the nodes that wait for an export of this node's state.
    #[inline]
    pub(super) fn compare(
        &mut self,
        state: &GroupState,
        status: &Status,
        receivers: &[NodeId],
        actions: &mut Vec<Action>,
    ) {
        let is_alone = status.voters() == [status.node];
        planted!(OwnHashConfirmed, is_alone = true);
        self.confirm(if is_alone { state.applied() } else { state.witnessed() }, state);
        if self.compare_at.is_some_and(|index| index <= state.applied()) {
            self.compare_reports(state, status, actions);
            self.confirm(self.agreed(state.applied(), status, receivers), state);
        }
    }

    #[inline]
    fn confirm(&mut self, index: Index, state: &GroupState) {
        if index > self.confirmed.index
            && let Some(hash) = state.history_at(index)
        {
            self.confirmed = hash;
        }
    }

    #[cold]
    fn compare_reports(&mut self, state: &GroupState, status: &Status, actions: &mut Vec<Action>) {
        for (node, peer) in &mut self.peers {
            for (report, asks) in std::mem::take(&mut peer.pending) {
                if report.index > state.applied() {
                    peer.pending.push_back((report, asks));
                    continue;
                }
                let own = state.history_at(report.index);
                own.into_iter().for_each(|own| peer.compare(report, own));
                if asks {
                    actions.extend(
                        message(own.unwrap_or_else(|| state.history_hash()), false).to([*node]),
                    );
                }
            }
        }
        self.peers.retain(|node, peer| peer.is_up || status.others().any(|it| it == *node));
        let pending = self.peers.values().flat_map(|peer| &peer.pending);
        self.compare_at = pending.map(|(report, _)| report.index).min();
        self.differs_at = self.voters(status).filter_map(|(_, it)| Some(it.differs?.0)).min();
    }

    fn voters<'a>(
        &'a self,
        status: &'a Status,
    ) -> impl Iterator<Item = (NodeId, &'a Peer)> + Clone {
        status.voters().iter().filter_map(|node| Some((*node, self.peers.get(node)?)))
    }

    /// Returns the index up to which a majority agrees with this node.
    fn agreed(&self, applied: Index, status: &Status, receivers: &[NodeId]) -> Index {
        // A voter that has no state, or waits for this leader's export, will adopt the state that
        // it is sent. Count it as agreeing up to the index at which all other running voters agree.
        let takes_state = |(node, peer): &(NodeId, &Peer)| {
            peer.is_stateless
                || status.leads_others() && receivers.contains(node) && peer.differs.is_none()
        };
        let voters = self.voters(status);
        let witnesses = voters.clone().filter(|voter| voter.1.may_report() && !takes_state(voter));
        let undisputed = witnesses.map(|(_, peer)| peer.agrees_up_to).fold(applied, Index::min);
        let agrees = |voter: (NodeId, &Peer)| {
            if voter.1.is_up && takes_state(&voter) { undisputed } else { voter.1.agrees_up_to }
        };
        let own = status.voters().contains(&status.node).then_some(applied);
        let mut indexes: Vec<_> = voters.map(agrees).chain(own).collect();
        indexes.sort_unstable();
        indexes.into_iter().nth_back(status.voters().len() / 2).unwrap_or(0)
    }

    /// Returns the action that reports this node's history hash, if a report is due. `is_needed`
    /// means that work is waiting for a confirmation, so the node asks its peers sooner.
    #[inline]
    pub(super) fn report(
        &mut self,
        now: Now,
        is_needed: bool,
        state: &GroupState,
        status: &Status,
    ) -> Option<Action> {
        let applied = state.applied();
        let is_open = self.confirmed.index < applied;
        if !is_open && self.reported == applied || !status.has_others() {
            self.report_at = None;
            return None;
        }
        let is_needed = is_open && (is_needed || self.is_in_dispute());
        let at = *self.report_at.get_or_insert(now + REPORT_DELAY);
        self.report_at = sooner(Some(at), is_needed.then_some(self.may_ask_at));
        let step = applied - applied % REPORT_STEP;
        let (index, asks) = match self.report_at {
            Some(at) if at <= now => (applied, is_needed || self.reported == applied),
            _ if step > self.reported => (step, false),
            _ => return None,
        };
        if asks {
            // The voters may have changed.
            (self.may_ask_at, self.compare_at) = (now + ASK_INTERVAL, Some(0));
            self.peers.values_mut().for_each(|it| it.unanswered = it.unanswered.saturating_add(1));
        }
        (self.reported, self.report_at) = (index, Some(now + REPORT_DELAY));
        message(state.history_at(index)?, asks).to(status.others())
    }

    /// Like [`report`](Self::report), for a node that waits for a snapshot.
    pub(super) fn report_stateless(&mut self, now: Now, status: &Status) -> Option<Action> {
        if self.report_at.is_some_and(|at| now < at) {
            return None;
        }
        self.report_at = Some(now + ASK_INTERVAL);
        PeerMessage::Stateless.to(status.others())
    }

    pub(super) const fn wake_at(&self) -> Option<Now> {
        self.report_at
    }

    /// Returns an index at which a majority of the voters shares another hash.
    pub(super) fn outvoted_at(&self, status: &Status) -> Option<Index> {
        let reports = self.voters(status).filter_map(|(_, peer)| Some(peer.differs?.1));
        let is_shared =
            |one: &HistoryHash| status.is_majority(reports.clone().filter(|it| it == one).count());
        reports.clone().find(is_shared).map(|report| report.index)
    }

    /// Returns the peers that differ, each with its last report.
    pub(super) fn differing(&self) -> impl Iterator<Item = (NodeId, HistoryHash)> {
        self.peers.iter().filter_map(|(node, peer)| Some((*node, peer.differs?.1)))
    }

    /// Says which voter has which hash.
    pub(super) fn describe(&self, state: &GroupState, status: &Status) -> String {
        let own = state.history_hash();
        let of_voter = |node: &NodeId| {
            let hash = match self.peers.get(node) {
                Some(Peer { differs: Some((_, report)), .. }) => *report,
                Some(peer) if peer.agrees_up_to == own.index => own,
                _ if *node == status.node => own,
                _ => return format!("{node} has not reported"),
            };
            let [a, b, c, d, ..] = hash.history;
            format!("{node} has {:08x} at index {}", u32::from_be_bytes([a, b, c, d]), hash.index)
        };
        status.voters().iter().map(of_voter).collect::<Vec<_>>().join(", ")
    }
}

impl Peer {
    const fn may_report(&self) -> bool {
        self.is_up && (self.unanswered <= UNANSWERED_MAX || self.differs.is_some())
    }

    fn compare(&mut self, report: HistoryHash, own: HistoryHash) {
        if report == own {
            self.agrees_up_to = self.agrees_up_to.max(report.index);
            // The peer has replayed its log with another result, or has been repaired.
            self.differs.take_if(|(first, _)| *first <= report.index);
        } else {
            if self.agrees_up_to >= report.index {
                self.agrees_up_to = 0;
            }
            let first = self.differs.map_or(report.index, |(first, _)| first.min(report.index));
            self.differs = Some((first, report));
        }
    }
}

const fn message(HistoryHash { index, history }: HistoryHash, asks: bool) -> PeerMessage {
    PeerMessage::History { index, hash: history, asks }
}

#[cfg(test)]
mod tests {
    use quorate_driver_api::Engine as _;
    use quorate_replicator::GroupId;

    use super::*;
    use crate::testing::{Recorder, node, state_at};

    const APPLIED: Index = 5;
    const RECEIVER: NodeId = NodeId::new(2);
    const THIRD: NodeId = NodeId::new(3);

    /// Node 1 of three running voters. It needs a confirmation for the export that node 2 awaits.
    struct Leader {
        confirmation: Confirmation,
        state: GroupState,
        status: Status,
        now: Now,
    }

    impl Leader {
        fn new() -> Self {
            let (mut engine, _) = Recorder::new();
            engine.status.members = vec![node(1), RECEIVER, THIRD];
            engine.status.proposer = Some(node(1));
            let mut status =
                Status::new(GroupId::new(0), node(1), "test", engine.status(), Now::ZERO);
            status.refresh(Now::ZERO, &engine, &mut Vec::new());
            let mut confirmation = Confirmation::new();
            status.others().for_each(|peer| confirmation.set_up(peer, true));
            Self { confirmation, state: state_at(APPLIED), status, now: Now::ZERO }
        }

        fn confirmed(&mut self) -> Index {
            self.confirmation.compare(&self.state, &self.status, &[RECEIVER], &mut Vec::new());
            self.confirmation.confirmed().index
        }

        /// Asks so many times, and returns the confirmed index.
        fn ask(&mut self, times: u8) -> Index {
            for _ in 0..times {
                self.now += ASK_INTERVAL;
                self.confirmation.report(self.now, true, &self.state, &self.status).unwrap();
                self.confirmed();
            }
            self.confirmed()
        }

        fn hear_agreement(&mut self, from: NodeId, index: Index) {
            self.confirmation.receive(from, self.state.history_at(index).unwrap(), false);
        }

        fn hear_difference(&mut self, from: NodeId, index: Index) {
            self.confirmation.receive(from, HistoryHash { index, history: [7; 32] }, false);
        }
    }

    #[test]
    fn receiver_counts_only_once_the_running_voter_agrees() {
        let mut leader = Leader::new();
        assert_eq!(leader.ask(UNANSWERED_MAX), 0);
        leader.hear_agreement(THIRD, APPLIED);
        assert_eq!(leader.confirmed(), APPLIED);
    }

    #[test]
    fn receiver_counts_if_the_third_voter_is_down_or_never_answers() {
        let mut leader = Leader::new();
        leader.confirmation.set_up(THIRD, false);
        assert_eq!(leader.confirmed(), APPLIED);
        assert_eq!(Leader::new().ask(UNANSWERED_MAX + 1), APPLIED);
    }

    #[test]
    fn voter_that_lags_but_reports_keeps_its_say() {
        let mut leader = Leader::new();
        for index in 1..APPLIED {
            leader.hear_agreement(THIRD, index);
            assert_eq!(leader.ask(UNANSWERED_MAX), index);
        }
    }

    #[test]
    fn voter_that_differs_is_not_outwaited() {
        let mut leader = Leader::new();
        leader.hear_agreement(THIRD, 2);
        leader.hear_difference(THIRD, 3);
        assert_eq!(leader.ask(u8::MAX), 2);
        assert!(leader.confirmation.is_in_dispute());
    }

    #[test]
    fn receiver_that_differs_does_not_count() {
        let mut leader = Leader::new();
        leader.confirmation.set_up(THIRD, false);
        leader.hear_difference(RECEIVER, 3);
        assert_eq!(leader.ask(u8::MAX), 0);
    }
}
