//! Protects stored values from code changes. The checks run at startup, when a snapshot is
//! installed, and in all offline commands.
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

/// The override that lets another build apply acknowledged commands again.
const REPLAY: &str = "replay";

/// How the types of this build differ from the stored values of one group.
#[derive(Debug)]
pub(crate) struct Found {
    group: GroupId,
    checkpoint: Index,
    /// The index of the newest stored values: that of the previous build's recorded results if they
    /// are adopted, and otherwise `checkpoint`.
    newest: Index,
    edits: Vec<Edit>,
    /// Whether the replay may need the override [`REPLAY`].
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

/// Checks this build against the stored values of one data directory.
#[derive(Debug)]
pub(crate) struct Edits {
    root: Arc<dyn Disk>,
    files: Inventory,
    /// Identifies this process in results files. `plan` adds each group's program hash and
    /// checkpoint index.
    run: Owner,
    /// The overrides in the settings, and those in the file.
    overrides: [BTreeSet<String>; 2],
}

impl Edits {
    pub(crate) fn of(directory: &DataDir, config: &HostConfig) -> Result<Self, OpenError> {
        let (root, store) = (directory.root(), directory.store());
        let files = Inventory::new(Arc::clone(&root), store);
        let file = read(&files, CONSENT).map_err(|error| unusable(CONSENT, &error))?;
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

    /// Adds the override [`REPLAY`]. An operator who accepts other outcomes also accepts a replay.
    pub(crate) fn allow_replay(&mut self) {
        self.overrides[0].insert(REPLAY.into());
    }

    /// Returns whether a release before 0.2.0 ran last, which leaves the results files stale.
    fn follows_older_release(&self) -> bool {
        matches!(self.files.read(OLDER_RELEASE), Ok(Some(_)))
    }

    fn allows(&self, id: &str) -> bool {
        self.overrides.iter().any(|ids| ids.contains(id))
    }

    /// Configures how a newly opened core replays its log. Returns the differences to check and the
    /// group's results file, or `None` if the core has no replicated types.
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
        let bytes = bytes.filter(|_| is_alone && !self.follows_older_release());
        let build = self.run.build ^ application.program();
        let own = Owner { build, since: checkpoint, ..self.run.clone() };
        let (mut past, mut own) = results::plan(bytes.as_deref(), own, end);
        let mut found = Found::new(group, checkpoint, application);
        let is_replayable = |index| past.replayable.contains(&index);
        found.may_lose_results =
            checkpoint < end && ![checkpoint + 1, end].into_iter().all(is_replayable);
        if let Some(taken) = past.taken.as_ref().filter(|it| !it.values.is_empty()) {
            match application.judge_results(&taken.values) {
                Ok(edits) => {
                    found.newest = taken.index;
                    found.edits.extend(edits);
                }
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

    /// Runs the startup checks on the stored `groups` with the state machines from `machine`, and
    /// fails if a real start would. Writes nothing.
    pub(crate) fn rehearse(
        &self,
        groups: &[GroupStores],
        machine: MakeMachine<'_>,
    ) -> Result<(), OpenError> {
        let mut all = Vec::new();
        for (group, stored) in (0..).map(GroupId::new).zip(groups) {
            let (mut machine, log) = (machine(group), replayed(stored));
            if machine.own_disk().is_some() || machine.application().is_none() {
                break;
            }
            let mut checkpoint = stored.checkpoint()?;
            let checkpoint = checkpoint.as_mut().map(RecoveredCheckpoint::stored);
            let mut replica = ReplayReplica::new(group, machine, checkpoint)?;
            // Plan as a single node. A member of a cluster has no results file, so its plan is the
            // same.
            let (found, past, _) =
                self.plan((group, log.clone()), replica.application().expect("checked"), true)?;
            let is_guarded = found.may_lose_results || past.taken.is_some();
            all.push(found);
            replica.set_past(past);
            let mut entries =
                stored.recovered.entries.iter().filter(|it| is_guarded && log.contains(&it.index));
            entries.try_for_each(|it| replica.advance(it)).map_err(unreplayable)?;
        }
        self.check_offline(&all)
    }

    /// Checks data for an offline command. The rules for a single node apply, and no safety copy is
    /// made, because the caller keeps the original.
    pub(crate) fn check_offline(&self, found: &[Found]) -> Result<(), OpenError> {
        self.judge(found, true, false).map(drop)
    }

    /// Checks a received snapshot. An override needs no safety copy, because the sender still has
    /// the data.
    pub(crate) fn check_snapshot(&self, found: &[Found]) -> Result<(), OpenError> {
        self.judge(found, false, true)?;
        self.record_drops(found, true)
    }

    /// Checks the data at startup. If an override lets the start lose data, this first tries to
    /// make a safety copy.
    ///
    /// `place` holds the data directory, its path, and the bytes that the copy must leave free. It
    /// is `None` without a real disk, and no copy is made then.
    pub(crate) fn check_start(
        &self,
        found: &[Found],
        is_alone: bool,
        place: Option<(&DataDir, &Path, u64)>,
    ) -> Result<(), OpenError> {
        let loses_fields = self.judge(found, is_alone, false)?;
        // Only a `replay` in the file causes a copy. A `replay` in the settings is permanent, and
        // would cause one at each deployment.
        let replays_once = self.overrides[1].contains(REPLAY);
        let is_overridden =
            loses_fields || replays_once && found.iter().any(|it| it.may_lose_results);
        if let Some((directory, data_dir, kept_free)) = place.filter(|_| is_overridden) {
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
        if self.follows_older_release() {
            let mut stale =
                found.iter().map(|it| results_file(it.group)).chain([OLDER_RELEASE.into()]);
            stale.try_for_each(|name| {
                remove(&*self.root, &name).map_err(|it| unusable(&name, &it))
            })?;
        }
        if (replays_once || !loses_fields)
            && let Err(error) = remove(&*self.root, CONSENT)
        {
            tracing::warn!("remove the file {CONSENT}, which is no longer needed: {error}");
        }
        Ok(())
    }

    /// Records which fields this build drops, because the next checkpoints will lack them.
    pub(crate) fn remember(&self, found: &[Found]) -> Result<(), OpenError> {
        self.record_drops(found, false)
    }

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

    /// Fails if data would be lost, or is missing, and no override allows that. Returns whether an
    /// override was used.
    fn judge(&self, found: &[Found], is_alone: bool, is_snapshot: bool) -> Result<bool, OpenError> {
        let (mut is_overridden, mut refused, mut lacking) = (false, None, BTreeSet::new());
        for Found { group, newest, edits, .. } in found {
            let drops = self.drops(*group)?;
            for edit in edits {
                let dropped_for = drops.missed_by(edit, *newest, is_snapshot);
                // A checkpoint has every field that its writer encodes. So if this build has the
                // active shape and must still fill a field with its default, another build has
                // dropped it.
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
                    lacking.insert(id);
                    refused
                        .get_or_insert_with(|| (*group, edit, lacks_data.then_some(dropped_for)));
                }
            }
        }
        let Some((group, edit, lack)) = refused else { return Ok(is_overridden) };
        let problem = match lack {
            Some(dropped_for) => refusal::of_data((group, edit, dropped_for), is_alone, &lacking),
            None => refusal::of_program(edit, is_alone, &lacking),
        };
        Err(unreplayable(problem))
    }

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

pub(crate) fn checkpoint_index(stored: &GroupStores) -> Index {
    stored.checkpoints.latest().map_or(0, |it| it.index)
}

/// Returns the batches that a start replays.
pub(crate) fn replayed(stored: &GroupStores) -> RangeInclusive<Index> {
    checkpoint_index(stored) + 1..=stored.recovered.entries.last().map_or(0, |it| it.index)
}
