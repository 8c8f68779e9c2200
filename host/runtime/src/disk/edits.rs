//! Protects stored values from code changes (*edits*) to the application's replicated types. The
//! checks run at startup, on a received snapshot, and in offline commands. An *override* waives
//! one.
//!
//! 1. The node refuses a build that would lose a stored field. It also refuses data from which
//!    another build has dropped a field.
//! 2. A single node records the [results](results) of acknowledged commands, so that a new build
//!    does not recompute them differently.
//!
//! Each refusal names an id. To override the refusal, the operator adds that id to the file
//! `CONSENT` or to the settings.

pub(crate) mod copy;
mod drops;
mod files;
mod refusal;
mod results;

use std::collections::BTreeSet;
use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;

use quorate_host_core::{
    GroupStores, HostCore, Past, RecoveredCheckpoint, ReplayReplica, Responders,
};
use quorate_replicator::application::{Application, Edit, Program};
use quorate_replicator::{GroupId, OpenError, RestoreError};
use quorate_storage::{DataDir, Disk, Index, Inventory, replace_file};

use self::drops::Drops;
use self::files::{CONSENT, OLDER_RELEASE, drops_file, read, remove, results_file, unusable};
use self::results::Owner;
pub(crate) use self::results::ResultsFile;
use crate::HostConfig;
use crate::disk::build_id::BUILD;
use crate::disk::databases::MakeMachine;
use crate::offline::unreplayable;

/// The override id with which the operator lets a new build run acknowledged commands again,
/// although it may compute other values than clients have seen.
const REPLAY: &str = "replay";

/// How the types of this build differ from the stored values of one group.
#[derive(Debug)]
pub(crate) struct Found {
    group: GroupId,
    /// The index of the restored checkpoint.
    checkpoint: Index,
    /// The index of the newest values that were compared with the types. That is `checkpoint`,
    /// unless the previous build has saved newer values in its results file.
    newest: Index,
    /// For each type, the fields that this build would drop or add.
    edits: Vec<Edit>,
    /// Whether the log may have acknowledged commands for which the previous build has not saved
    /// the computed values. Changed code could compute other values, so replaying such a command
    /// needs the override [`REPLAY`].
    may_lose_results: bool,
}

impl Found {
    /// Collects the differences from an `application` that has just restored `checkpoint`.
    pub(crate) fn new(group: GroupId, checkpoint: Index, application: &dyn Application) -> Self {
        let edits = application.edits();
        Self { group, checkpoint, newest: checkpoint, edits, may_lose_results: false }
    }

    /// Collects the differences from a `replica` that has just restored its checkpoint. Returns
    /// `None` if it has no replicated types.
    pub(crate) fn of_replica(replica: &mut ReplayReplica) -> Option<Self> {
        let position = replica.position();
        Some(Self::new(position.group, position.index, replica.application()?))
    }
}

/// Checks that a code change to the replicated types loses no values in one data directory.
#[derive(Debug)]
pub(crate) struct Edits {
    /// The data directory, for writing and removing files.
    root: Arc<dyn Disk>,
    /// Reads the small files of the data directory.
    files: Inventory,
    /// The header for the results files, in which a single node saves the values that its commands
    /// compute. It identifies the directory, the build and the boot of the machine. `plan`
    /// completes it for each group.
    run: Owner,
    /// The ids with which the operator waives checks: from the settings (index 0), and from the
    /// file `CONSENT` (index 1).
    overrides: [BTreeSet<String>; 2],
}

impl Edits {
    /// Prepares the checks for `directory`, and reads the operator's overrides from `config` and
    /// from the file `CONSENT`.
    pub(crate) fn of(directory: &DataDir, config: &HostConfig) -> Result<Self, OpenError> {
        let (root, store) = (directory.root(), directory.store());
        let files = Inventory::new(Arc::clone(&root), store);
        let file = read(&files, CONSENT).map_err(|error| unusable(CONSENT, &error))?;
        // Any character that cannot be part of an id separates two ids.
        let is_in_id = |it: char| it.is_ascii_alphanumeric() || "-_/".contains(it);
        let ids = |text: &str| text.split(|it| !is_in_id(it)).map(String::from).collect();
        let run = Owner { store, build: *BUILD, boot: config.boot.clone(), ..Owner::default() };
        Ok(Self {
            root,
            files,
            run,
            overrides: [ids(&config.consent), ids(&file.unwrap_or_default())],
        })
    }

    /// Adds the override [`REPLAY`], as if the settings had it (`overrides[0]`). This is for an
    /// operator who has agreed that a replay may give other outcomes than the recorded ones.
    pub(crate) fn allow_replay(&mut self) {
        self.overrides[0].insert(REPLAY.into());
    }

    /// Returns whether a release before 0.2.0 ran last, which leaves the results files stale.
    fn follows_older_release(&self) -> bool {
        matches!(self.files.read(OLDER_RELEASE), Ok(Some(_)))
    }

    /// Returns whether the operator has given the override `id`, in the settings or in the file.
    fn allows(&self, id: &str) -> bool {
        self.overrides.iter().any(|ids| ids.contains(id))
    }

    /// Configures how a newly opened group (`core`) replays `log`, the indexes after its
    /// checkpoint.
    ///
    /// Returns how this build's types differ from the stored values, which the caller must check,
    /// and the file that records the group's results. Returns `None` if the group has no replicated
    /// types.
    pub(crate) fn prepare<C: Responders>(
        &self,
        core: &mut HostCore<C>,
        log: RangeInclusive<Index>,
    ) -> Result<Option<(Found, ResultsFile)>, OpenError> {
        let (group, is_alone) = (core.position().group, core.is_alone());
        let Some(application) = core.application() else { return Ok(None) };
        let (found, past, owner) = self.plan((group, log), application, is_alone)?;
        core.set_past(past);
        Ok(Some((found, ResultsFile::new(Arc::clone(&self.root), group, owner))))
    }

    /// Plans the replay of a group whose `application` has just restored its checkpoint.
    ///
    /// A node without peers saves the values that its commands compute in a *results file*. After a
    /// code change, the new build replays the log and then adopts those values, so that
    /// acknowledged commands keep their effect. The override `REPLAY` lets it replay commands whose
    /// values are not saved.
    ///
    /// `log` has the indexes after the checkpoint, and `is_alone` says whether the node has no
    /// peers. Returns how the types differ from the stored values, what the replay may run and must
    /// adopt, and the header for this process's results file.
    fn plan(
        &self,
        (group, log): (GroupId, RangeInclusive<Index>),
        application: &dyn Application,
        is_alone: bool,
    ) -> Result<(Found, Past, Owner), OpenError> {
        let (checkpoint, end) = (log.start() - 1, *log.end());
        // Treat an unreadable results file as corrupt, not as missing: a missing file would allow
        // any replay.
        let bytes = self.files.read(&results_file(group)).unwrap_or(Some(Vec::new()));
        // Only a single node keeps the file up to date, and only from release 0.2.0 on.
        let bytes = bytes.filter(|_| is_alone && !self.follows_older_release());
        // A build counts as the same only if its executable and its replicated types are the same.
        let build = self.run.build ^ application.program();
        let own = Owner { build, since: checkpoint, ..self.run.clone() };
        let (mut past, mut own) = results::plan(bytes.as_deref(), own, end);
        let mut found = Found::new(group, checkpoint, application);
        // `replayable` is a range, so it covers the log if it contains both ends.
        let is_replayable = |index| past.replayable.contains(&index);
        found.may_lose_results =
            checkpoint < end && ![checkpoint + 1, end].into_iter().all(is_replayable);
        // The recorded values that this build adopts (`taken`) must fit its types too.
        if let Some(taken) = past.taken.as_ref().filter(|it| !it.values.is_empty()) {
            match application.judge_results(&taken.values) {
                Ok(edits) => {
                    found.newest = taken.index;
                    found.edits.extend(edits);
                }
                // This build cannot decode them. With the override, it recomputes them instead.
                Err(_) if self.allows(REPLAY) => {
                    (past.taken, own.inherited, found.may_lose_results) = (None, None, true);
                }
                Err(RestoreError { problem }) => {
                    return Err(unreplayable(format!(
                        "{problem}. If the earlier program has stored it wrongly, {}",
                        Past::ADVICE
                    )));
                }
            }
        }
        if self.allows(REPLAY) {
            past.replayable = 0..Index::MAX;
        }
        Ok((found, past, own))
    }

    /// Tests whether this build could start on the stored `groups` without losing fields or
    /// changing what acknowledged commands have done. Fails if a real start would, but writes
    /// nothing. `machine` creates the state machine of each group.
    pub(crate) fn rehearse(
        &self,
        groups: &[GroupStores],
        machine: MakeMachine<'_>,
    ) -> Result<(), OpenError> {
        let mut all = Vec::new();
        for (group, stored) in (0..).map(GroupId::new).zip(groups) {
            let (mut machine, log) = (machine(group), replayed(stored));
            // The checks concern only replicated types, not a state machine with its own database.
            if machine.own_disk().is_some() || machine.application().is_none() {
                break;
            }
            let mut checkpoint = stored.checkpoint()?;
            let checkpoint = checkpoint.as_mut().map(RecoveredCheckpoint::stored);
            let mut replica = ReplayReplica::new(group, machine, checkpoint)?;
            // `true` plans the replay as for a node without peers. Such a node saves the values
            // that its commands compute in a results file. A cluster member has no such file, so
            // the flag makes no difference for it.
            let (found, past, _) =
                self.plan((group, log.clone()), replica.application().expect("checked"), true)?;
            // Replay the log only if that can fail: if it may have commands whose values were not
            // saved, or if there are saved values (`taken`) to load.
            let must_replay = found.may_lose_results || past.taken.is_some();
            all.push(found);
            replica.set_past(past);
            let mut entries =
                stored.recovered.entries.iter().filter(|it| must_replay && log.contains(&it.index));
            entries.try_for_each(|it| replica.advance(it)).map_err(unreplayable)?;
        }
        self.check_offline(&all)
    }

    /// Checks data for an offline command. The rules for a single node apply, and no safety copy is
    /// made, because the caller keeps the original.
    pub(crate) fn check_offline(&self, found: &[Found]) -> Result<(), OpenError> {
        let (is_alone, is_snapshot) = (true, false);
        self.judge(found, is_alone, is_snapshot).map(drop)
    }

    /// Checks a received snapshot, and records which of its fields this build drops. Unlike at
    /// startup, an override causes no safety copy of the data, because the sender still has it.
    pub(crate) fn check_snapshot(&self, found: &[Found]) -> Result<(), OpenError> {
        let (is_alone, is_snapshot) = (false, true);
        self.judge(found, is_alone, is_snapshot)?;
        self.record_drops(found, is_snapshot)
    }

    /// Checks at startup that this build loses no stored data. The operator can waive a check with
    /// an *override*, an id in the settings or in the file `CONSENT`. If an override lets the start
    /// lose data, this first tries to make a safety copy.
    ///
    /// `place` holds the data directory, its path, and the bytes that the copy must leave free. It
    /// is `None` without a real disk, and no copy is made then.
    pub(crate) fn check_start(
        &self,
        found: &[Found],
        is_alone: bool,
        place: Option<(&DataDir, &Path, u64)>,
    ) -> Result<(), OpenError> {
        let is_snapshot = false;
        let loses_fields = self.judge(found, is_alone, is_snapshot)?;
        // The override `replay` lets changed code run acknowledged commands again. It causes a copy
        // only if it is in the file `CONSENT` (`overrides[1]`). In the settings it is permanent,
        // and would cause a copy at each deployment.
        let replays_once = self.overrides[1].contains(REPLAY);
        let is_overridden =
            loses_fields || replays_once && found.iter().any(|it| it.may_lose_results);
        if let Some((directory, data_dir, kept_free)) = place.filter(|_| is_overridden) {
            // Name the copy by the sum of all checkpoint indexes, which grows as the data changes.
            let number = found.iter().fold(0, |sum: Index, it| sum.saturating_add(it.checkpoint));
            let copy = data_dir.join(format!("kept-log-{number}"));
            match copy::make((directory, data_dir), &copy, kept_free) {
                Ok(()) => {
                    tracing::warn!("a copy from before the override is in {}", copy.display())
                }
                Err(error) => tracing::warn!("the override goes ahead without a copy: {error}"),
            }
        }
        self.remember(found)?;
        // If the build that ran last does not update the results files (the saved values of
        // commands), they are stale. Remove them, and last the marker file that says so.
        if self.follows_older_release() {
            let mut stale =
                found.iter().map(|it| results_file(it.group)).chain([OLDER_RELEASE.into()]);
            stale.try_for_each(|name| {
                remove(&*self.root, &name).map_err(|it| unusable(&name, &it))
            })?;
        }
        // Remove `CONSENT`, so that it cannot waive a later check by accident. Keep it if it has
        // just allowed dropping fields, because the next start may find them still stored. But
        // always remove it if it has `replay`, which must apply to one start only.
        if (replays_once || !loses_fields)
            && let Err(error) = remove(&*self.root, CONSENT)
        {
            tracing::warn!("remove the file {CONSENT}, which is no longer needed: {error}");
        }
        Ok(())
    }

    /// Records which fields this build drops, because the next checkpoints will lack them.
    pub(crate) fn remember(&self, found: &[Found]) -> Result<(), OpenError> {
        let is_snapshot = false;
        self.record_drops(found, is_snapshot)
    }

    /// Records in one file per group which stored fields this build drops. An older build that
    /// needs those fields can then refuse to start, which it could not tell from the data alone.
    ///
    /// A file without entries is removed. `is_snapshot` says that the data is a received snapshot,
    /// which replaces the node's own.
    fn record_drops(&self, found: &[Found], is_snapshot: bool) -> Result<(), OpenError> {
        for Found { group, checkpoint, edits, .. } in found {
            let (before, name) = (self.drops(*group)?, drops_file(*group));
            let written = match before.after(edits, *checkpoint, is_snapshot) {
                after if after == before => Ok(()),
                after if after == Drops::default() => remove(&*self.root, &name),
                after => replace_file(&*self.root, &name, after.to_string().as_bytes()),
            };
            written.map_err(|error| unusable(&name, &error))?;
        }
        Ok(())
    }

    /// Refuses a code change that loses data, unless the operator has given an override for it.
    /// Returns whether an override was used.
    ///
    /// There are two cases. This build may not read (`lost`) or not write back (`unwritten`) a
    /// stored field. Or another build has already deleted a field that this one needs
    /// (`lacks_data`).
    ///
    /// `is_alone` says whether the node has no peers, and `is_snapshot` whether the data is a
    /// received snapshot.
    fn judge(&self, found: &[Found], is_alone: bool, is_snapshot: bool) -> Result<bool, OpenError> {
        // The error describes the first refused change, and lists the override ids of all.
        let (mut is_overridden, mut refused, mut needed_ids) = (false, None, BTreeSet::new());
        for Found { group, newest, edits, .. } in found {
            let drops = self.drops(*group)?;
            for edit in edits {
                // Example: version 3 of the type ran here and deleted a field, and this build is a
                // rollback to version 2. Then `dropped_for` is `Some(3)`.
                let dropped_for = drops.missed_by(edit, *newest, is_snapshot);
                // `Program::Active` means that this build has the same version and schema of the
                // type as the checkpoint, which should therefore have every field. If one is
                // missing (`filled` with its default), another build has deleted it.
                let lacks_data = dropped_for.is_some()
                    || edit.program == Program::Active && !edit.filled.is_empty();
                if !lacks_data && edit.lost.is_empty() && edit.unwritten.is_empty() {
                    continue;
                }
                let id = refusal::override_id(edit, dropped_for);
                // Only a single node may override missing data. In a cluster, two members that lack
                // the data would outvote the member that has it.
                if self.allows(&id) && (is_alone || !lacks_data) {
                    is_overridden = true;
                } else {
                    needed_ids.insert(id);
                    refused
                        .get_or_insert_with(|| (*group, edit, lacks_data.then_some(dropped_for)));
                }
            }
        }
        let Some((group, edit, lack)) = refused else { return Ok(is_overridden) };
        let problem = match lack {
            Some(version) => refusal::of_data((group, edit, version), is_alone, &needed_ids),
            None => refusal::of_program(edit, is_alone, &needed_ids),
        };
        Err(unreplayable(problem))
    }

    /// Reads the record of which fields this node has dropped in `group`. It is empty without a
    /// file.
    fn drops(&self, group: GroupId) -> Result<Drops, OpenError> {
        let name = drops_file(group);
        let text = read(&self.files, &name).map_err(|error| unusable(&name, &error))?;
        Drops::parse(&text.unwrap_or_default()).ok_or_else(|| {
            unusable(
                &name,
                &"it is malformed; delete it if this is the newest program that has run",
            )
        })
    }
}

/// Returns the index of a group's newest checkpoint, or 0 if it has none.
pub(crate) fn checkpoint_index(stored: &GroupStores) -> Index {
    stored.checkpoints.latest().map_or(0, |it| it.index)
}

/// Returns the batches that a start replays.
pub(crate) fn replayed(stored: &GroupStores) -> RangeInclusive<Index> {
    checkpoint_index(stored) + 1..=stored.recovered.entries.last().map_or(0, |it| it.index)
}
