//! Temporary copies of the databases that state machines own.
//!
//! The commands that replay a stopped node never write to its databases. They export each one, and
//! work on a copy that they install from the export.

use std::sync::Arc;

use quorate_host_core::{
    ExportError, GroupStores, RecoveredCheckpoint, Stamp, Stores, catch_panic, install_export,
};
use quorate_replicator::support::own_disk::DatabaseError;
use quorate_replicator::{Env, GroupId, OpenError, StateMachine};
use quorate_storage::{CheckpointMode, CheckpointStore, DataMode, RealDisk};

use crate::HostConfig;
use crate::disk::files;
use crate::disk::files::Purpose;
use crate::disk::scratch::Scratch;

/// Creates an empty state machine for a group.
pub type MakeMachine<'a> = &'a dyn Fn(GroupId) -> Box<dyn StateMachine>;

/// Opens the stores of a stopped node. The newest checkpoint of each group has its whole state.
pub(crate) fn open_stopped(
    driver: &str,
    config: &HostConfig,
    env: &Env,
    make: MakeMachine<'_>,
    purpose: Purpose<'_>,
) -> Result<Stores, OpenError> {
    files::check(config)?;
    let (mut first, mut machines) = (make(GroupId::new(0)), Vec::new());
    let name = first.name();
    if first.own_disk().is_some() {
        machines.push(first);
        machines.extend((1..config.all_groups()).map(GroupId::new).map(make));
    }
    let (mut stores, databases) = files::open(driver, config, env, name, &mut machines, purpose)?;
    let groups = (0..).map(GroupId::new).zip(&mut stores.groups);
    for (((group, stored), database), mut machine) in groups.zip(databases).zip(machines) {
        let own = &stored.checkpoints;
        if database.awaits_install(own)? {
            continue;
        }
        if purpose.mode() != DataMode::ReadOnly {
            // A copy of the directory then has the state, even without the databases.
            database.export(&mut *machine, own, own)?;
            continue;
        }
        // The file stays readable when its directory is gone.
        let scratch = Scratch::new()?;
        let (disk, cache) =
            (Arc::new(RealDisk::new(scratch.as_ref())), config.checkpoint_cache_bytes);
        let target = CheckpointStore::open(disk, group, CheckpointMode::Create, cache)
            .map_err(|error| Scratch::failed(scratch.as_ref(), &error))?;
        database.export(&mut *machine, own, &target)?;
        stored.checkpoints = target;
    }
    let is_lost =
        |it: &GroupStores| it.checkpoints.latest().is_some_and(|it| it.position.is_empty());
    if let Some(group) = stores.groups.iter().position(is_lost) {
        let problem = format!(
            "the checkpoint of g{group} was corrupt, and is set aside; start the node, which gets \
             a snapshot from its peers, or restore a backup"
        );
        return Err(OpenError::Corrupt { problem });
    }
    Ok(stores)
}

/// Why a temporary database cannot be filled.
#[derive(Debug, thiserror::Error)]
enum CopyError {
    #[error(transparent)]
    Open(#[from] DatabaseError),
    /// The database already has content, so the application has probably opened its real database
    /// instead of one in the temporary directory.
    #[error("it is not empty; open the database in the directory that you get")]
    NotEmpty,
    /// The export, which has the content of the original database, cannot be loaded.
    #[error(transparent)]
    Install(#[from] ExportError),
}

/// Gives `machine` a temporary database if it needs one, with the content of `checkpoint`. Returns
/// what remains to be restored.
pub(crate) fn open_copy(
    group: GroupId,
    machine: &mut dyn StateMachine,
    checkpoint: Option<RecoveredCheckpoint>,
) -> Result<Option<RecoveredCheckpoint>, OpenError> {
    let Some(database) = machine.own_disk() else { return Ok(checkpoint) };
    let scratch = Scratch::new()?;
    let path = scratch.as_ref().to_owned();
    let opened = catch_panic(|| {
        if !database.open(Box::new(scratch))?.is_empty() {
            return Err(CopyError::NotEmpty);
        }
        let install = |export| install_export(group, database, export, Stamp::default());
        Ok(checkpoint.map(install).transpose()?)
    });
    opened
        .map_err(|panic| Scratch::failed(&path, &panic))?
        .map_err(|error| Scratch::failed(&path, &error))
}
