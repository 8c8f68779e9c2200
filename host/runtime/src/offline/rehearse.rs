//! Replays the history in a data directory with a new state machine, without changing it.

use std::fmt;
use std::path::Path;
use std::sync::Arc;

use quorate_driver_api::DecodedBatch;
use quorate_host_core::{
    Difference, GroupStores, RecordedHashes, RecoveredCheckpoint, Replay, ReplayReplica, Stores,
};
use quorate_replicator::{Env, GroupId, MonotonicClock, OpenError};
use quorate_storage::{Body, DataMode, Entry, LogReader};

use crate::HostConfig;
use crate::disk::databases::{MakeMachine, open_copy, open_stopped};
use crate::disk::edits::{Edits, checkpoint_index};
use crate::disk::files::Purpose;
use crate::offline::switch::data_dir_info;
use crate::offline::{READ_BYTES, corrupt};

/// A replay of a node's history, which finds the first frame that now has another outcome.
///
/// The node must be stopped, or the directory must be a copy. A rehearsal writes nothing, and needs
/// neither the node's configuration nor its keys.
#[derive(Clone, Copy)]
#[must_use = "call `run`"]
pub struct Rehearsal<'a> {
    data_dir: &'a Path,
    machine: MakeMachine<'a>,
    previous: Option<MakeMachine<'a>>,
    since: Option<&'a Path>,
}

/// The result of a rehearsal for one group.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RehearsalReport {
    /// The group.
    pub group: GroupId,
    /// The first index that the log still has.
    pub log_first: u64,
    /// The last index in the log. The last batches may be undecided.
    pub log_last: u64,
    /// The index of the checkpoint from which the replay began; 0 for the empty state. Batches up
    /// to this index were not replayed.
    pub replayed_from: u64,
    /// The last index up to which the outcomes are the same.
    pub compared_through: u64,
    /// The number of replayed frames up to that index that reached the state machine.
    pub frames_compared: u64,
    /// The number of such frames after that index. Without a difference, these are the frames at
    /// the end of the log, for which no hash is recorded yet.
    pub frames_not_compared: u64,
    /// The first difference, if there is one.
    pub difference: Option<Difference>,
}

impl<'a> Rehearsal<'a> {
    /// Rehearses the history in `data_dir`. `machine` creates an empty state machine for a group.
    pub fn new(data_dir: &'a (impl AsRef<Path> + ?Sized), machine: MakeMachine<'a>) -> Self {
        Self { data_dir: data_dir.as_ref(), machine, previous: None, since: None }
    }

    /// Also runs the state machine that wrote the history, and compares the outcome of each frame.
    ///
    /// Without it, a difference is narrowed down only to the frames between two recorded hashes.
    pub fn previous(mut self, machine: MakeMachine<'a>) -> Self {
        self.previous = Some(machine);
        self
    }

    /// Begins at the checkpoint in an earlier copy of a data directory of the same cluster.
    ///
    /// Without it, the replay of a trimmed log begins at the newest checkpoint, because a directory
    /// has no older state. The log must still reach back to the copy's checkpoint.
    pub fn since(mut self, copy: &'a (impl AsRef<Path> + ?Sized)) -> Self {
        self.since = Some(copy.as_ref());
        self
    }

    /// Replays the log of each group with the new state machine, to find out whether a code change
    /// alters the recorded outcomes. The call blocks until all groups are done.
    ///
    /// # Errors
    ///
    /// A directory is unreadable or belongs to another state machine, a checkpoint cannot be
    /// restored, the previous state machine does not reproduce the recorded outcomes, or a start
    /// would refuse the new one. A difference is not an error; see [`RehearsalReport::difference`].
    pub fn run(self) -> Result<Vec<RehearsalReport>, OpenError> {
        let stores = self.open(self.data_dir)?;
        // An earlier copy of the data directory, if given, provides older checkpoints to start
        // from.
        let copy = self.since.map(|copy| self.open_copy(copy, &stores)).transpose()?;
        let reader = stores.log.reader();
        let reports = (0..).zip(&stores.groups).map(|(number, own)| {
            let log = GroupLog::scan(GroupId::new(number), &reader, own)?;
            let earlier = copy.as_ref().map(|copy| &copy.groups[number as usize]);
            self.rehearse_group(&log, own, earlier)
        });
        let reports: Vec<_> = reports.collect::<Result<_, _>>()?;
        // If all outcomes are as recorded, also run the startup checks that refuse a build which
        // would lose stored fields or results.
        if reports.iter().all(|it| it.difference.is_none()) {
            Edits::of(&stores.directory, &HostConfig::default())?
                .rehearse(&stores.groups, self.machine)?;
        }
        Ok(reports)
    }

    fn open(&self, directory: &Path) -> Result<Stores, OpenError> {
        let info = data_dir_info(directory)?.ok_or_else(|| {
            unusable(directory, "it has no MANIFEST; name the data directory of a node, or a copy")
        })?;
        let (groups, added_groups) = (info.groups, info.added_groups);
        let config = HostConfig { groups, added_groups, ..HostConfig::default() };
        let env = Env::new(info.node, directory, Arc::new(MonotonicClock::new()), 0);
        open_stopped(
            &info.driver,
            &config,
            &env,
            self.machine,
            Purpose::Offline(DataMode::ReadOnly),
        )
    }

    fn open_copy(&self, directory: &Path, own: &Stores) -> Result<Stores, OpenError> {
        let copy = self.open(directory)?;
        let (found, wanted) = (copy.directory.identity(), own.directory.identity());
        if (found.cluster, found.groups) != (wanted.cluster, wanted.groups) {
            return Err(unusable(directory, "it belongs to another cluster"));
        }
        for (number, (earlier, own)) in copy.groups.iter().zip(&own.groups).enumerate() {
            let (index, first) = (checkpoint_index(earlier), own.recovered.first);
            let problem = if index + 1 < first {
                format!(
                    "its checkpoint of g{number} ends at {index}, and the log begins at {first}; \
                     use a newer copy, or keep more log with [retain]"
                )
            } else if index > checkpoint_index(own) {
                format!("it is the newer of the two directories in g{number}; swap them")
            } else {
                continue;
            };
            return Err(unusable(directory, &problem));
        }
        Ok(copy)
    }

    fn rehearse_group(
        &self,
        log: &GroupLog<'_>,
        own: &GroupStores,
        earlier: Option<&GroupStores>,
    ) -> Result<RehearsalReport, OpenError> {
        let oldest = earlier.or_else(|| (log.first > 1).then_some(own));
        let mut report = self.compare(log, oldest)?;
        // A restart restores the node's own checkpoint, which can go wrong in other ways.
        if report.difference.is_none() && report.replayed_from < checkpoint_index(own) {
            let restarted = self.compare(log, Some(own))?;
            if restarted.difference.is_some() {
                report = restarted;
            }
        }
        Ok(report)
    }

    fn compare(
        &self,
        log: &GroupLog<'_>,
        start: Option<&GroupStores>,
    ) -> Result<RehearsalReport, OpenError> {
        if let Some(previous) = self.previous
            && let Some(Difference { batches, .. }) = log.replay(start, previous, None)?.difference
        {
            return Err(OpenError::Config {
                problem: format!(
                    "the previous state machine does not reproduce the history of {} at index {}; \
                     pass the program version that wrote it",
                    log.group,
                    batches.end()
                ),
            });
        }
        log.replay(start, self.machine, self.previous)
    }
}

impl fmt::Debug for Rehearsal<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Rehearsal").field("data_dir", &self.data_dir).finish_non_exhaustive()
    }
}

/// The log of one group, with the hashes that it records.
struct GroupLog<'a> {
    group: GroupId,
    reader: &'a LogReader,
    first: u64,
    last: u64,
    recorded: RecordedHashes,
}

impl<'a> GroupLog<'a> {
    fn scan(group: GroupId, reader: &'a LogReader, own: &GroupStores) -> Result<Self, OpenError> {
        let (first, last) = (own.recovered.first.max(1), reader.last(group));
        let mut log = Self { group, reader, first, last, recorded: RecordedHashes::default() };
        let (mut next, mut has_proofs) = (first, false);
        while next <= log.last {
            for (entry, is_proved) in log.read(next)? {
                // A proposal without a proof is undecided, and a Byzantine proposer may have forged
                // its hash.
                if has_proofs && !is_proved {
                    log.last = entry.index - 1;
                    break;
                }
                if let Body::Frames(bytes) = &entry.body {
                    let batch =
                        DecodedBatch::decode(bytes).map_err(|it| unreadable(&entry, &it))?;
                    log.recorded.add_batch(entry.index, &batch.head.witness);
                }
                (next, has_proofs) = (entry.index + 1, is_proved);
            }
        }
        if let Some(meta) = own.checkpoints.latest() {
            log.recorded.add_checkpoint(meta.index, meta.state);
        }
        Ok(log)
    }

    /// Returns one or more entries from `next` on, each with whether it has a proof.
    fn read(&self, next: u64) -> Result<impl Iterator<Item = (Entry, bool)> + use<>, OpenError> {
        let (group, last) = (GroupId::new(self.group.number()), self.last);
        let entries = self.reader.read(group, next..last + 1, READ_BYTES).map_err(corrupt)?;
        if entries.is_empty() {
            return Err(corrupt(format!("log entry {next} is missing; the log ends at {last}")));
        }
        Ok(entries.into_iter().map(|(entry, proof)| (entry, !proof.is_empty())))
    }

    /// Replays the log from the checkpoint in `start`, or from the empty state.
    fn replay(
        &self,
        start: Option<&GroupStores>,
        machine: MakeMachine<'_>,
        previous: Option<MakeMachine<'_>>,
    ) -> Result<RehearsalReport, OpenError> {
        let restore = |machine: MakeMachine<'_>| -> Result<ReplayReplica, OpenError> {
            let (checkpoint, mut machine) =
                (start.map(GroupStores::checkpoint), machine(self.group));
            let mut checkpoint =
                open_copy(self.group, &mut *machine, checkpoint.transpose()?.flatten())?;
            let stored = checkpoint.as_mut().map(RecoveredCheckpoint::stored);
            Ok(ReplayReplica::new(self.group, machine, stored)?)
        };
        let previous = previous.map(restore).transpose()?;
        let mut replay = Replay::new(restore(machine)?, previous, &self.recorded);
        let replayed_from = start.map_or(0, checkpoint_index);
        let (mut next, mut difference) = (replayed_from + 1, None);
        while next <= self.last && difference.is_none() {
            for (entry, _) in self.read(next)? {
                next = entry.index + 1;
                difference = replay.apply(&entry).map_err(|error| unreadable(&entry, &error))?;
                if difference.is_some() {
                    break;
                }
            }
        }
        Ok(RehearsalReport {
            group: self.group,
            log_first: self.first,
            log_last: self.last,
            replayed_from,
            compared_through: replay.compared(),
            frames_compared: replay.frames_compared(),
            frames_not_compared: replay.frames_not_compared(),
            difference,
        })
    }
}

fn unusable(directory: &Path, problem: &str) -> OpenError {
    OpenError::Directory { directory: directory.display().to_string(), problem: problem.into() }
}

fn unreadable(entry: &Entry, error: &dyn fmt::Display) -> OpenError {
    corrupt(format!(
        "entry {} of the log cannot be read: {error}; it may have been written by a newer version",
        entry.index
    ))
}
