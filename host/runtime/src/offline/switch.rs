//! Switches the data directory of a stopped node to another driver.
//!
//! ```text
//!   Hosted<A>::leave       lock, verify, replay up to the last batch known to be decided
//!         |
//!         | PendingSwitch  the lock and the state of each group
//!         v
//!   Hosted<B>::take_over   back up the directory -> write the new data next to the old
//!                          -> open it with B and compare -> point the MANIFEST at it
//! ```
//!
//! 1. Until the MANIFEST names the new data, the old data changes no more than in a normal start.
//!    One rename activates all groups. See `docs/decisions/0016`.
//! 2. Data is activated only after the new driver has opened it and it matches the old state.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::{fmt, fs, io};

use quorate_host_core::{
    GroupStores, HandOver, HandOverError, Inheritance, Note, Stores, StoresConfig, catch_panic,
    store_export,
};
use quorate_replicator::{
    ClusterId, Durability, ErrorKind, GroupId, NodeId, OpenError, Position, SessionId,
    StateMachine, into_error,
};
use quorate_storage::{
    CheckpointMode, CheckpointStore, DataDir, DataMode, Disk as _, Identity, RealDisk,
};
use thiserror::Error;

use crate::disk::damage::marker;
use crate::disk::damage::opening::open_error;
use crate::disk::databases::open_stopped;
use crate::disk::edits::{Edits, Found, copy, replayed};
use crate::disk::files::Purpose;
use crate::disk::generated_key;
use crate::disk::notes::Notes;
use crate::offline::recovery::{Forked, check_all_used};
use crate::offline::{Offline, consent, turn, unreplayable};

/// The identity of a data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DataDirInfo {
    /// The driver that wrote the directory.
    pub driver: String,
    /// The cluster.
    pub cluster: ClusterId,
    /// The node.
    pub node: NodeId,
    /// The number of groups at the first start.
    pub groups: u32,
    /// The number of groups that were added since.
    pub added_groups: u32,
    /// The name of the state machine that stored the state; empty if an early version wrote it.
    pub machine: String,
    /// Whether the node has found corruption, and has not started since.
    pub is_damaged: bool,
}

/// Reads the identity of a data directory without locking or verifying it. Returns `None` if the
/// directory is not initialized.
///
/// # Errors
///
/// Fails if the directory cannot be read or its MANIFEST is corrupt.
pub fn data_dir_info(data_dir: &Path) -> Result<Option<DataDirInfo>, OpenError> {
    let found = DataDir::peek(&RealDisk::new(data_dir)).map_err(|error| OpenError::Directory {
        directory: data_dir.display().to_string(),
        problem: error.to_string(),
    })?;
    Ok(found.map(|identity| {
        let home = identity.home_groups();
        let Identity { cluster, node, driver, groups, machine } = identity;
        let (cluster, node) = (ClusterId::new(cluster), NodeId::new(node));
        let is_damaged = marker::read(&RealDisk::new(data_dir)).is_some();
        DataDirInfo {
            driver,
            cluster,
            node,
            groups: home,
            added_groups: groups - home,
            machine,
            is_damaged,
        }
    }))
}

/// Options for a driver switch.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct SwitchOptions {
    /// Continues from this replica's whole log, and loses any batches that only other nodes have.
    ///
    /// The log may include undecided frames, whose callers never got an answer. The data continues
    /// in a new [`Timeline`](quorate_replicator::Timeline).
    pub from_this_replica: bool,
    /// Where to back up the directory before the switch. The path must not exist, or must be an
    /// empty directory. The default is the data directory's path plus `.before-switch-N`, with the
    /// first free N from 1. It is inside the data directory if that is the root of a volume, if
    /// its parent cannot be written, or if a single node only accepts other outcomes.
    pub backup: Option<PathBuf>,
    /// Also accepts the current driver as the new one. With `from_this_replica`, this recovers from
    /// a lost quorum.
    pub allow_same_driver: bool,
    /// With `from_this_replica`: the positions of steps that panic, and are left out even if they
    /// were acknowledged.
    pub skip: Vec<Position>,
    /// The text with which an error has named a difference from the recorded outcomes. The data
    /// then continues with the outcomes of this program, in a new timeline. A member of a cluster
    /// also needs `from_this_replica`.
    pub accept_other_outcomes: Option<String>,
}

impl SwitchOptions {
    const fn forks(&self) -> bool {
        self.from_this_replica || self.accept_other_outcomes.is_some()
    }

    /// Whether the switch only accepts the other outcomes of a single node.
    const fn is_consent(&self) -> bool {
        self.forks() && !self.from_this_replica
    }

    /// Returns the groups, if these options accept all that their fork changes.
    fn consent_to(
        &self,
        Forked { mut groups, other_outcomes, edits }: Forked,
    ) -> Result<(Vec<HandOver>, Vec<Found>), SwitchError> {
        if !self.from_this_replica {
            if other_outcomes.is_empty() {
                return Err(SwitchError::SameOutcomes);
            }
            if groups.iter().any(|it| !it.left_behind.is_empty()) {
                return Err(SwitchError::HasOtherMembers);
            }
            groups.iter_mut().for_each(|it| it.missing = None);
        }
        match consent::check(&other_outcomes, self.accept_other_outcomes.as_deref()) {
            Ok(()) => Ok((groups, edits)),
            Err(error) if self.accept_other_outcomes.is_some() => {
                Err(SwitchError::NotAccepted(error))
            }
            Err(error) => Err(error.into()),
        }
    }
}

/// The result of a driver switch.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SwitchReport {
    /// The old driver.
    pub from: &'static str,
    /// The new driver.
    pub to: &'static str,
    /// The node, which is now the only voter.
    pub node: NodeId,
    /// The path of the backup.
    pub backup: PathBuf,
    /// The result for each group.
    pub groups: Vec<GroupSwitched>,
}

/// The result of a driver switch for one group.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupSwitched {
    /// The group.
    pub group: GroupId,
    /// The position from which the group continues. All accepted frames precede it.
    pub position: Position,
    /// The hash of the history up to `position`.
    pub history: [u8; 32],
    /// The number of live sessions.
    pub sessions: u64,
    /// The number of state machine pairs, each read back and compared.
    pub pairs: u64,
    /// Describes the decisions that may have been lost; `None` if nothing was lost.
    pub missing: Option<String>,
    /// The former members. They must rejoin with empty data directories.
    pub left_behind: Vec<NodeId>,
}

/// Why a driver switch failed. The directory is unchanged, except possibly after `InForce`.
#[derive(Debug, Error)]
#[non_exhaustive]
pub enum SwitchError {
    /// The old driver cannot open the directory, or the new driver rejects its content.
    #[error(transparent)]
    Open(#[from] OpenError),
    /// This replica may lack decided batches.
    #[error(
        "{group}: {missing}. To continue from this replica instead, and lose writes that only \
         other nodes have, use `--from-this-replica`"
    )]
    Unsure {
        /// The group.
        group: GroupId,
        /// Describes the data that may be missing, and how to make the switch safe.
        missing: String,
    },
    /// The directory already uses the requested driver.
    #[error("data directory {directory} has driver `{driver}` already: nothing is to be done")]
    Same {
        /// The data directory.
        directory: String,
        /// The driver.
        driver: String,
    },
    /// The node runs in memory, so it has no stored data.
    #[error("durability is memory: there is no stored data to convert to another driver")]
    InMemory,
    /// The backup path cannot be used.
    #[error("backup {path}: {problem}")]
    Backup {
        /// The path.
        path: String,
        /// The problem and its remedy.
        problem: String,
    },
    /// The backup or the new data could not be written.
    #[error(
        "cannot {what}: {problem}. Nothing was changed. A switch needs about {backup_mib} MiB in \
         {backup} and {data_mib} MiB in {directory}"
    )]
    Write {
        /// The step that failed.
        what: &'static str,
        /// The underlying error.
        problem: String,
        /// The data directory.
        directory: String,
        /// The additional space needed in the data directory, in MiB.
        data_mib: u64,
        /// The path of the backup.
        backup: String,
        /// The space needed for the backup, in MiB.
        backup_mib: u64,
    },
    /// The new data does not match the old state. This indicates a bug or a faulty disk.
    #[error(
        "the new driver loaded {found}, expected {left}. Nothing was changed; run \
         `quorate verify`, and report this if that finds nothing"
    )]
    Differs {
        /// The state that the new driver found.
        found: String,
        /// The state that the old driver left.
        left: String,
    },
    /// Activating the new data failed, but may have taken effect.
    #[error(
        "cannot activate the new data: {problem}. The MANIFEST in {directory} names the active \
         driver; the old data is in {backup}"
    )]
    InForce {
        /// The underlying error.
        problem: String,
        /// The data directory.
        directory: String,
        /// The path of the backup.
        backup: String,
    },
    /// The replay has found another difference than the accepted ones.
    #[error(transparent)]
    NotAccepted(OpenError),
    /// There are no other outcomes to accept.
    #[error(
        "this program reproduces the recorded outcomes, so nothing was changed; start the node"
    )]
    SameOutcomes,
    /// Other outcomes were accepted for one member of a cluster.
    #[error(
        "nothing was changed, because this node has other members; run the earlier program, or \
         `quorate repair` on this node; if no node can go on, stop all, and also pass `--survivor \
         NODE --accept-data-loss` to `quorate recover`, which leaves validators with driver local"
    )]
    HasOtherMembers,
}

impl SwitchError {
    /// Returns what the error means for the caller.
    pub fn kind(&self) -> ErrorKind {
        match self {
            Self::Open(error) | Self::NotAccepted(error) => error.kind(),
            Self::Unsure { .. }
            | Self::Same { .. }
            | Self::SameOutcomes
            | Self::HasOtherMembers => ErrorKind::Conflict,
            Self::InMemory | Self::Backup { .. } => ErrorKind::Invalid,
            Self::Write { .. } | Self::Differs { .. } => ErrorKind::Fault,
            Self::InForce { .. } => ErrorKind::OutcomeUnknown,
        }
    }
}

into_error!(SwitchError);

/// The state that a driver has left for another to [take over](crate::Hosted::take_over).
///
/// Holds the directory lock. Dropping it cancels the switch and leaves the directory unchanged.
pub struct PendingSwitch {
    directory: DataDir,
    from: &'static str,
    /// The path of the directory, for messages.
    name: String,
    groups: Vec<HandOver>,
    options: SwitchOptions,
    edits: (Edits, Vec<Found>),
}

impl fmt::Debug for PendingSwitch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("PendingSwitch")
            .field("directory", &self.name)
            .field("from", &self.from)
            .field("groups", &self.groups)
            .finish_non_exhaustive()
    }
}

impl Offline<'_> {
    /// The first half of a driver switch: locks and verifies the data directory, and replays each
    /// group to the state that the new driver takes over. See
    /// [`Hosted::leave`](crate::Hosted::leave).
    pub(crate) fn leave(&self, options: &SwitchOptions) -> Result<PendingSwitch, SwitchError> {
        if self.env.durability == Durability::Memory {
            return Err(SwitchError::InMemory);
        }
        let purpose = if options.from_this_replica {
            Purpose::Recovery
        } else {
            Purpose::Offline(DataMode::Existing)
        };
        let Stores { directory, log, groups: mut stored } =
            open_stopped(self.driver.name(), self.config, self.env, self.machine, purpose)?;
        // A recovery from this replica alone goes on despite corruption. Any other switch fails.
        let damage = match directory.check(&log).map_err(|error| (error.damage(), error)) {
            Err((Some(damage), _)) if options.from_this_replica => Some(damage),
            checked => checked.map(|_| None).map_err(|(_, error)| open_error(error))?,
        };
        stored.iter_mut().try_for_each(|stored| stored.verify().map(drop))?;
        // The notes record each group's panics and state differences. `guard` checks that this
        // build loses no stored data.
        let notes = Notes::of(&directory).all(self.config.all_groups())?;
        let mut guard = Edits::of(&directory, self.config)?;
        if options.accept_other_outcomes.is_some() {
            guard.allow_replay();
        }
        // A switch *forks* if it may lose writes, or replay them with other outcomes. The data then
        // gets a new timeline, which tells clients that writes they have seen may be gone.
        // `consent_to` fails unless the operator's options accept every such change. Without a
        // fork, the state is handed over as it is.
        let (groups, found) = match options.forks() {
            true => {
                let (data, skip) = ((&directory, &guard), &options.skip);
                options.consent_to(self.fork(
                    data,
                    &log.reader(),
                    damage,
                    stored,
                    notes,
                    skip,
                )?)?
            }
            false => {
                check_all_used(&options.skip)?;
                self.hand_over((&directory, &guard), stored, notes)?
            }
        };
        drop(log);
        Ok(PendingSwitch {
            directory,
            from: self.driver.name(),
            name: self.env.data_dir.display().to_string(),
            groups,
            options: options.clone(),
            edits: (guard, found),
        })
    }

    /// Replays each group, and hands it over if this node has all its decisions.
    fn hand_over(
        &self,
        (directory, guard): (&DataDir, &Edits),
        stored: Vec<GroupStores>,
        mut notes: BTreeMap<GroupId, Note>,
    ) -> Result<(Vec<HandOver>, Vec<Found>), SwitchError> {
        let mut found = Vec::new();
        let hand_over = |(group, stored)| {
            let mut core =
                self.begin(group, (self.machine)(group), &stored, directory, Vec::new())?;
            found.extend(guard.prepare(&mut core, replayed(&stored))?.map(|it| it.0));
            core.leave_out(notes.remove(&group).unwrap_or_default().skipped, None);
            turn(&mut core)?;
            core.hand_over(false).map_err(|error| match error {
                HandOverError::Unsure { missing } => SwitchError::Unsure { group, missing },
                error => unreplayable(error).into(),
            })
        };
        let groups: Result<_, _> = (0..).map(GroupId::new).zip(stored).map(hand_over).collect();
        guard.check_offline(&found)?;
        Ok((groups?, found))
    }

    /// See [`Hosted::take_over`](crate::Hosted::take_over).
    pub(crate) fn take_over(
        &self,
        leaving: PendingSwitch,
        agrees: &dyn Fn() -> Result<(), SwitchError>,
    ) -> Result<SwitchReport, SwitchError> {
        let PendingSwitch { mut directory, from, name, groups, options, edits } = leaving;
        if from == self.driver.name() && !options.allow_same_driver {
            return Err(SwitchError::Same { directory: name, driver: from.into() });
        }
        let backup = Backup::begin(&self.env.data_dir, &options)?;
        let bytes = directory.bytes().unwrap_or(0);
        let space = SpaceNeeded {
            directory: name.clone(),
            // The new data has a fresh log; the old log's content moves into the checkpoint.
            data_bytes: bytes + self.config.log.segment_bytes,
            backup: backup.path.display().to_string(),
            backup_bytes: bytes,
        };
        let built = copy::fill((&directory, &self.env.data_dir), &backup.path)
            .map_err(|error| space.failed("copy the data directory", &error))
            .and_then(|()| self.build(&directory, groups, options.forks(), &space))
            .and_then(|built| agrees().map(|()| built));
        let (begun, groups) = match built {
            Ok(built) => built,
            Err(error) => {
                // Leftovers only waste space, and the next start tries again to remove them.
                let _ = directory.remove_others();
                generated_key::remove_others(&self.env.data_dir, directory.store());
                backup.remove();
                return Err(error);
            }
        };
        directory.commit_switch(begun).map_err(|error| SwitchError::InForce {
            problem: error.to_string(),
            directory: name,
            backup: space.backup,
        })?;
        generated_key::remove_others(&self.env.data_dir, directory.store());
        let (node, backup, (guard, found)) = (self.env.node, backup.path, edits);
        if let Err(error) = guard.remember(&found) {
            tracing::warn!("{error}");
        }
        drop(directory);
        self.record_inventory();
        Ok(SwitchReport { from, to: self.driver.name(), node, backup, groups })
    }

    /// Writes the new data and verifies it.
    fn build(
        &self,
        directory: &DataDir,
        left: Vec<HandOver>,
        must_see_moves: bool,
        space: &SpaceNeeded,
    ) -> Result<(DataDir, Vec<GroupSwitched>), SwitchError> {
        let store = SessionId::random().map(SessionId::bytes);
        let store = store.map_err(|error| space.failed("generate a random number", &error))?;
        let begun = directory.begin_switch(self.driver.name(), store);
        let begun = begun.map_err(|error| space.failed("prepare the new data", &error))?;
        self.found_groups(begun, left, must_see_moves, &|what, problem| space.failed(what, problem))
    }

    /// Starts each group in `begun`, which has the old checkpoints and no log, and verifies it.
    ///
    /// `failed` describes a write that failed.
    pub(crate) fn found_groups(
        &self,
        mut begun: DataDir,
        left: Vec<HandOver>,
        must_see_moves: bool,
        failed: &dyn Fn(&'static str, &dyn fmt::Display) -> SwitchError,
    ) -> Result<(DataDir, Vec<GroupSwitched>), SwitchError> {
        let store = begun.store();
        let (mut jobs, mut expected) = (Vec::new(), Vec::new());
        let opened = begun.open_log(self.config.log.clone(), 0, BTreeMap::new());
        let (mut log, _) = opened.map_err(|error| failed("create a new log", &error))?;
        for (group, mut left) in (0..).map(GroupId::new).zip(left) {
            let missing = left.missing.take();
            expected.push((left.state, missing, std::mem::take(&mut left.left_behind)));
            let export = left.take_export();
            let (job, records) = self.driver.found(left, store)?;
            jobs.push((group, job, export));
            let records = (1..).zip(records).map(|(seq, record)| (seq, true, record));
            log.submit(group, records.collect())
                .map_err(|error| failed("write the new log", &error))?;
        }
        log.close().map_err(|error| failed("write the new log", &error))?;
        let durable = log.durable_lsn();
        drop(log);
        for (group, job, export) in jobs {
            let write = catch_panic(|| job.into_write(durable)).map_err(unreplayable)?;
            let cache = self.config.checkpoint_cache_bytes;
            let failed = |error: &dyn fmt::Display| failed("write the new checkpoint", error);
            let store = CheckpointStore::open(begun.disk(), group, CheckpointMode::Create, cache)
                .map_err(|error| failed(&error))?;
            match export {
                // The node's database installs it at the next start.
                Some(export) => {
                    store_export(&store, &write, export, &|| false).map_err(|it| failed(&it))?;
                }
                None => store.write(write).map_err(|error| failed(&error))?,
            }
        }
        self.check_new_data(begun, expected, self.machines(must_see_moves)?, store)
    }

    /// Opens the new data as a normal start would, and compares it with the old state.
    fn check_new_data(
        &self,
        begun: DataDir,
        expected: Vec<(Inheritance, Option<String>, Vec<NodeId>)>,
        machines: impl Iterator<Item = Box<dyn StateMachine>>,
        store: [u8; 16],
    ) -> Result<(DataDir, Vec<GroupSwitched>), SwitchError> {
        let stores = StoresConfig {
            store,
            mode: DataMode::Existing,
            log: self.config.log.clone(),
            checkpoint_cache_bytes: self.config.checkpoint_cache_bytes,
        };
        let name = self.env.data_dir.display().to_string();
        let Stores { directory, log, groups } = Stores::open_in(begun, &name, stores)?;
        let mut switched = Vec::with_capacity(groups.len());
        let groups = (0..).map(GroupId::new).zip(groups).zip(expected);
        for (((group, mut stored), (state, missing, left_behind)), machine) in groups.zip(machines)
        {
            let summary = stored.verify()?;
            let mut core = self.begin(group, machine, &stored, &directory, vec![self.env.node])?;
            let found = core.inheritance();
            if found != state {
                let found = format!("{group} with {found:?}");
                return Err(SwitchError::Differs { found, left: format!("{state:?}") });
            }
            turn(&mut core)?;
            let members = core.status().members;
            if !core.is_ready() || members != [self.env.node] {
                return Err(SwitchError::Differs {
                    found: format!(
                        "{group} with {members:?} as voters, ready: {}",
                        core.is_ready()
                    ),
                    left: format!("a ready group with {} as its only voter", self.env.node),
                });
            }
            switched.push(GroupSwitched {
                group,
                position: state.position,
                history: state.history,
                sessions: state.sessions,
                pairs: summary.machine.pairs,
                missing,
                left_behind,
            });
        }
        drop(log);
        Ok((directory, switched))
    }
}

/// The paths and space that a switch needs, for error messages.
struct SpaceNeeded {
    directory: String,
    data_bytes: u64,
    backup: String,
    backup_bytes: u64,
}

impl SpaceNeeded {
    fn failed(&self, what: &'static str, problem: &dyn fmt::Display) -> SwitchError {
        SwitchError::Write {
            what,
            problem: problem.to_string(),
            directory: self.directory.clone(),
            data_mib: self.data_bytes.div_ceil(1 << 20),
            backup: self.backup.clone(),
            backup_mib: self.backup_bytes.div_ceil(1 << 20),
        }
    }
}

/// The backup directory.
struct Backup {
    path: PathBuf,
    /// Whether the switch created the directory.
    is_new: bool,
}

impl Backup {
    /// Checks the path and creates the directory if it is missing.
    fn begin(data_dir: &Path, options: &SwitchOptions) -> Result<Self, SwitchError> {
        let default = |is_inside| Self::at(default_backup_path(data_dir, is_inside));
        match &options.backup {
            Some(path) => Self::at(path.clone()),
            // A service may write nothing but its data directory.
            None => default(options.is_consent()).or_else(|_| default(true)),
        }
    }

    fn at(path: PathBuf) -> Result<Self, SwitchError> {
        let refused =
            |problem: String| SwitchError::Backup { path: path.display().to_string(), problem };
        let io = |error: io::Error| refused(format!("{error}; name another with `--backup`"));
        let is_new = match fs::read_dir(&path) {
            Ok(mut entries) => match entries.next() {
                None => false,
                Some(_) => {
                    return Err(refused("it is not empty; name one that is new or empty".into()));
                }
            },
            Err(error) if error.kind() == io::ErrorKind::NotFound => true,
            Err(error) => return Err(io(error)),
        };
        if is_new {
            // Create it like a data directory: durably, and accessible only to its owner.
            RealDisk::new(&path).create_dir_all("").map_err(io)?;
        }
        Ok(Self { path, is_new })
    }

    /// Removes the backup after a failed switch. Ignores errors, since leftovers only waste space.
    fn remove(&self) {
        if self.is_new {
            let _ = fs::remove_dir_all(&self.path);
            return;
        }
        for entry in fs::read_dir(&self.path).into_iter().flatten().flatten() {
            let path = entry.path();
            let _ = if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
        }
    }
}

/// Returns the first free path of the form `{data_dir}.before-switch-N`. It also `is_inside` a
/// directory that is the root of a volume, because the parent of that may not outlast a container.
fn default_backup_path(data_dir: &Path, is_inside: bool) -> PathBuf {
    let path = data_dir.canonicalize().unwrap_or_else(|_| data_dir.to_owned());
    let name = path.file_name().unwrap_or_else(|| OsStr::new("data"));
    let device = |path: &Path| fs::metadata(path).ok().map(|it| it.dev());
    let is_volume = path.parent().is_some_and(|parent| device(parent) != device(&path));
    let numbered = |number: u64| {
        let mut name = name.to_owned();
        name.push(format!(".before-switch-{number}"));
        if is_inside || is_volume { path.join(name) } else { path.with_file_name(name) }
    };
    (1..).map(numbered).find(|path| !path.exists()).expect("some number is unused")
}
