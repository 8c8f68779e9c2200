//! Makes a backup: writes a node's state as *chunks*, and then a *manifest* that lists them.
//!
//! Backups at one location share chunks, and a *prune* deletes those that no manifest lists. A
//! *lease* is an object at the location that announces a running backup or prune. A *timeline* is
//! one history of a cluster's data; each restore begins a new one.

use std::collections::{HashMap, HashSet};
use std::time::{Duration, Instant};

use quorate::plugin::{BackupHead, BackupRequest, BackupSource};
use quorate::{Consistency, Replicator};
use tokio::task::{JoinError, JoinSet};

use crate::chunks::{self, ChunkEntry, ChunkHash, TRANSFERS_MAX};
use crate::error::BackupError;
use crate::id::BackupId;
use crate::info::BackupInfo;
use crate::lease::{BACKUP, Lease};
use crate::manifest::{MANIFEST_BYTES_MAX, Manifest};
use crate::objects::StoreError;
use crate::owner::Owner;
use crate::repository::{self, Repository};

/// How often a backup checks whether a prune has ended.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// One of this many consecutive backups reads a reused chunk back. A corrupt chunk would otherwise
/// spoil all later backups.
const CHECK_PERIOD: u64 = 4;

/// Options of [`Repository::backup`].
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct BackupOptions {
    /// By default, the backup has every write that was accepted before it began. That needs a
    /// quorum; [`Consistency::Local`] does not.
    pub consistency: Consistency,
    /// Also writes the chunks that the location already has, which repairs corrupt ones.
    pub full: bool,
    /// Fails with [`BackupError::Busy`] if another backup is running.
    pub unless_running: bool,
    /// How long to wait for a prune, and for the quorum. The transfer itself has no limit.
    pub within: Duration,
}

impl Default for BackupOptions {
    fn default() -> Self {
        let (consistency, within) = (Consistency::Linearizable, Duration::from_secs(60));
        Self { consistency, full: false, unless_running: false, within }
    }
}

/// The result of [`Repository::backup`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Created {
    /// The new backup.
    pub backup: BackupInfo,
    /// The size of the chunks that were written.
    pub written_bytes: u64,
    /// Whether any moment since the previous backup can be restored; `None` for the first backup.
    pub continues: Option<bool>,
}

/// A backup whose state the node has prepared, but of which nothing is written yet.
struct Begun {
    /// The backups that existed at that time. If the list changes, the backup must begin again.
    ids: Vec<BackupId>,
    /// The newest intact backup among `ids`, which the new one follows.
    previous: Option<BackupInfo>,
    /// Reads the prepared state from the node.
    source: Box<dyn BackupSource>,
}

impl Repository {
    /// Backs up a running node: an embedded one, or the one that a client is connected to.
    ///
    /// # Errors
    ///
    /// The node or the store fails, or the backups at the location do not precede this one. They
    /// may be of another cluster, of a later state, or of another *timeline*: a restore or a
    /// recovery begins a new one. No backup is made then, and the next prune removes the data that
    /// was already written.
    pub async fn backup(
        &self,
        node: &dyn Replicator,
        options: &BackupOptions,
    ) -> Result<Created, BackupError> {
        // The lease is a marker at the backup location that keeps prunes from deleting data.
        // Preparing the node's state can take long, so do that before taking the lease. With
        // `unless_running`, take the lease first: the call fails if another backup is running, and
        // the preparation would be wasted.
        let begun = match options.unless_running {
            true => None,
            false => Some(self.begin(node, options, self.list().await?).await?),
        };
        let mut lease = Lease::acquire(self, BACKUP).await?;
        let created = self.create(node, options, begun, &mut lease).await;
        lease.release().await;
        created
    }

    /// Asks the node to prepare the state to back up, and waits until it is ready. `ids` are the
    /// existing backups, of which the newest intact one becomes the predecessor.
    async fn begin(
        &self,
        node: &dyn Replicator,
        options: &BackupOptions,
        ids: Vec<BackupId>,
    ) -> Result<Begun, BackupError> {
        let previous = self.newest_intact(&ids).await?;
        let groups = previous.iter().flat_map(|previous| &previous.head.groups);
        // Pass on where the predecessor ends, so that the node can include the log since then.
        let positions = groups.map(|group| group.position).collect();
        let request = BackupRequest { consistency: options.consistency, previous: positions };
        let source = node.admin().backup(request, options.within).await?;
        Ok(Begun { ids, previous, source })
    }

    /// Writes a backup: first the data, in *chunks* that backups share, and then the manifest that
    /// lists them.
    ///
    /// `lease` is the caller's marker at the backup location, which keeps new prunes from deleting
    /// chunks. `begun` is the state to back up, if the node has already prepared it.
    async fn create(
        &self,
        node: &dyn Replicator,
        options: &BackupOptions,
        begun: Option<Begun>,
        lease: &mut Lease<'_>,
    ) -> Result<Created, BackupError> {
        // A running prune could delete chunks that this backup reuses, so let it finish.
        wait_for_others(lease, options).await?;
        let ids = self.list().await?;
        // Prepare the state now if that was not done, or if the list of backups has changed since.
        let Begun { ids, previous, mut source } = match begun.filter(|it| it.ids == ids) {
            Some(begun) => begun,
            None => self.begin(node, options, ids).await?,
        };
        // These chunks need not be written again. A full backup rewrites all.
        let stored = if options.full { HashMap::new() } else { chunks::list(&self.store).await? };
        let (owner, mut manifest) = (Owner::of_source(&*source), Manifest::new(&*source));
        // This backup must continue the previous one: it must be of the same cluster, and not of an
        // earlier state. A restore or a recovery in between begins a new *timeline*, which is
        // refused too.
        if let Some(previous) = &previous {
            owner.check(&self.store, previous)?;
            self.check_successor(previous, &manifest.head)?;
        }
        let number = ids.last().map_or(1, |last| last.number.saturating_add(1));
        let written_bytes =
            self.transfer(number, &mut *source, stored, &mut manifest, lease).await?;
        drop(source);

        let bytes = manifest.encode();
        if !manifest.is_valid() || bytes.len() as u64 > MANIFEST_BYTES_MAX {
            let problem = "the node's data exceeds the limits of a backup".into();
            return Err(BackupError::Refused { problem });
        }
        // Another cluster or timeline may have taken an empty location during the transfer.
        if previous.is_none()
            && let Some(first) = self.newest_intact(&self.list().await?).await?
        {
            owner.check(&self.store, &first)?;
        }
        let id = BackupId::of(number, &bytes);
        // Writing the manifest completes the backup. First confirm that the lease still holds,
        // because a prune could otherwise have deleted the new chunks.
        lease.renew().await?;
        self.store.put(&repository::name(id), bytes.into()).await?;
        let backup = manifest.info(id);
        // Report whether every moment between the previous backup and this one can be restored.
        let continues = previous.map(|previous| backup.continues(&previous));
        Ok(Created { backup, written_bytes, continues })
    }

    /// Refuses a state that would displace better backups, such as that of a node with a new disk.
    fn check_successor(&self, previous: &BackupInfo, head: &BackupHead) -> Result<(), BackupError> {
        let mut groups = head.groups.iter().zip(&previous.head.groups);
        if groups.all(|(now, before)| now.position >= before.position) {
            return Ok(());
        }
        let problem = format!(
            "{} has an older state than backup {} in {}; back up another node, or use another \
             location",
            head.node, previous.id, self.store
        );
        Err(BackupError::Refused { problem })
    }

    /// Lists all chunks in the manifest, and writes the new ones. Returns the bytes written.
    async fn transfer(
        &self,
        number: u64,
        source: &mut dyn BackupSource,
        mut stored: HashMap<ChunkHash, u64>,
        manifest: &mut Manifest,
        lease: &mut Lease<'_>,
    ) -> Result<u64, BackupError> {
        let (mut writes, mut written_bytes) = (JoinSet::new(), 0);
        // The chunks that this backup has checked, or has begun to write.
        let mut seen = HashSet::new();
        while let Some(chunk) = source.next().await? {
            lease.renew().await?;
            let entry = ChunkEntry::of(&chunk);
            manifest.chunks.push(entry);
            // A stored chunk of another size was truncated.
            if stored.insert(entry.hash, entry.bytes) == Some(entry.bytes) {
                let is_due = u64::from(entry.hash[0]) % CHECK_PERIOD == number % CHECK_PERIOD;
                if !is_due || !seen.insert(entry.hash) {
                    continue;
                }
                match chunks::read(self.store.clone(), entry).await {
                    Ok(_) => continue,
                    Err(error) => tracing::warn!("{error}; writing the chunk again"),
                }
            }
            seen.insert(entry.hash);
            if writes.len() >= TRANSFERS_MAX {
                joined(writes.join_next().await.expect("writes are running"))?;
            }
            let store = self.store.clone();
            writes.spawn(async move { store.put(&chunks::name(entry.hash), chunk.bytes).await });
            written_bytes += entry.bytes;
        }
        while let Some(write) = writes.join_next().await {
            joined(write)?;
        }
        Ok(written_bytes)
    }
}

fn joined(write: Result<Result<(), StoreError>, JoinError>) -> Result<(), StoreError> {
    write.expect("a write does not panic, and is not aborted")
}

/// Waits until no prune is running. A prune that begins later sees the lease, and deletes nothing.
async fn wait_for_others(
    lease: &mut Lease<'_>,
    options: &BackupOptions,
) -> Result<(), BackupError> {
    let began = Instant::now();
    loop {
        let (mut prunes, mut backups): (Vec<_>, Vec<_>) =
            lease.others().await?.leases.into_iter().partition(|other| other.is_prune);
        // Two backups do not harm each other, so one that has probably crashed need not count.
        backups.retain(|other| options.unless_running && other.is_renewed);
        match (backups.pop(), prunes.pop()) {
            (Some(backup), _) => return Err(lease.busy(backup)),
            (None, Some(prune)) if began.elapsed() >= options.within => {
                return Err(lease.busy(prune));
            }
            (None, Some(_)) => tokio::time::sleep(POLL_INTERVAL).await,
            (None, None) => return Ok(()),
        }
        lease.renew().await?;
    }
}
