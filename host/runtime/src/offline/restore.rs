//! Creates a data directory from the chunks of a backup.
//!
//! ```text
//!   chunks of a checkpoint --> checkpoint file --> state machine
//!   chunks of the log      --> applied, and compared with the history hashes
//!   the state              --> a new epoch and a new group, as in a driver switch --> MANIFEST
//! ```

use std::fmt::Display;
use std::iter::Peekable;
use std::sync::Arc;

use bytes::Bytes;
use quorate_host_core::{
    HandOver, RecoveredCheckpoint, ReplayReplica, chunk_entries, chunk_pairs, entry_log_time,
};
use quorate_replicator::{
    BackupCheckpoint, BackupChunk, BackupGroup, BackupHead, BackupPart, ClusterId, Durability,
    GroupId, LogTime, NodeId, OpenError, Position, SessionId, StateMachine, Timeline,
};
use quorate_storage::{
    Changes, CheckpointMeta, CheckpointMode, CheckpointStore, DataDir, DataDirError, Identity,
    RealDisk,
};

use crate::disk::databases::open_copy;
use crate::disk::edits::{Edits, Found};
use crate::offline::switch::SwitchError;
use crate::offline::{Offline, consent, corrupt, unreplayable};

/// The data from which a directory is restored.
pub struct RestoreInput<'a> {
    /// Describes the backup.
    pub head: &'a BackupHead,
    /// The chunks, ordered by group and part. The log of a later backup may follow that of a group.
    pub chunks: &'a mut dyn Iterator<Item = Result<BackupChunk, OpenError>>,
    /// For each group, the log time up to which that later log is applied.
    pub until: Option<&'a [LogTime]>,
}

impl std::fmt::Debug for RestoreInput<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RestoreInput").field("head", &self.head).finish_non_exhaustive()
    }
}

/// The result of a restore.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct RestoreReport {
    /// The cluster of the new directory.
    pub cluster: ClusterId,
    /// Its node, which is the only voter.
    pub node: NodeId,
    /// Its driver.
    pub driver: &'static str,
    /// The result for each group.
    pub groups: Vec<GroupRestored>,
}

/// The result of a restore for one group.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupRestored {
    /// The position after the last restored batch. The group continues in the next epoch.
    pub position: Position,
    /// The recomputed hash of the history up to `position`.
    pub history: [u8; 32],
}

type Chunks<'a> = Peekable<&'a mut dyn Iterator<Item = Result<BackupChunk, OpenError>>>;

impl Offline<'_> {
    /// See [`Hosted::restore`](crate::Hosted::restore).
    pub(crate) fn restore(
        &self,
        input: RestoreInput<'_>,
        accepted: Option<&str>,
    ) -> Result<RestoreReport, OpenError> {
        let identity = self.restored_identity(input.head)?;
        let real = || Arc::new(RealDisk::new(&self.env.data_dir)) as _;
        let disk = self.config.disk.clone().unwrap_or_else(real);
        let lock = DataDir::lock_empty(disk, &identity, self.random()?);
        let lock = lock.map_err(|error| self.unusable(&error))?;
        match self.fill(lock.pending(), input, accepted) {
            Ok((filled, groups)) => {
                lock.commit(filled).map_err(|error| self.unusable(&error))?;
                self.record_inventory();
                let (cluster, node) = (ClusterId::new(identity.cluster), self.env.node);
                Ok(RestoreReport { cluster, node, driver: self.driver.name(), groups })
            }
            Err(error) => {
                // A node refuses to start on leftovers, so they do no harm.
                let _ = lock.clear();
                Err(error)
            }
        }
    }

    fn restored_identity(&self, head: &BackupHead) -> Result<Identity, OpenError> {
        if self.env.durability == Durability::Memory {
            let problem = "durability is memory, so there is no directory to restore".into();
            return Err(OpenError::Config { problem });
        }
        let identity = Identity {
            cluster: self.config.cluster.map_or_else(|| self.random(), |id| Ok(id.bytes()))?,
            node: self.env.node.number(),
            driver: self.driver.name().into(),
            groups: self.config.groups,
            machine: (self.machine)(GroupId::new(0)).name(),
        };
        let (found, wanted) = (head.home_groups(), identity.groups);
        if found != wanted {
            let problem = format!(
                "the backup has {found} groups, but shard.groups is {wanted}; set it to {found}"
            );
            return Err(OpenError::Config { problem });
        }
        let (found, wanted) = (head.added_groups, self.config.added_groups);
        if found != wanted {
            let problem = format!(
                "the backup has {found} added groups, but shard.added_groups is {wanted}; set it \
                 to {found}"
            );
            return Err(OpenError::Config { problem });
        }
        let identity = identity.with_added_groups(head.added_groups);
        if !identity.reads_state_of(&head.machine) {
            let (found, wanted) = (head.machine.clone(), identity.machine);
            return Err(self.unusable(&DataDirError::OtherMachine { found, wanted }));
        }
        Ok(identity)
    }

    /// Writes and verifies the data of all groups.
    fn fill(
        &self,
        directory: DataDir,
        RestoreInput { head, chunks, until }: RestoreInput<'_>,
        accepted: Option<&str>,
    ) -> Result<(DataDir, Vec<GroupRestored>), OpenError> {
        let (mut chunks, mut found) = (chunks.peekable(), Vec::new());
        let (mut left, mut restored) = (Vec::<HandOver>::new(), Vec::new());
        let (guard, mut edits) = (Edits::of(&directory, self.config)?, Vec::new());
        let mut machines = self.machines(true)?.peekable();
        let router = machines.peek().and_then(|first| first.router());
        let (fork, mut timeline, mut replayed) = (self.timeline_fork()?, None, Vec::new());
        let mut hand_over = |replica: ReplayReplica| {
            let timeline = *timeline.get_or_insert_with(|| fork(replica.timeline()));
            replica.fork(self.env.node, timeline).map(|it| left.push(it)).map_err(unreplayable)
        };
        for ((group, backup), machine) in (0..).map(GroupId::new).zip(&head.groups).zip(machines) {
            let mut replica =
                self.load_checkpoint(&directory, group, machine, backup, &mut chunks)?;
            edits.extend(Found::of_replica(&mut replica));
            let until = until.and_then(|times| times.get(group.number() as usize).copied());
            replay(&mut replica, group, backup, until, &mut chunks)?;
            found.extend(replica.other_outcomes().cloned());
            restored
                .push(GroupRestored { position: replica.position(), history: replica.history() });
            // A sibling that forks would take the groups that are still empty for torn ones.
            if router.is_some() { replayed.push(replica) } else { hand_over(replica)? }
        }
        if let Some(chunk) = chunks.next().transpose()? {
            return Err(corrupt(format!("the backup has {chunk:?} out of order")));
        }
        guard.check_offline(&edits)?;
        consent::check(&found, accepted)?;
        // Each group stops at a moment by its own clock, which can tear a move. Another moment
        // avoids that, whereas the fork must settle the torn moves of a local backup.
        if let Some(shard) =
            router.filter(|_| until.is_some()).and_then(|router| router.torn_move())
        {
            let problem = format!("{shard} was moving at that moment; choose another one");
            return Err(OpenError::Config { problem });
        }
        replayed.into_iter().try_for_each(hand_over)?;
        let failed = |what: &'static str, problem: &dyn Display| {
            SwitchError::Open(self.unusable(&format!("cannot {what}: {problem}")))
        };
        match self.found_groups(directory, left, false, &failed) {
            Ok((directory, _)) => guard.remember(&edits).map(|()| (directory, restored)),
            Err(SwitchError::Open(error)) => Err(error),
            Err(error) => Err(corrupt(error)),
        }
    }

    /// Stores the checkpoint of a group, and returns its state.
    fn load_checkpoint(
        &self,
        directory: &DataDir,
        group: GroupId,
        mut machine: Box<dyn StateMachine>,
        backup: &BackupGroup,
        chunks: &mut Chunks<'_>,
    ) -> Result<ReplayReplica, OpenError> {
        let Some(BackupCheckpoint { index, history, metadata }) = backup.checkpoint.clone() else {
            open_copy(group, &mut *machine, None)?;
            return Ok(ReplayReplica::new(group, machine, None)?);
        };
        let failed = |error| self.unusable(&error);
        let (number, cache) = (group, self.config.checkpoint_cache_bytes);
        let store = CheckpointStore::open(directory.disk(), number, CheckpointMode::Create, cache)
            .map_err(failed)?;
        let mut stage = store.stage().map_err(failed)?;
        while let Some(chunk) = next_chunk(chunks, group, |part| part == BackupPart::Machine)? {
            stage.put(chunk_pairs(chunk)?, Changes::new()).map_err(failed)?;
        }
        while let Some(chunk) = next_chunk(chunks, group, |part| part == BackupPart::Host)? {
            stage.put(Changes::new(), chunk_pairs(chunk)?).map_err(failed)?;
        }
        let (own, mark) = (Bytes::new(), Bytes::new());
        let meta = CheckpointMeta {
            index,
            position: metadata,
            own,
            mark,
            state: history,
            log_watermark: 0,
        };
        // The node checked the pairs against its digests, and the backup has its own checksums.
        let summary = stage.summary();
        stage.finish(meta, summary).and_then(|staged| store.install(staged)).map_err(failed)?;
        let checkpoint = store.pin().map_err(failed)?.map(RecoveredCheckpoint::new);
        let mut checkpoint = open_copy(group, &mut *machine, checkpoint)?;
        let stored = checkpoint.as_mut().map(RecoveredCheckpoint::stored);
        Ok(ReplayReplica::new(group, machine, stored)?)
    }

    /// Returns a function that forks a timeline at the present time.
    pub(crate) fn timeline_fork(&self) -> Result<impl Fn(Timeline) -> Timeline, OpenError> {
        let (random, now) = (u128::from_le_bytes(self.random()?), self.env.clock.calendar());
        Ok(move |parent: Timeline| parent.fork(random as u64, now))
    }

    fn random(&self) -> Result<[u8; 16], OpenError> {
        SessionId::random().map(SessionId::bytes).map_err(|error| self.unusable(&error))
    }

    fn unusable(&self, problem: &dyn Display) -> OpenError {
        let directory = self.env.data_dir.display().to_string();
        OpenError::Directory { directory, problem: problem.to_string() }
    }
}

/// Applies the log of the backup, and then the later batches up to the log time `until`.
fn replay(
    replica: &mut ReplayReplica,
    group: GroupId,
    backup: &BackupGroup,
    mut until: Option<LogTime>,
    chunks: &mut Chunks<'_>,
) -> Result<(), OpenError> {
    let end = backup.position.index;
    let incomplete = |replica: &ReplayReplica| {
        corrupt(format!("{group}: the log after index {} is missing", replica.position().index))
    };
    let mut is_verified = replica.position().index == end && replica.history() == backup.history;
    replica.tolerate_other_outcomes();
    while let Some(chunk) = next_chunk(chunks, group, |part| part > BackupPart::Host)? {
        for entry in chunk_entries(chunk)? {
            if entry.index <= replica.position().index {
                continue;
            }
            if entry.index > end {
                until.take_if(|until| entry_log_time(&entry) > Some(*until));
                if until.is_none() {
                    continue;
                }
            }
            if entry.index - 1 != replica.position().index {
                return Err(incomplete(replica));
            }
            replica.advance(&entry).map_err(|cause| unreplayable(format!("{group}: {cause}")))?;
            if entry.index == end {
                replica.compare_history(backup.history);
                is_verified = true;
            }
        }
    }
    if is_verified {
        return Ok(());
    }
    if replica.position().index < end {
        return Err(incomplete(replica));
    }
    Err(corrupt(format!(
        "the checkpoint of {group} does not have the history that the backup records"
    )))
}

/// Takes the next chunk if it belongs to `group` and to a wanted part.
fn next_chunk(
    chunks: &mut Chunks<'_>,
    group: GroupId,
    is_wanted: impl Fn(BackupPart) -> bool,
) -> Result<Option<Bytes>, OpenError> {
    let next = chunks.next_if(|chunk| match chunk {
        Ok(chunk) => chunk.group == group && is_wanted(chunk.part),
        Err(_) => true,
    });
    Ok(next.transpose()?.map(|chunk| chunk.bytes))
}
