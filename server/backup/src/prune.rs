//! Removes old backups, and the chunks that no backup needs.

use std::num::NonZeroU32;
use std::time::Duration;

use crate::chunks;
use crate::error::BackupError;
use crate::id::BackupId;
use crate::lease::{Lease, Others, PRUNE};
use crate::owner::Owner;
use crate::repository::{self, Repository};

/// The result of [`Repository::prune`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Pruned {
    /// The backups that were removed.
    pub removed: Vec<BackupId>,
    /// The number of backups that remain.
    pub kept: usize,
    /// The size of the chunks that were removed.
    pub freed_bytes: u64,
}

impl Repository {
    /// Removes the backups that are neither among the newest `keep` nor younger than `keep_for`.
    ///
    /// Ages count up to the newest backup, so the clock of this machine cannot shorten them.
    ///
    /// # Errors
    ///
    /// [`BackupError::Busy`] while a backup or prune is running. [`BackupError::Corrupt`] if a
    /// manifest is unreadable, because its chunks are then unknown, and [`BackupError::Refused`] if
    /// one is of another cluster or timeline than the newest; delete such a manifest by hand.
    pub async fn prune(&self, keep: NonZeroU32, keep_for: Duration) -> Result<Pruned, BackupError> {
        self.prune_as(None, keep, keep_for).await
    }

    /// Prunes if all backups belong to `owner`. By default, that is the owner of the newest one.
    pub(crate) async fn prune_as(
        &self,
        owner: Option<Owner>,
        keep: NonZeroU32,
        keep_for: Duration,
    ) -> Result<Pruned, BackupError> {
        let mut lease = Lease::acquire(self, PRUNE).await?;
        let pruned = self.remove_old(owner, keep.get() as usize, keep_for, &mut lease).await;
        lease.release().await;
        pruned
    }

    async fn remove_old(
        &self,
        mut owner: Option<Owner>,
        keep: usize,
        keep_for: Duration,
        lease: &mut Lease<'_>,
    ) -> Result<Pruned, BackupError> {
        let Others { mut leases, now } = lease.others().await?;
        if let Some(other) = leases.pop() {
            return Err(lease.busy(other));
        }
        let (ids, mut unused) = (self.list().await?, chunks::list(&self.store).await?);
        let (mut removed, mut newest) = (Vec::new(), None);
        for (newer, &id) in ids.iter().rev().enumerate() {
            lease.renew().await?;
            let manifest = self.manifest(id).await?;
            let backup = manifest.info(id);
            owner.get_or_insert_with(|| Owner::of_backup(&backup)).check(&self.store, &backup)?;
            // The store's clock keeps one node whose clock is ahead from ageing all backups.
            let until = newest.get_or_insert_with(|| backup.time.min(now));
            let age = until.duration_since(backup.time).unwrap_or_default();
            if newer >= keep && age >= keep_for {
                removed.push(id);
                continue;
            }
            for chunk in &manifest.chunks {
                unused.remove(&chunk.hash);
            }
        }
        removed.reverse();
        // Manifests go first, so that an interrupted prune leaves only complete backups.
        let manifests = removed.iter().copied().map(repository::name);
        let names: Vec<_> = manifests.chain(unused.keys().copied().map(chunks::name)).collect();
        for name in names {
            lease.renew().await?;
            self.store.delete(&name).await?;
        }
        Ok(Pruned { kept: ids.len() - removed.len(), removed, freed_bytes: unused.values().sum() })
    }
}
