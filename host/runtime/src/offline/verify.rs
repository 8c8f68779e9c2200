//! Checking a data directory without changing it.

use std::time::Duration;

use quorate_driver_api::{DecodedBatch, HISTORY_ADVICE};
use quorate_host_core::{Effects, GroupStores, RecoveredCheckpoint, Start, Stores};
use quorate_replicator::{GroupId, GroupStatus, NodeId, OpenError};
use quorate_storage::{Body, DataMode, Entry, LogReader, Recovered};

use crate::disk::damage::opening;
use crate::disk::databases::open_copy;
use crate::disk::edits::Edits;
use crate::disk::notes::Notes;
use crate::offline::{Offline, READ_BYTES, corrupt, unreplayable};

/// The result of successfully verifying one group.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct VerifyReport {
    /// The group.
    pub group: GroupId,
    /// The first index in the log.
    pub log_first: u64,
    /// The number of log entries, each read and checked.
    pub log_entries: u64,
    /// The number of frames in these entries, including duplicates.
    pub log_frames: u64,
    /// The index of the checkpoint; 0 if there is none.
    pub checkpoint: u64,
    /// The number of state machine pairs in the checkpoint, each read and checked.
    pub checkpoint_pairs: u64,
    /// Digest of these pairs, equal on all nodes at the same index.
    pub checkpoint_digest: [u8; 32],
    /// The index of the last applied batch.
    pub applied: u64,
    /// The recomputed hash of the history up to `applied`, checked against the log.
    pub history: [u8; 32],
    /// Whether the history was recomputed from the first batch. If the log starts later, the
    /// history is recomputed from the checkpoint.
    pub from_genesis: bool,
    /// The number of live sessions.
    pub sessions: u64,
    /// The voters as of the last applied batch.
    pub members: Vec<NodeId>,
    /// The learners as of the last applied batch.
    pub learners: Vec<NodeId>,
    /// Whether the directory has a valid inventory. Without one, lost files and a lost end of the
    /// log go unnoticed.
    pub has_inventory: bool,
    /// Why this program does not reproduce the batches up to the checkpoint, although they are
    /// intact. A code change in a type or a database causes that. A start does not replay these
    /// batches.
    pub outdated_log: Option<String>,
}

/// Reads and decodes every log entry of `group` from index `first` on. Returns the entries and the
/// number of frames in them.
fn read_all(
    reader: &LogReader,
    group: GroupId,
    first: u64,
) -> Result<(Vec<Entry>, u64), OpenError> {
    let last = reader.last(group);
    let (mut entries, mut frames, mut next) = (Vec::new(), 0, first);
    while next <= last {
        let read = reader.read(group, next..last + 1, READ_BYTES).map_err(corrupt)?;
        if read.is_empty() {
            return Err(corrupt(format!("log entry {next} is missing; the log ends at {last}")));
        }
        for (entry, _) in read {
            if let Body::Frames(bytes) = &entry.body {
                let batch = DecodedBatch::decode(bytes).map_err(|error| {
                    corrupt(format!("entry {} of the log: {error}", entry.index))
                })?;
                frames += batch.frames.len() as u64;
            }
            next = entry.index + 1;
            entries.push(entry);
        }
    }
    Ok((entries, frames))
}

impl Offline<'_> {
    /// Checks all files of a stopped node, and returns a report for each group. See
    /// [`Hosted::verify`](crate::Hosted::verify).
    pub(crate) fn verify(&self) -> Result<Vec<VerifyReport>, OpenError> {
        let stores = self.open(DataMode::ReadOnly)?;
        if let Some(finding) = opening::check(&stores)?.first() {
            return Err(corrupt(format!("{finding}; the next start repairs it")));
        }
        let Stores { directory, log, mut groups } = stores;
        // Check the files that record panics and state differences, as a start would.
        Notes::of(&directory).for_start(self.config.all_groups())?;
        // `incarnation` is the random id of the data directory. The *inventory* is the stored list
        // of what the directory must contain, which reveals missing files.
        let (incarnation, reader) = (directory.store(), log.reader());
        let has_inventory = directory.has_inventory().map_err(opening::open_error)?;
        let reports = (0..).zip(&mut groups).map(|(number, stored)| {
            self.verify_group(GroupId::new(number), stored, &reader, incarnation, has_inventory)
        });
        let reports = reports.collect::<Result<_, _>>()?;
        // Run the startup checks that refuse a build which would lose stored fields or results.
        Edits::of(&directory, self.config)?.rehearse(&groups, self.machine)?;
        drop((groups, log, directory));
        Ok(reports)
    }

    /// Verifies the stored data of one group.
    fn verify_group(
        &self,
        group: GroupId,
        stored: &mut GroupStores,
        reader: &LogReader,
        incarnation: [u8; 16],
        has_inventory: bool,
    ) -> Result<VerifyReport, OpenError> {
        let summary = stored.verify()?;
        let recovered = stored.recovered.clone();
        let checkpoint = stored.checkpoints.latest();
        let log_first = recovered.first.max(1);
        let (entries, log_frames) = read_all(reader, group, log_first)?;
        let log_entries = entries.len() as u64;
        let from_genesis = log_first == 1;
        // The checkpoint was derived from the log, so the log alone must give the same history.
        let whole = (from_genesis && checkpoint.is_some()).then(|| Recovered {
            first: 1,
            entries,
            ..recovered.clone()
        });
        let from_checkpoint = |log| self.replay(group, incarnation, stored.checkpoint()?, log);
        let status = from_checkpoint(recovered.clone())?;
        let compare = |whole: Recovered| {
            let mut from = status.clone();
            let mut alone = self.replay(group, incarnation, None, whole.clone())?;
            if alone.applied != from.applied {
                // The decided index is logged after batches are applied, so the checkpoint may be
                // ahead of it. Treat the log as decided, as `from_this_replica` does, so that both
                // replays end at the same index.
                from = from_checkpoint(self.taken_for_decided(recovered)?)?;
                alone = self.replay(group, incarnation, None, self.taken_for_decided(whole)?)?;
            }
            if alone.applied == from.applied && alone.history != from.history {
                return Err(unreplayable(format!(
                    "the history up to index {} replayed from the first batch does not match the \
                     one replayed from the checkpoint: {HISTORY_ADVICE}",
                    from.applied
                )));
            }
            Ok(())
        };
        let outdated_log = match whole.map(compare) {
            Some(Err(OpenError::Replay { problem }))
                if (self.machine)(group).application().is_some() =>
            {
                Some(problem)
            }
            compared => compared.transpose().map(|_| None)?,
        };
        Ok(VerifyReport {
            group,
            log_first,
            log_entries,
            log_frames,
            checkpoint: checkpoint.map_or(0, |meta| meta.index),
            checkpoint_pairs: summary.machine.pairs,
            checkpoint_digest: summary.machine.digest,
            applied: status.applied,
            history: status.history,
            from_genesis: from_genesis && outdated_log.is_none(),
            outdated_log,
            sessions: status.sessions,
            members: status.members,
            learners: status.learners,
            has_inventory,
        })
    }

    fn taken_for_decided(&self, mut log: Recovered) -> Result<Recovered, OpenError> {
        self.driver.take_for_decided(self.env.node, &mut log).map_err(corrupt)?;
        Ok(log)
    }

    /// Replays the log. Fails if the recomputed history differs from the recorded one.
    fn replay(
        &self,
        group: GroupId,
        incarnation: [u8; 16],
        checkpoint: Option<RecoveredCheckpoint>,
        log: Recovered,
    ) -> Result<GroupStatus, OpenError> {
        let mut machine = (self.machine)(group);
        let has_application = machine.application().is_some();
        let mut checkpoint = open_copy(group, &mut *machine, checkpoint)?;
        let start = Start {
            members: self.env.members.clone(),
            incarnation,
            seed: self.env.seed,
            machine,
            checkpoint: checkpoint.as_mut().map(RecoveredCheckpoint::stored),
            log,
        };
        let config = self.config.core(group, self.env.node, false);
        let mut core = self.driver.replay(config, start)?;
        let mut effects = Effects::default();
        while core.turn(Duration::ZERO, &mut effects) {}
        match (core.faulted(), core.other_outcomes()) {
            // If the node hits this difference at startup, its error names the remedy.
            (Some(_), Some(other)) if has_application => Err(unreplayable(other)),
            (Some(cause), _) => Err(unreplayable(cause)),
            (None, _) => Ok(core.status()),
        }
    }
}
