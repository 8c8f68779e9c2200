//! Invariants checked after every turn of every node.

use std::collections::BTreeMap;

use quorate_driver_api::{DecodedBatch, Placed};
use quorate_replicator::{GroupStatus, LogTime, NodeId};
use quorate_storage::{Body, Entry, Index, Seal, Tag};

use crate::copies::Copies;
use crate::violation::{Checked, violation};

/// How far log time may outrun the clocks because of rounding.
const ROUNDED_MS: u64 = 2;

/// The history of the whole group, across all nodes and restarts.
#[derive(Debug, Default)]
pub(super) struct Invariants {
    /// The leader of each term.
    leaders: BTreeMap<u64, NodeId>,
    /// The entry first reported as decided at each index, with the reporter's term if it led.
    decided: BTreeMap<Index, (Tag, Option<u64>)>,
    pub(super) newest: Index,
    /// The first node to store a checkpoint at each index, and the seal of that checkpoint.
    checkpoints: BTreeMap<Index, (NodeId, Seal)>,
    /// The reading of the fastest clock when each undecided batch was proposed.
    placed: BTreeMap<(Index, Tag), LogTime>,
    /// The latest log time, and the reading of the fastest clock when it was assigned.
    log_time: (LogTime, LogTime),
}

/// The last status that a node has reported since it started.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LastStatus {
    term: u64,
    committed: Index,
    applied: Index,
    log_time: u64,
    protocol: u64,
}

impl Invariants {
    /// Checks that each term has at most one leader.
    pub(super) fn leads(&mut self, node: NodeId, term: u64) -> Checked {
        let known = *self.leaders.entry(term).or_insert(node);
        if known != node {
            return violation(format!("{known} and {node} both led in term {term}"));
        }
        Ok(())
    }

    /// Returns the number of terms that had a leader.
    pub(super) fn terms(&self) -> u64 {
        self.leaders.len() as u64
    }

    /// Checks that all nodes decide the same entry at `index`. Returns `true` for the first report.
    pub(super) fn delivered(
        &mut self,
        node: NodeId,
        index: Index,
        tag: Tag,
        leads: Option<u64>,
    ) -> Checked<bool> {
        if let Some((known, _)) = self.decided.get(&index) {
            if *known != tag {
                return violation(format!("{node} decided a conflicting entry at {index}"));
            }
            return Ok(false);
        }
        if index != self.newest + 1 {
            return violation(format!(
                "{node} decided {index} before any node decided the previous index"
            ));
        }
        self.newest = index;
        self.decided.insert(index, (tag, leads));
        Ok(true)
    }

    /// Returns whether a leader of a term before `term` has decided `index`.
    pub(super) fn was_decided_before(&self, index: Index, term: u64) -> bool {
        self.decided.get(&index).is_some_and(|(_, leads)| leads.is_some_and(|it| it < term))
    }

    /// Records the reading of the fastest clock when a batch is proposed.
    pub(super) fn placed(&mut self, placed: Placed, clock: LogTime) {
        self.placed.insert((placed.index, placed.tag), clock);
    }

    /// Checks that log time advances no more than the fastest clock between two decided batches,
    /// even if their proposers differ.
    pub(super) fn check_log_time(&mut self, entry: &Entry) -> Checked {
        let clock = self.placed.remove(&(entry.index, entry.tag));
        self.placed = self.placed.split_off(&(entry.index + 1, Tag::ZERO));
        let (Some(clock), Body::Frames(batch)) = (clock, &entry.body) else { return Ok(()) };
        let Ok(batch) = DecodedBatch::decode(batch) else { return Ok(()) };
        let (stamp, (before, clock_before)) = (batch.head.log_time, self.log_time);
        let passed = clock.as_ms().saturating_sub(clock_before.as_ms());
        if stamp > before.plus_ms(passed + ROUNDED_MS) {
            return violation(format!(
                "log time went from {before} to {stamp} at {}, while the fastest clock advanced \
                 by {passed} ms",
                entry.index
            ));
        }
        if stamp >= before {
            self.log_time = (stamp, clock);
        }
        Ok(())
    }

    /// Checks that all nodes store identical checkpoints at the same index.
    pub(super) fn stored(&mut self, node: NodeId, index: Index, seal: Seal) -> Checked {
        let (first, known) = *self.checkpoints.entry(index).or_insert((node, seal));
        if known != seal {
            return violation(format!("the checkpoints of {first} and {node} at {index} differ"));
        }
        Ok(())
    }

    /// Checks leader completeness: a leader holds every entry decided in earlier terms.
    pub(super) fn is_complete(&self, node: NodeId, term: u64, holds: &Copies) -> Checked {
        for (index, (tag, decided_in)) in self.decided.range(holds.floor() + 1..) {
            if decided_in.is_some_and(|earlier| earlier < term) && !holds.has(*index, *tag) {
                return violation(format!(
                    "{node} leads in term {term} and lacks {index}, which was decided before"
                ));
            }
        }
        Ok(())
    }

    /// Checks that a running node's term, indexes, version and log time never decrease.
    pub(super) fn check_status(
        &self,
        node: NodeId,
        last_status: &mut LastStatus,
        status: &GroupStatus,
    ) -> Checked {
        let now = LastStatus {
            term: status.term,
            committed: status.committed,
            applied: status.applied,
            log_time: status.log_time.as_ms(),
            protocol: status.protocol.unwrap_or(0).into(),
        };
        for (what, before, now) in [
            ("term", last_status.term, now.term),
            ("committed index", last_status.committed, now.committed),
            ("applied index", last_status.applied, now.applied),
            ("protocol version", last_status.protocol, now.protocol),
            ("log time", last_status.log_time, now.log_time),
        ] {
            if now < before {
                return violation(format!("the {what} of {node} went back from {before} to {now}"));
            }
        }
        if now.applied > now.committed || now.applied > self.newest {
            return violation(format!(
                "{node} applied {}, but the decided index is {}",
                now.applied,
                now.committed.min(self.newest)
            ));
        }
        *last_status = now;
        Ok(())
    }
}
