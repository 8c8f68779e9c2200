//! Keeps backups and prunes apart, with plain writes and listings.
//!
//! Each operation writes its lease, and then lists the leases. Of two operations, at least one
//! therefore sees the other. The age of a lease is measured by the clock of the store.

use std::time::{Duration, Instant, SystemTime};

use crate::error::BackupError;
use crate::repository::Repository;

const FOLDER: &str = "running";

/// How often a holder writes its lease again.
const RENEW_AFTER: Duration = Duration::from_secs(60);

/// A holder that has not renewed its lease for this long aborts its work.
const GIVE_UP_AFTER: Duration = Duration::from_secs(10 * 60);

/// Others ignore a lease of this age. The margin covers a request with all its retries.
const EXPIRES_AFTER: Duration = Duration::from_secs(30 * 60);

// Other processes read these prefixes, so they must not change.
pub(crate) const BACKUP: &str = "backup-";
pub(crate) const PRUNE: &str = "prune-";

/// The announcement of an operation in progress.
#[derive(Debug)]
pub(crate) struct Lease<'a> {
    repository: &'a Repository,
    name: String,
    /// By both clocks: one can be set back, and the other stops while the machine is suspended.
    renewed: (SystemTime, Instant),
}

/// The lease of another operation.
#[derive(Debug)]
pub(crate) struct OtherLease {
    pub(crate) name: String,
    pub(crate) is_prune: bool,
    /// Whether the lease has a recent time, so that its holder is probably alive.
    pub(crate) is_renewed: bool,
}

/// The result of [`Lease::others`].
#[derive(Debug)]
pub(crate) struct Others {
    pub(crate) leases: Vec<OtherLease>,
    /// When the own lease was written, by the clock of the store.
    pub(crate) now: SystemTime,
}

/// Returns whether a backup holds the lease with this name.
pub(crate) fn is_of_backup(name: &str) -> bool {
    name.rsplit_once('/').is_some_and(|(_, file)| file.starts_with(BACKUP))
}

impl<'a> Lease<'a> {
    /// Announces an operation. `kind` is [`BACKUP`] or [`PRUNE`].
    pub(crate) async fn acquire(
        repository: &'a Repository,
        kind: &str,
    ) -> Result<Self, BackupError> {
        let random = quorate::frame::SessionId::random().map_err(quorate::NodeError::Random)?;
        let name = format!("{FOLDER}/{kind}{:032x}", u128::from_be_bytes(random.bytes()));
        let renewed = (SystemTime::now(), Instant::now());
        repository.leases().insert(name.clone());
        if let Err(error) = repository.write_lease(&name).await {
            repository.leases().remove(&name);
            return Err(error.into());
        }
        Ok(Self { repository, name, renewed })
    }

    /// Returns the leases of other operations, and deletes those that have expired.
    pub(crate) async fn others(&self) -> Result<Others, BackupError> {
        let objects = self.repository.store.list(FOLDER).await?;
        let own = objects.iter().find(|object| self.name == format!("{FOLDER}/{}", object.name));
        let now = own.ok_or_else(|| self.expired())?.modified;
        let mut leases = Vec::new();
        for object in objects {
            let name = format!("{FOLDER}/{}", object.name);
            let age = now.duration_since(object.modified).unwrap_or_default();
            if age >= EXPIRES_AFTER {
                // The credentials of a backup need not allow this.
                let _ = self.repository.store.delete(&name).await;
            } else if name != self.name {
                // A clock that was set back leaves leases in the future.
                let ahead = object.modified.duration_since(now).unwrap_or_default();
                let is_renewed = age.max(ahead) < 2 * RENEW_AFTER;
                leases.push(OtherLease {
                    name,
                    is_prune: object.name.starts_with(PRUNE),
                    is_renewed,
                });
            }
        }
        Ok(Others { leases, now })
    }

    /// Checks that the lease still holds, and extends it. Call this before each change.
    pub(crate) async fn renew(&mut self) -> Result<(), BackupError> {
        let (wall, monotonic) = self.renewed;
        let age = wall.elapsed().unwrap_or_default().max(monotonic.elapsed());
        if age >= GIVE_UP_AFTER {
            return Err(self.expired());
        }
        if age >= RENEW_AFTER {
            let now = (SystemTime::now(), Instant::now());
            self.repository.write_lease(&self.name).await?;
            self.renewed = now;
        }
        Ok(())
    }

    /// Ends the operation. Ignores errors, since the lease expires anyway.
    pub(crate) async fn release(self) {
        let _ = self.repository.store.delete(&self.name).await;
        self.repository.leases().remove(&self.name);
    }

    pub(crate) fn busy(&self, other: OtherLease) -> BackupError {
        BackupError::Busy { location: self.repository.store.to_string(), lease: other.name }
    }

    fn expired(&self) -> BackupError {
        BackupError::Expired { location: self.repository.store.to_string() }
    }
}
