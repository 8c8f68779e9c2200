//! Guards stored values against an edited program, on every way in.
//!
//! ```text
//!   start, snapshot, restore,  --Found-->  decision  --> a refusal, with its ways out
//!   recovery, driver switch                   ^      --> a copy, and new records
//!                                             |
//!                          CONSENT, BUILD, FIELDS_CHECKED, gN.dropped
//! ```

mod builds;
pub(crate) mod copy;
mod decision;
mod drops;
mod files;
mod refusal;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quorate_engine::{GroupStores, HostCore, ReplayReplica, Responders};
use quorate_replicator::application::Edit;
use quorate_replicator::{GroupId, OpenError, Position, RestoreError};
use quorate_storage::{DataDir, Disk, Entry, Index, Inventory, replace_file};

use self::builds::Builds;
use self::decision::{Facts, Verdict, Way, decide};
use self::drops::Drops;
use self::files::{CHECKED, CONSENT, drops_file, read, remove, unusable};
use crate::HostConfig;
use crate::disk::build_id::BUILD;

/// Begins the problem `commands_reapplied`.
pub(crate) const REAPPLIES: &str = "this program applies commands again that another build has \
    acknowledged, so a changed rule changes their results";

/// How the program differs from the checkpoint of one group.
#[derive(Debug)]
pub(crate) struct Found {
    group: GroupId,
    checkpoint: Index,
    pub(crate) edits: Vec<Edit>,
    pub(crate) replays_other_build: bool,
}

impl Found {
    /// `replica` has just restored its checkpoint.
    pub(crate) fn of_replica(replica: &mut ReplayReplica) -> Self {
        Self::new(replica.position(), replica.edits())
    }

    /// Returns `None` unless `core` has just restored a state. It replays the `foreign` entries.
    pub(crate) fn of_core<C: Responders>(
        core: &mut HostCore<C>,
        foreign: &[Entry],
    ) -> Option<Self> {
        let mut found = Self::new(core.position(), core.take_edits()?);
        for entry in foreign {
            found.replays_other_build |= core.preview(entry, &mut found.edits);
        }
        Some(found)
    }

    const fn new(Position { group, index, .. }: Position, edits: Vec<Edit>) -> Self {
        Self { group, checkpoint: index, edits, replays_other_build: false }
    }
}

/// What an accepted program asks of its caller.
#[derive(Debug, Default)]
struct Accepted {
    wants_copy: bool,
    /// The consents with which it may start without the copy.
    waivers: BTreeSet<String>,
    needs_consent: bool,
}

/// The records about edits in one data directory.
#[derive(Debug)]
pub(crate) struct Edits {
    root: Arc<dyn Disk>,
    files: Inventory,
    consent: BTreeSet<String>,
    was_checked: bool,
    builds: Builds,
}

impl Edits {
    pub(crate) fn of(directory: &DataDir, config: &HostConfig) -> Result<Self, OpenError> {
        let files = Inventory::new(directory.root(), directory.store());
        let text = |name| read(&files, name).map_err(|error| unusable(name, &error));
        let consent = format!("{},{}", config.consent, text(CONSENT)?.unwrap_or_default());
        let is_in_id = |it: char| it.is_ascii_alphanumeric() || "-_/".contains(it);
        Ok(Self {
            consent: consent.split(|it| !is_in_id(it)).map(String::from).collect(),
            was_checked: text(CHECKED)?.is_some(),
            builds: Builds::parse(*BUILD, &text(builds::FILE).ok().flatten().unwrap_or_default()),
            root: directory.root(),
            files,
        })
    }

    /// For the empty directory of a restore, which no older release has used.
    pub(crate) fn checked(self) -> Self {
        Self { was_checked: true, ..self }
    }

    /// Returns the entries of a group's log that this build replays, and may not have written.
    pub(crate) fn foreign(&self, group: GroupId, stored: &GroupStores) -> Vec<Entry> {
        self.builds.foreign(group, checkpoint_of(stored), &stored.recovered.entries)
    }

    /// Judges data that goes on as a single node, and whose caller keeps the original.
    pub(crate) fn check_offline(&self, found: &[Found]) -> Result<(), OpenError> {
        self.judge(found, Way::Offline).map(drop)
    }

    /// Returns the copy of this deployment, if it has all that the `groups` have decided.
    pub(crate) fn current_copy(&self, data_dir: &Path, groups: &[GroupStores]) -> Option<PathBuf> {
        let is_unchanged = (0..).map(GroupId::new).zip(groups).all(|(group, stored)| {
            self.builds.is_unchanged(group, checkpoint_of(stored), &stored.recovered.entries)
        });
        Some(copy::place(data_dir, &self.builds)).filter(|it| is_unchanged && copy::is_complete(it))
    }

    /// Judges a snapshot. It needs no copy, because its sender has the data.
    pub(crate) fn check_snapshot(&self, found: &Found) -> Result<(), OpenError> {
        let found = std::slice::from_ref(found);
        self.judge(found, Way::Snapshot)?;
        self.record_drops(found, true)
    }

    /// Judges a start on logs with these `ends`. On a real disk, `place` has the directory, its
    /// path, and the bytes that a copy must leave free. Returns the problem `commands_reapplied`.
    pub(crate) fn check_start(
        &mut self,
        found: &[Found],
        (is_alone, ends): (bool, Vec<Index>),
        place: Option<(&DataDir, &Path, u64)>,
    ) -> Result<Option<String>, OpenError> {
        let Accepted { wants_copy, waivers, needs_consent } =
            self.judge(found, if is_alone { Way::SingleStart } else { Way::MemberStart })?;
        let replays = found.iter().any(|it| it.replays_other_build);
        let (record, mut problem) = (self.builds.start(ends, wants_copy), None);
        if let Some((_, data_dir, _)) = place.filter(|_| record.is_some()) {
            let taken = copy::place(data_dir, &self.builds);
            copy::vacate(&taken).map_err(|error| unusable(&taken.display().to_string(), &error))?;
        }
        if let Some((directory, data_dir, kept_free)) = place.filter(|_| wants_copy) {
            let copy = copy::place(data_dir, &self.builds);
            let kept = match copy::make((directory, data_dir), &copy, kept_free) {
                Ok(()) => format!("the data from before is in {}", copy.display()),
                Err(error) if waivers.is_empty() => {
                    format!("the data from before could not be copied: {error}")
                }
                Err(error) => {
                    return Err(RestoreError::new(format!(
                        "this program drops stored fields, and cannot copy the data first: \
                         {error}; make room, or, to start without a copy, {}",
                        refusal::add_consent(&waivers)
                    ))
                    .into());
                }
            };
            problem = (is_alone && replays).then(|| format!("{REAPPLIES}; {kept}"));
            tracing::warn!("{}", problem.as_ref().unwrap_or(&kept));
        }
        self.remember(found)?;
        let has_lost = found.iter().flat_map(|it| &it.edits).any(|it| !it.lost.is_empty());
        let record = record.filter(|_| place.is_some()).map(|it| (builds::FILE, it));
        let checked = (!self.was_checked && !has_lost).then(|| (CHECKED, String::new()));
        self.was_checked |= !has_lost;
        // A node on a full disk must start all the same.
        for (name, text) in record.into_iter().chain(checked) {
            if let Err(error) = replace_file(&*self.root, name, text.as_bytes()) {
                tracing::warn!("cannot write {name}, which guards the next edit: {error}");
            }
        }
        if !needs_consent && let Err(error) = remove(&*self.root, CONSENT) {
            tracing::warn!("remove the file {CONSENT}, which is no longer needed: {error}");
        }
        Ok(problem)
    }

    /// Records what the next checkpoints will lack.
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

    fn judge(&self, found: &[Found], way: Way) -> Result<Accepted, OpenError> {
        let (mut accepted, mut refused, mut lacking) = (Accepted::default(), None, BTreeSet::new());
        for Found { group, checkpoint, edits, replays_other_build } in found {
            let drops = self.drops(*group)?;
            // The log may have the steps of a type that is not active in the checkpoint.
            accepted.wants_copy |= way.is_alone() && *replays_other_build;
            for edit in edits {
                let facts = Facts {
                    edit,
                    dropped_for: drops.missed_by(edit, *checkpoint, way == Way::Snapshot),
                    way,
                    has_consent: false,
                    was_checked: self.was_checked,
                    replays_other_build: *replays_other_build,
                };
                let id = refusal::consent_id(&facts);
                let has_consent = self.consent.contains(&id);
                accepted.needs_consent |= has_consent && decide(&facts) >= Verdict::Copy;
                let verdict = decide(&Facts { has_consent, ..facts });
                accepted.wants_copy |= verdict > Verdict::Start;
                match verdict {
                    Verdict::Start | Verdict::CopyIfRoom => {}
                    Verdict::Copy => drop(accepted.waivers.insert(id)),
                    Verdict::RefuseProgram | Verdict::RefuseData => {
                        lacking.insert(id);
                        refused.get_or_insert((*group, facts, verdict));
                    }
                }
            }
        }
        match refused {
            Some((group, facts, verdict)) => {
                Err(RestoreError::new(refusal::describe((group, &facts, verdict), &lacking)).into())
            }
            None => Ok(accepted),
        }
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

pub(crate) fn checkpoint_of(stored: &GroupStores) -> Index {
    stored.checkpoints.latest().map_or(0, |it| it.index)
}
