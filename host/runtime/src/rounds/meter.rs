//! Measures the rounds of a node. A *round* is one pass of the event loop, and a *turn* is the work
//! of one group in it.
//!
//! The results go into the status cache, which each turn locks anyway. A turn reads the clock once,
//! and only if it has applied frames or answered a call.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_host_core::Answer;
use quorate_replicator::{Clock, Histogram, Metrics, NodeId};

use crate::peers::snapshots::SnapshotReport;
use crate::rounds::group_slot::GroupSlot;
use crate::rounds::peer_reports::Report;
use crate::threads::command::ForGroup;
use crate::threads::shared::Shared;
use crate::threads::waiters::Waiters;

/// The measurements that span several steps of a round, or several rounds.
#[derive(Debug)]
pub(crate) struct Meter {
    shared: Arc<Shared>,
    clock: Arc<dyn Clock>,
    /// When the first proposal of this round was made.
    first_proposal: Option<Duration>,
    /// When each running checkpoint began, by group.
    checkpoints: BTreeMap<usize, Duration>,
    /// When the last job of a group began, until the turn after its end.
    jobs: BTreeMap<usize, Duration>,
}

impl Meter {
    pub(crate) const fn new(shared: Arc<Shared>, clock: Arc<dyn Clock>) -> Self {
        Self {
            shared,
            clock,
            first_proposal: None,
            checkpoints: BTreeMap::new(),
            jobs: BTreeMap::new(),
        }
    }

    pub(crate) fn job_started(&mut self, now: Duration, group: usize) {
        self.jobs.insert(group, now);
    }

    /// Records a proposal whose call started at `began`. Only the first proposal of a round is
    /// kept.
    #[inline]
    pub(crate) fn proposal(&mut self, began: Duration) {
        self.first_proposal.get_or_insert(began);
    }

    /// Updates the checkpoint and snapshot metrics if `command` reports the end of such work. `now`
    /// is when the current round began.
    #[inline]
    pub(crate) fn command(&mut self, now: Duration, group: usize, command: &ForGroup) {
        if let ForGroup::Checkpointed(..)
        | ForGroup::ExportFailed(_)
        | ForGroup::Snapshot(_)
        | ForGroup::Installed(_) = command
        {
            self.background_work(now, group, command);
        }
    }

    #[cold]
    fn background_work(&mut self, now: Duration, group: usize, report: &ForGroup) {
        let metrics = &mut self.shared.status_cache().metrics;
        match report {
            ForGroup::Checkpointed(_, Ok(())) => {
                record_between(&mut metrics.checkpoints, self.checkpoints.remove(&group), now);
            }
            ForGroup::Snapshot(SnapshotReport::Sent { outcome, .. }) => match outcome {
                Ok(()) => metrics.snapshots_sent += 1,
                Err(_) => metrics.snapshots_failed += 1,
            },
            ForGroup::ExportFailed(_) => metrics.snapshots_failed += 1,
            ForGroup::Installed(Ok(_)) => metrics.snapshots_installed += 1,
            _ => {}
        }
    }

    pub(crate) fn peer(&self, node: NodeId, report: Report) {
        let mut status_cache = self.shared.status_cache();
        let peer = status_cache.metrics.peers.entry(node).or_default();
        match report {
            Report::Alive(is_alive) => {
                peer.is_alive = is_alive;
                peer.outages += u64::from(!is_alive);
            }
            Report::Gone => peer.hints += 1,
            Report::Overdue => {}
        }
    }

    /// Measures a turn of the round that began at `now`, before its effects are performed.
    pub(crate) fn turn(
        &mut self,
        now: Duration,
        group: usize,
        slot: &GroupSlot,
        metrics: &mut Metrics,
    ) {
        slot.core.update_metrics(&mut metrics.groups[group]);
        if slot.effects.checkpoint.is_some() {
            self.checkpoints.insert(group, now);
        }
        let (times, stages) = (slot.core.turn_times(), &mut metrics.stages);
        record_between(&mut stages.inbox, self.first_proposal.take(), now);
        record(&mut stages.batch, times.batch);
        record(&mut stages.commit, times.commit);
        record(&mut stages.forward, times.forward);
        if times.has_applied || !slot.effects.answers.is_empty() {
            let ended = self.clock.now();
            let began = times.has_applied.then(|| self.jobs.remove(&group).unwrap_or(now));
            record_between(&mut stages.apply, began, ended);
            record_answers(&slot.effects.answers, ended, metrics);
        }
    }
}

/// Times the first proposal and the first read that a turn has answered, and counts the failures.
fn record_answers(answers: &[Answer<Waiters>], ended: Duration, metrics: &mut Metrics) {
    let (mut proposal, mut read) = (None, None);
    for answer in answers {
        match answer {
            Answer::Propose(to, Ok(_)) => proposal = proposal.or(Some(to.began)),
            Answer::ProposeMany(to, Ok(_)) => proposal = proposal.or(Some(to.began)),
            Answer::Propose(_, Err(_)) | Answer::ProposeMany(_, Err(_)) => {
                metrics.proposals_failed += 1;
            }
            Answer::Read(to, _) => read = read.or(Some(to.began)),
            _ => {}
        }
    }
    record_between(&mut metrics.proposals, proposal, ended);
    record_between(&mut metrics.reads, read, ended);
}

#[inline]
fn record_between(histogram: &mut Histogram, began: Option<Duration>, ended: Duration) {
    record(histogram, began.map(|began| ended.saturating_sub(began)));
}

#[inline]
fn record(histogram: &mut Histogram, duration: Option<Duration>) {
    if let Some(duration) = duration {
        histogram.record(duration);
    }
}
