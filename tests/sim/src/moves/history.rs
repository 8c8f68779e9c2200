//! The batches of all groups, in the order in which any node first applied them.
//!
//! A mover proposes a step only after some node has applied the previous one. This order therefore
//! shows the cluster as a node would that never lags.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_driver_api::ProtocolVersion;
use quorate_replicator::{Batch, BatchFrame, FrameId, GroupId, LogTime, Outcomes, ShardKey};

use super::machines::{Layout, Machines};
use super::oracle::Oracle;
use super::report::MovesReport;
use crate::violation::{Checked, violation};

const NAMESPACES: usize = 2;

/// A batch and its result, which must be the same on all nodes and in every replay.
#[derive(Debug, PartialEq, Eq)]
struct Applied {
    protocol: u8,
    log_time: LogTime,
    frames: Vec<FrameId>,
    replies: Vec<Bytes>,
    changes: Vec<u8>,
}

impl Applied {
    fn new(batch: &Batch<'_>, outcomes: &Outcomes) -> Self {
        Self {
            protocol: outcomes.protocol(),
            log_time: batch.log_time,
            frames: batch.frames.iter().map(|it| it.frame.id).collect(),
            replies: outcomes.replies().to_vec(),
            changes: outcomes.changes().to_vec(),
        }
    }
}

#[derive(Debug)]
pub(super) struct History {
    /// For each group, its batches by index.
    groups: Vec<BTreeMap<u64, Applied>>,
    /// Has applied all these batches, and never crashes.
    pub(super) reference: Machines,
    pub(super) oracles: Vec<Oracle>,
}

impl History {
    pub(super) fn new(layout: Layout) -> Self {
        let oracle = |number: usize| {
            let shard = ShardKey::new("sim", &number.to_string()).expect("the names are valid");
            Oracle::new(shard.clone(), GroupId::of(&shard, layout.home_groups))
        };
        let reference = Machines::new(layout, 0);
        reference.router.set_home_groups(layout.home_groups);
        let groups = (0..layout.groups).map(|_| BTreeMap::new()).collect();
        Self { groups, reference, oracles: (0..NAMESPACES).map(oracle).collect() }
    }

    /// Returns the index of the last batch of each group.
    pub(super) fn last_indexes(&self) -> Vec<u64> {
        self.groups.iter().map(|batches| batches.keys().next_back().map_or(0, |it| *it)).collect()
    }

    /// Returns whether a group has reached the newest protocol version. It does so with its first
    /// batch after the leader has heard from all members.
    pub(super) fn is_upgraded(&self, group: GroupId) -> bool {
        let last = self.groups[group.number() as usize].values().next_back();
        last.is_some_and(|batch| batch.protocol == ProtocolVersion::newest_for(false).number())
    }

    /// Checks a batch that a node has applied. Returns whether that node is the first.
    pub(super) fn check(
        &mut self,
        batch: &Batch<'_>,
        outcomes: &Outcomes,
        report: &mut MovesReport,
    ) -> Checked<bool> {
        let (Batch { group, index, .. }, number) = (*batch, batch.group.number() as usize);
        let is_first = self.groups[number].range(index..).next().is_none();
        if is_first {
            let applied = self.apply(batch, outcomes.protocol(), report)?;
            self.groups[number].insert(index, applied);
        }
        let (found, expected) = (Applied::new(batch, outcomes), self.groups[number].get(&index));
        if Some(&found) != expected {
            return violation(format!("batch {index} of {group} is {found:?}, not {expected:?}"));
        }
        Ok(is_first)
    }

    fn apply(
        &mut self,
        batch: &Batch<'_>,
        protocol: u8,
        report: &mut MovesReport,
    ) -> Checked<Applied> {
        let (group, reference) = (batch.group, &self.reference);
        let is_refused = |it: &&BatchFrame| !reference.accepts(group, &it.frame);
        if let Some(BatchFrame { frame, .. }) = batch.frames.iter().find(is_refused) {
            return violation(format!("{group} applied a frame for {}, not its own", frame.shard));
        }
        let mut outcomes = Outcomes::default();
        outcomes.reset(true);
        outcomes.set_protocol(protocol);
        reference.of(group).apply(batch, &mut outcomes);
        for oracle in &mut self.oracles {
            oracle.check(batch, &outcomes, reference, report)?;
        }
        if let Some(shard) = reference.router.torn_move() {
            return violation(format!("the move of {shard} is torn on a node that does not lag"));
        }
        Ok(Applied::new(batch, &outcomes))
    }
}
