//! The backups at one location.

use std::collections::BTreeSet;
use std::pin::pin;
use std::sync::Arc;

use futures_util::TryStreamExt as _;
use parking_lot::{Mutex, MutexGuard};
use quorate::Bytes;
use tokio::sync::RwLock;

use crate::chunks;
use crate::error::BackupError;
use crate::id::BackupId;
use crate::info::BackupInfo;
use crate::manifest::{MANIFEST_BYTES_MAX, Manifest};
use crate::objects::{Store, StoreError};

const FOLDER: &str = "backups";

/// The backups of one timeline of one cluster, in a directory or in S3.
///
/// Its methods need a tokio runtime. Several processes may use a location at once.
///
/// # Cancel safety
///
/// Dropping a future never harms a backup. A cancelled [`backup`](Self::backup) or
/// [`prune`](Self::prune) delays others until its lease expires; call [`release`](Self::release).
#[derive(Clone, Debug)]
pub struct Repository {
    pub(crate) store: Store,
    /// The names of the leases that this value and its clones hold.
    leases: Arc<Mutex<BTreeSet<String>>>,
    /// Each write of a lease holds this for reading.
    lease_writes: Arc<RwLock<()>>,
}

impl Repository {
    /// Opens a path, `file:///PATH` or `s3://BUCKET/PREFIX`, without reading or writing anything.
    ///
    /// # Errors
    ///
    /// The location is invalid, or the credentials for S3 are not in the environment.
    pub fn open(location: &str) -> Result<Self, BackupError> {
        Ok(Self {
            store: Store::open(location)?,
            leases: Arc::default(),
            lease_writes: Arc::default(),
        })
    }

    /// Returns the ids of the complete backups, oldest first.
    ///
    /// # Errors
    ///
    /// The store fails.
    pub async fn list(&self) -> Result<Vec<BackupId>, BackupError> {
        let objects = self.store.list(FOLDER).await?;
        let mut ids: Vec<_> = objects.iter().filter_map(|it| it.name.parse().ok()).collect();
        ids.sort_unstable();
        Ok(ids)
    }

    /// Returns the id of the newest backup.
    ///
    /// # Errors
    ///
    /// There is none, or the store fails.
    pub async fn newest(&self) -> Result<BackupId, BackupError> {
        self.list().await?.pop().ok_or_else(|| BackupError::Refused {
            problem: format!("{} has no complete backup; check the location", self.store),
        })
    }

    /// Describes a backup, without reading its chunks.
    ///
    /// # Errors
    ///
    /// The backup does not exist, its manifest is corrupt, or the store fails.
    pub async fn describe(&self, id: BackupId) -> Result<BackupInfo, BackupError> {
        Ok(self.manifest(id).await?.info(id))
    }

    /// Reads every chunk of a backup, and checks it against its hash.
    ///
    /// # Errors
    ///
    /// [`BackupError::Corrupt`] for the first object that is missing or changed; otherwise as
    /// [`describe`](Self::describe).
    pub async fn verify(&self, id: BackupId) -> Result<BackupInfo, BackupError> {
        let manifest = self.manifest(id).await?;
        let info = manifest.info(id);
        let mut chunks = pin!(chunks::read_all(self.store.clone(), manifest.chunks));
        while chunks.try_next().await?.is_some() {}
        Ok(info)
    }

    /// Deletes the leases of cancelled operations. No operation of this value or its clones may be
    /// running. Errors are ignored, since a lease expires anyway.
    pub async fn release(&self) {
        drop(self.lease_writes.write().await);
        let names = std::mem::take(&mut *self.leases());
        for name in names {
            let _ = self.store.delete(&name).await;
        }
    }

    /// Writes a lease. The write outlives a cancelled caller, so that [`release`](Self::release)
    /// can wait for it; it could otherwise take effect after the deletion.
    pub(crate) async fn write_lease(&self, name: &str) -> Result<(), StoreError> {
        let writing = Arc::clone(&self.lease_writes).read_owned().await;
        let (store, name) = (self.store.clone(), name.to_owned());
        let write = tokio::spawn(async move {
            let _writing = writing;
            store.put(&name, Bytes::new()).await
        });
        write.await.expect("a write does not panic, and is not aborted")
    }

    pub(crate) fn leases(&self) -> MutexGuard<'_, BTreeSet<String>> {
        self.leases.lock()
    }

    pub(crate) async fn manifest(&self, id: BackupId) -> Result<Manifest, BackupError> {
        let Some(bytes) = self.store.get(&name(id), MANIFEST_BYTES_MAX).await? else {
            return Err(BackupError::Refused {
                problem: format!("{} has no backup {id}; list its backups", self.store),
            });
        };
        let corrupt = |problem| BackupError::corrupt(&self.store, name(id), problem);
        if BackupId::of(id.number, &bytes) != id {
            return Err(corrupt("does not match its checksum"));
        }
        Manifest::decode(&bytes).map_err(corrupt)
    }

    /// Returns the newest of these backups that has an intact manifest. A corrupt one must not
    /// prevent further backups.
    pub(crate) async fn newest_intact(
        &self,
        ids: &[BackupId],
    ) -> Result<Option<BackupInfo>, BackupError> {
        for id in ids.iter().rev() {
            match self.describe(*id).await {
                Err(error @ BackupError::Corrupt { .. }) => tracing::warn!("{error}"),
                described => return described.map(Some),
            }
        }
        Ok(None)
    }
}

/// Returns the name of a manifest in the store.
pub(crate) fn name(id: BackupId) -> String {
    format!("{FOLDER}/{id}")
}
