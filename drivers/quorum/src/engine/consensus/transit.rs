//! The wait for a large batch that is still on the wire.
//!
//! ```text
//!   proposer --- notice: the signed proposal alone, urgent ---> validator holds its timeouts
//!            === the proposal with its batch ================> validator votes
//!            <-- probe, while the batch is missing ----------
//!            === reply, behind the batch ====================> the batch is lost: the wait ends
//! ```
//!
//! A validator waits up to `timeout_max` while the proposer is alive. Time that the size of the
//! batch does not explain becomes a *debt* of that proposer, which shortens the next waits. A
//! proposer that sends nothing, or trickles, can thus waste only a tenth of the time.

use std::collections::BTreeMap;
use std::time::Duration;

use quorate_certificate::ValueId;
use quorate_driver_api::{Now, Output};
use quorate_replicator::{LogTime, NodeId};

use crate::config::Timing;
use crate::engine::send::{self, DEBT_FACTOR, transfer_time};
use crate::engine::view::View;
use crate::message;
use crate::tendermint::Proposed;

#[derive(Debug, Default)]
pub(super) struct Transit {
    /// The last notice of each proposer at this height.
    notices: BTreeMap<u64, Notice>,
    /// When the debt of each proposer expires.
    debts: BTreeMap<u64, Now>,
    /// The last batch that each proposer has named before this node could check it, and the local
    /// log time then. It may be for the next height.
    announced: BTreeMap<NodeId, (ValueId, Option<LogTime>)>,
}

#[derive(Debug)]
struct Notice {
    proposed: Proposed,
    at: Now,
    /// The local log time at that moment.
    clock: Option<LogTime>,
    /// The end of the wait.
    until: Now,
    probed_at: Now,
    is_settled: bool,
    has_held_prevotes: bool,
}

impl Transit {
    /// Records a notice, which may be this node's own.
    pub(super) fn on_notice(
        &mut self,
        proposed: Proposed,
        clock: Option<LogTime>,
        timing: &Timing,
        view: &View,
    ) {
        let (Proposed { proposer, round, .. }, now) = (proposed, view.now);
        if self.notices.get(&proposer).is_some_and(|known| known.proposed.round >= round) {
            return;
        }
        self.settle(proposer, 0, timing, view);
        let debt = self.debts.get(&proposer).map(|end| end.saturating_sub(now) / DEBT_FACTOR);
        // If correct proposers fail too, the links are slower than the debts assume.
        let debt = debt.filter(|_| !view.outlasts_faulty_proposers(round)).unwrap_or_default();
        let (until, is_settled) =
            (now + timing.longest.saturating_sub(debt), proposer == view.node.number());
        self.notices.insert(
            proposer,
            Notice {
                proposed,
                at: now,
                clock,
                until,
                probed_at: now,
                is_settled,
                has_held_prevotes: false,
            },
        );
    }

    /// Ends the wait for a proposer that has sent a batch of this size, and adds to its debt.
    pub(super) fn settle(&mut self, proposer: u64, bytes: usize, timing: &Timing, view: &View) {
        let Some(notice) = self.notices.get_mut(&proposer).filter(|it| !it.is_settled) else {
            return;
        };
        notice.is_settled = true;
        let peers = view.validators().validators().len() - 1;
        let explained = notice.at + timing.propose + transfer_time(bytes * peers);
        let excess = view.now.min(notice.until).saturating_sub(explained);
        let end = self.debts.entry(proposer).or_default();
        *end = (view.now.max(*end) + excess * DEBT_FACTOR)
            .min(view.now + timing.longest * DEBT_FACTOR);
    }

    /// Asks the proposer of `round` about a batch that is still missing, at intervals.
    pub(super) fn probe(&mut self, round: u32, timing: &Timing, view: &View, out: &mut Output) {
        if self.awaits(round, view.now)
            && let Some(notice) = self.notices.values_mut().find(|it| it.proposed.round == round)
            && view.now >= notice.probed_at + timing.rebroadcast
        {
            notice.probed_at = view.now;
            let to = vec![NodeId::new(notice.proposed.proposer)];
            send::urgent(to, message::probe(&view.chain, view.next(), round, true), out);
        }
    }

    /// Handles a probe, or the reply to one.
    pub(super) fn on_probe(
        &mut self,
        from: NodeId,
        (height, round, asks): (u64, u32, bool),
        timing: &Timing,
        view: &View,
        out: &mut Output,
    ) {
        let is_sender = |it: &Notice| it.proposed.proposer == from.number();
        if asks && !view.congested.contains(&from) {
            send::large(vec![from], message::probe(&view.chain, height, round, false), out);
        } else if !asks && height == view.next() && self.of_round(round).is_some_and(is_sender) {
            self.settle(from.number(), 0, timing, view);
        }
    }

    fn of_round(&self, round: u32) -> Option<&Notice> {
        self.notices.values().find(|it| it.proposed.round == round)
    }

    pub(super) fn has_notice(&self, round: u32) -> bool {
        self.of_round(round).is_some()
    }

    /// Returns whether this node still waits for the batch of `round`.
    pub(super) fn awaits(&self, round: u32, now: Now) -> bool {
        self.of_round(round).is_some_and(|it| !it.is_settled && now < it.until)
    }

    /// Returns for how long the batch of `round` has been missing.
    pub(super) fn missing_for(&self, round: u32, now: Now) -> Option<Duration> {
        Some(now - self.of_round(round).filter(|it| !it.is_settled)?.at)
    }

    /// Returns how much longer to wait for prevotes, once in a round. Other validators may get the
    /// batch later than this one.
    pub(super) fn hold_prevotes(&mut self, round: u32, now: Now) -> Option<Duration> {
        let notice = self.notices.values_mut().find(|it| it.proposed.round == round)?;
        let is_first = !std::mem::replace(&mut notice.has_held_prevotes, true);
        is_first.then_some((now - notice.at).min(notice.until.checked_sub(now)?))
    }

    /// Returns the local log time at which a batch was announced. Its content was fixed by then.
    pub(super) fn announced_at(&self, value: &ValueId) -> Option<LogTime> {
        match self.announced.values().find(|(known, _)| known == value) {
            Some((_, clock)) => *clock,
            None => self.notices.values().find(|it| it.proposed.value == *value)?.clock,
        }
    }

    pub(super) fn announce(&mut self, from: NodeId, value: ValueId, clock: Option<LogTime>) {
        if self.announced.get(&from).is_none_or(|(known, _)| *known != value) {
            self.announced.insert(from, (value, clock));
        }
    }

    pub(super) fn forget(&mut self, node: NodeId) {
        self.announced.remove(&node);
    }

    pub(super) fn end_height(&mut self, timing: &Timing, view: &View) {
        while let Some(&proposer) = self.notices.keys().next() {
            self.settle(proposer, 0, timing, view);
            self.notices.remove(&proposer);
        }
        self.debts.retain(|_, end| *end > view.now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::QuorumConfig;
    use crate::engine::testing::first_of_four;

    /// Returns how many of 100 seconds a proposer wastes, if each batch of this size takes four.
    fn seconds_waited(bytes: usize) -> usize {
        let (mut transit, mut view) = (Transit::default(), first_of_four());
        let timing = QuorumConfig::default().check().unwrap();
        let proposed = Proposed { round: 0, pol_round: None, value: [1; 32], proposer: 2 };
        let waits = |second: &u64| {
            transit.on_notice(proposed, None, &timing, &view);
            view.now = Duration::from_secs(*second);
            let waits = transit.awaits(0, view.now);
            if second.is_multiple_of(4) {
                transit.settle(2, bytes, &timing, &view);
                transit.end_height(&timing, &view);
            }
            waits
        };
        (1..=100).filter(waits).count()
    }

    #[test]
    fn only_a_proposer_above_the_minimum_rate_is_awaited_for_ever() {
        assert_eq!(seconds_waited(1 << 20), 100);
        assert!(seconds_waited(send::NOTICE_FROM_BYTES) < 20);
    }
}
