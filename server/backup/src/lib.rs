//! Online backups of a quorate node to a directory or S3, and their restore.
//!
//! A [`Repository`] makes, lists, verifies, restores and prunes the backups at one location. A
//! [`Schedule`] makes them in the background. `docs/backup.md` is the manual.
//!
//! ```text
//!   backups/000042-9f3a…   a manifest: the state of each group, and the hashes of its chunks
//!   chunks/5d41…           a piece of a checkpoint or log, named by its hash; backups share them
//!   running/backup-…       the lease of a backup or prune in progress
//! ```
//!
//! 1. The manifest is written last, so a backup is complete or absent.
//! 2. The name of a manifest or chunk holds its checksum, which every read verifies.
//! 3. A prune deletes nothing while a backup has a lease, and a backup waits for a prune.
//! 4. All backups at a location belong to one timeline of one cluster.

pub mod objects;

mod chunks;
mod create;
mod error;
mod id;
mod info;
mod lease;
mod manifest;
mod owner;
mod prune;
mod repository;
mod restore;
mod schedule;

pub use create::{BackupOptions, Created};
pub use error::BackupError;
pub use id::{BackupId, BackupIdError};
pub use info::BackupInfo;
pub use objects::StoreError;
pub use prune::Pruned;
pub use repository::Repository;
pub use restore::{MachineFactory, RestoreOptions, RestorePoint, Restored};
pub use schedule::Schedule;

/// Makes the Rust examples of the manual doctests.
#[cfg(doctest)]
#[doc = include_str!("../../../docs/backup.md")]
mod manual {}
