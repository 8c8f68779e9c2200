//! Selects the chunks of a backup or of a moment, and restores a data directory from them.

use std::fmt;
use std::pin::pin;
use std::sync::Arc;
use std::time::SystemTime;

use futures_util::TryStreamExt as _;
use humantime::format_rfc3339_millis;
use quorate::builtin::{self, MomentFilter, RestoreInput, RestoreReport};
use quorate::plugin::{BackupChunk, BackupPart};
use quorate::{
    ClusterId, Config, Drivers, GroupId, LogTime, NodeError, OpenError, Origin, StateMachine,
};
use tokio::sync::mpsc;

use crate::chunks::{self, ChunkEntry};
use crate::error::BackupError;
use crate::id::BackupId;
use crate::info::BackupInfo;
use crate::manifest::Manifest;
use crate::repository::Repository;

/// The state to restore.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum RestorePoint {
    /// The newest backup.
    #[default]
    Newest,
    /// This backup.
    Backup(BackupId),
    /// The last backup up to this time, and the log of the next one up to this time.
    Moment(SystemTime),
}

/// Creates an empty state machine for a group.
pub type MachineFactory = Arc<dyn Fn(GroupId) -> Box<dyn StateMachine> + Send + Sync>;

/// Options of [`Repository::restore`].
#[derive(Clone)]
#[non_exhaustive]
pub struct RestoreOptions {
    /// The state to restore.
    pub point: RestorePoint,
    /// Allows a configuration with the cluster id of the backup, so that its TLS certificates stay
    /// valid. All other nodes of that cluster must be gone.
    pub keep_identity: bool,
    /// The drivers among which `driver.kind` selects.
    pub drivers: Drivers,
    /// `None` selects the standard state machine.
    pub machine: Option<MachineFactory>,
    /// The text with which an earlier attempt has named a difference from the recorded outcomes.
    /// The restored state then has the outcomes of this program.
    pub accept_other_outcomes: Option<String>,
}

impl Default for RestoreOptions {
    fn default() -> Self {
        Self {
            point: RestorePoint::Newest,
            keep_identity: false,
            drivers: builtin::drivers(),
            machine: None,
            accept_other_outcomes: None,
        }
    }
}

impl fmt::Debug for RestoreOptions {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RestoreOptions").field("point", &self.point).finish_non_exhaustive()
    }
}

/// The result of [`Repository::restore`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Restored {
    /// The backup from which the restore began.
    pub backup: BackupInfo,
    /// The new directory, and the state of each group.
    pub directory: RestoreReport,
}

/// What a restore reads and applies.
struct Plan {
    backup: BackupInfo,
    chunks: Vec<ChunkEntry>,
    /// Present if the chunks include the log of the next backup.
    moment: Option<Moment>,
}

/// Where the log of the next backup is cut off.
struct Moment {
    filter: MomentFilter,
    /// The next backup, if it may lack writes from before its time.
    lagging: Option<BackupId>,
}

impl Repository {
    /// Creates the data directory of `config` from a backup. The node is then the only voter.
    ///
    /// The cluster gets the id `node.cluster`, or else a random one. Unless `shard.groups` is set,
    /// the number of groups is that of the backup.
    ///
    /// # Errors
    ///
    /// The directory has data, the backup is missing or corrupt, or the store fails. Nothing is
    /// restored then.
    pub async fn restore(
        &self,
        config: &Config,
        options: &RestoreOptions,
    ) -> Result<Restored, BackupError> {
        let Plan { backup, chunks, moment } = match options.point {
            RestorePoint::Newest => self.plan_backup(self.newest().await?).await?,
            RestorePoint::Backup(id) => self.plan_backup(id).await?,
            RestorePoint::Moment(moment) => self.plan_moment(moment).await?,
        };
        let config = target_config(config, &backup, options)?;
        let (sender, mut receiver) = mpsc::channel::<BackupChunk>(1);
        let (head, count) = (backup.head.clone(), chunks.len());
        // The filter ends the later log, so the restore applies all of it.
        let until = moment.as_ref().map(|_| vec![LogTime::from_ms(u64::MAX); head.groups.len()]);
        let RestoreOptions { drivers, machine, accept_other_outcomes, .. } = options.clone();
        let restore = tokio::task::spawn_blocking(move || {
            // The count distinguishes the last chunk from a failed or cancelled transfer.
            let ended = || OpenError::Corrupt { problem: "the transfer ended early".into() };
            let chunks = &mut (0..count).map(|_| receiver.blocking_recv().ok_or_else(ended));
            let input = RestoreInput { head: &head, chunks, until: until.as_deref() };
            let machine = machine.as_deref().map(|it| it as _);
            drivers.restore(&config, input, machine, accept_other_outcomes.as_deref())
        });
        let transferred = self.send_chunks(chunks, moment, sender).await;
        let restored = restore.await;
        let restored =
            restored.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic()));
        transferred?;
        Ok(Restored { backup, directory: restored? })
    }

    async fn send_chunks(
        &self,
        entries: Vec<ChunkEntry>,
        mut moment: Option<Moment>,
        sender: mpsc::Sender<BackupChunk>,
    ) -> Result<(), BackupError> {
        let mut left = entries.len();
        let mut chunks = pin!(chunks::read_all(self.store.clone(), entries));
        while let Some(mut chunk) = chunks.try_next().await? {
            left -= 1;
            if let Some(moment) = &mut moment {
                chunk = moment
                    .filter
                    .filter(chunk)
                    .map_err(|error| NodeError::from(OpenError::from(error)))?;
                // Without its last chunk, the restore fails and removes its files.
                if left == 0 {
                    check_moment(moment)?;
                }
            }
            if sender.send(chunk).await.is_err() {
                // The restore has failed, and reports why.
                break;
            }
        }
        Ok(())
    }

    async fn plan_backup(&self, id: BackupId) -> Result<Plan, BackupError> {
        Ok(Plan::new(id, self.manifest(id).await?))
    }

    async fn plan_moment(&self, moment: SystemTime) -> Result<Plan, BackupError> {
        let mut later: Option<(BackupInfo, Manifest)> = None;
        for id in self.list().await?.into_iter().rev() {
            let manifest = self.manifest(id).await?;
            let info = manifest.info(id);
            if info.time > moment {
                later = Some((info, manifest));
                continue;
            }
            let (plan, time) = (Plan::new(id, manifest), format_rfc3339_millis(info.time));
            let problem = match later {
                _ if info.time == moment && !info.may_lag => return Ok(plan),
                Some((next, log)) if next.continues(&info) => {
                    return Ok(plan.until(moment, &next, &log));
                }
                Some((next, _)) => format!(
                    "the log between the backups {id} ({time}) and {} ({}) is missing; restore one \
                     of the two by its id",
                    next.id,
                    format_rfc3339_millis(next.time)
                ),
                None => format!(
                    "the newest backup ends at {time}, before that moment; make another backup \
                     first, or restore the newest one"
                ),
            };
            return Err(BackupError::Refused { problem });
        }
        let problem = format!("{} has no backup from before that moment", self.store);
        Err(BackupError::Refused { problem })
    }
}

impl Plan {
    fn new(id: BackupId, manifest: Manifest) -> Self {
        let backup = manifest.info(id);
        let mut chunks = manifest.chunks;
        chunks.retain(|chunk| {
            let checkpoint = &backup.head.groups[chunk.group.number() as usize].checkpoint;
            let covered = checkpoint.as_ref().map_or(0, |checkpoint| checkpoint.index);
            !matches!(chunk.part, BackupPart::Log { last, .. } if last <= covered)
        });
        // The sort is stable, so the chunks of one table keep their order.
        chunks.sort_by_key(|chunk| (chunk.group, chunk.part));
        Self { backup, chunks, moment: None }
    }

    /// Adds the log of the next backup, up to `moment`.
    fn until(mut self, moment: SystemTime, next: &BackupInfo, manifest: &Manifest) -> Self {
        let groups = &self.backup.head.groups;
        self.chunks.extend(manifest.chunks.iter().filter(|chunk| {
            let end = groups[chunk.group.number() as usize].position.index;
            matches!(chunk.part, BackupPart::Log { last, .. } if last > end)
        }));
        self.chunks.sort_by_key(|chunk| (chunk.group, chunk.part));
        let filter = MomentFilter::new(&self.backup.head, moment.into());
        self.moment = Some(Moment { filter, lagging: next.may_lag.then_some(next.id) });
        self
    }
}

/// Refuses a moment that the filtered log does not pin down.
fn check_moment(Moment { filter, lagging }: &Moment) -> Result<(), BackupError> {
    let problem = if let Some(group) = filter.undated() {
        format!(
            "the batches of {group} around that moment have no date, because the group was below \
             protocol version 4 or the validators' clocks disagreed; restore a backup by its id"
        )
    } else if let Some((id, group)) = lagging.zip(filter.unfinished()) {
        format!(
            "backup {id} was made with --local, and may lack writes of {group} from before that \
             moment; choose an earlier moment, or restore a backup by its id"
        )
    } else {
        return Ok(());
    };
    Err(BackupError::Refused { problem })
}

/// Returns the configuration of the new directory.
fn target_config(
    config: &Config,
    backup: &BackupInfo,
    options: &RestoreOptions,
) -> Result<Config, BackupError> {
    let (mut config, cluster) = (config.clone(), backup.head.cluster);
    let configured = config.node.cluster.parse::<ClusterId>().ok();
    if configured == Some(cluster) && !options.keep_identity {
        return Err(BackupError::Refused {
            problem: format!(
                "node.cluster is {cluster}, as in the backup, so the old nodes and clients could \
                 reach the restored one; restore without that configuration, or pass \
                 `--keep-identity` if all old nodes are gone"
            ),
        });
    }
    if options.keep_identity && config.node.cluster.is_empty() {
        config.node.cluster = cluster.to_string();
    }
    if config.origin("shard.groups") == Origin::Default && config.shard.groups == 1 {
        config.shard.groups = backup.head.home_groups();
    }
    if config.origin("shard.added_groups") == Origin::Default && config.shard.added_groups == 0 {
        config.shard.added_groups = backup.head.added_groups;
    }
    Ok(config)
}
