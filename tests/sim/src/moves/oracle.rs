//! Checks one namespace against a copy that never moves.

use std::collections::HashSet;
use std::ops::Range;

use bytes::Bytes;
use quorate_replicator::{Batch, GroupId, LogTime, Outcomes, Route, ShardKey, StateMachine};
use quorate_shard::kv::{Change, Changes, Scan};
use quorate_shard::{ShardMachine, Shards, envelope};

use super::machines::{self, Machines};
use super::report::MovesReport;
use crate::violation::{Checked, violation};

/// The operation kind of the steps of a move.
const STEP_KIND: u16 = 130;

/// The copy retains every change of a run.
const HISTORY_BYTES: u64 = 1 << 30;

#[derive(Debug)]
pub(super) struct Oracle {
    pub(super) shard: ShardKey,
    machine: ShardMachine,
    copy: Shards,
    /// The group that serves the namespace, or did so last.
    owner: GroupId,
    /// The owner's log time at its last batch, or `None` while no group serves.
    owner_time: Option<LogTime>,
    /// The namespace's log time, which passes only while a group serves it.
    time: LogTime,
    /// The payloads that were applied. Clients never use one twice.
    pub(super) applied: HashSet<Bytes>,
    /// All changes of keys, in order.
    changes: Vec<Change>,
}

impl Oracle {
    pub(super) fn new(shard: ShardKey, home: GroupId) -> Self {
        let (machine, copy) = machines::builder().history_bytes(HISTORY_BYTES).build();
        let (time, applied, changes) = (LogTime::ZERO, HashSet::new(), Vec::new());
        Self { shard, machine, copy, owner: home, owner_time: Some(time), time, applied, changes }
    }

    pub(super) fn revision(&self) -> u64 {
        self.copy.kv().revision(&self.shard).expect("it is in memory")
    }

    /// Returns the oldest revision from which every group must have kept the changes.
    pub(super) fn listed_from(&self) -> u64 {
        let oldest = self.copy.read(&self.shard, |view| view.changes_oldest());
        oldest.expect("it is in memory").unwrap_or(1)
    }

    /// Returns the changes of keys in a range of revisions.
    pub(super) fn changes(&self, revisions: Range<u64>) -> &[Change] {
        let index = |revision| self.changes.partition_point(|it| it.revision < revision);
        &self.changes[index(revisions.start)..index(revisions.end.max(revisions.start))]
    }

    /// Records the changes from revision `from` on. A batch has less than a page of them.
    fn record_changes(&mut self, from: u64) {
        match self.copy.kv().changes(&self.shard, from, b"", usize::MAX) {
            Ok(Changes::Changes { changes, .. }) => self.changes.extend(changes),
            // The history begins with the first change of a watched table.
            Ok(Changes::Compacted { oldest }) => self.record_changes(oldest),
            other => unreachable!("it is in memory, but returns {other:?}"),
        }
    }

    /// Checks a new batch. `node` has applied all batches of all groups, and this one last.
    pub(super) fn check(
        &mut self,
        batch: &Batch<'_>,
        outcomes: &Outcomes,
        node: &Machines,
        report: &mut MovesReport,
    ) -> Checked {
        self.check_operations(batch, outcomes, report)?;
        self.check_owner(batch.log_time, node, report)?;
        let (real, copy) = (node.shards.kv(), self.copy.kv());
        let (found, expected) =
            (real.scan(&self.shard, &Scan::all()), copy.scan(&self.shard, &Scan::all()));
        if found != expected {
            return violation(format!("{} is {found:?}, expected {expected:?}", self.shard));
        }
        let size = |shards: &Shards| shards.read(&self.shard, |view| view.state_bytes());
        if size(&node.shards) != size(&self.copy) {
            return violation(format!("{} has gained or lost rows or changes", self.shard));
        }
        Ok(())
    }

    fn check_operations(
        &mut self,
        batch: &Batch<'_>,
        outcomes: &Outcomes,
        report: &mut MovesReport,
    ) -> Checked {
        let (group, mut frames, mut replies) = (batch.group, Vec::new(), Vec::new());
        for (item, reply) in batch.frames.iter().zip(outcomes.replies()) {
            let is_step = envelope::open_op(&item.frame.payload).is_ok_and(|it| it.0 == STEP_KIND);
            if item.frame.shard != self.shard || is_step {
                continue;
            }
            if !self.applied.insert(item.frame.payload.clone()) {
                return violation(format!("an operation on {} was applied twice", self.shard));
            }
            report.writes += 1;
            frames.push(item.clone());
            replies.push(reply.clone());
        }
        let mut expected = Outcomes::default();
        if let Some(before) = self.owner_time.filter(|_| self.owner == group) {
            self.time = self.time.plus_ms(batch.log_time.as_ms() - before.as_ms());
            self.owner_time = Some(batch.log_time);
            let from = self.revision() + 1;
            expected.set_protocol(outcomes.protocol());
            let batch = Batch { log_time: self.time, frames: &frames, ..*batch };
            self.machine.apply(&batch, &mut expected);
            self.record_changes(from);
        }
        let expected = expected.replies();
        if replies != expected {
            let shard = &self.shard;
            return violation(format!("{group} replied {replies:?} in {shard}, not {expected:?}"));
        }
        Ok(())
    }

    /// Checks that exactly one group serves the namespace, or holds it for a move.
    fn check_owner(&mut self, now: LogTime, node: &Machines, report: &mut MovesReport) -> Checked {
        let serving = node.serving(&self.shard);
        match (&serving[..], node.route(&self.shard), self.owner_time) {
            ([], Route::Moving { from, .. }, _) if from == self.owner => self.owner_time = None,
            (&[group], Route::Settled(routed), Some(_)) if [group, routed] == [self.owner; 2] => {}
            (&[group], Route::Settled(routed), None) if group == routed => {
                *if group == self.owner { &mut report.cancelled } else { &mut report.moves } += 1;
                (self.owner, self.owner_time) = (group, Some(now));
            }
            (_, route, _) => {
                let Self { shard, owner, .. } = self;
                return violation(format!(
                    "{shard} was in {owner}; now {serving:?} serve it, and its route is {route:?}"
                ));
            }
        }
        Ok(())
    }
}
