//! The names of backups.

use std::fmt;
use std::str::FromStr;

/// Names a backup, as in `000042-9f3a17c05be2d688`. Later backups have greater ids.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct BackupId {
    /// Orders backups without relying on clocks. Concurrent backups may share a number.
    pub(crate) number: u64,
    /// The beginning of the manifest's hash.
    checksum: u64,
}

/// The text is not the id of a backup.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected the id of a backup, such as 000042-9f3a17c05be2d688")]
#[non_exhaustive]
pub struct BackupIdError;

quorate_replicator::into_error!(BackupIdError, Invalid);

impl BackupId {
    /// Returns the id of an encoded manifest.
    pub(crate) fn of(number: u64, manifest: &[u8]) -> Self {
        let hash = blake3::hash(manifest);
        let first = hash.as_bytes().first_chunk().expect("a hash has 32 bytes");
        Self { number, checksum: u64::from_be_bytes(*first) }
    }
}

impl fmt::Display for BackupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:06}-{:016x}", self.number, self.checksum)
    }
}

impl FromStr for BackupId {
    type Err = BackupIdError;

    fn from_str(text: &str) -> Result<Self, BackupIdError> {
        let (number, checksum) = text.split_once('-').ok_or(BackupIdError)?;
        let parsed = number.parse().ok().zip(u64::from_str_radix(checksum, 16).ok());
        let id = parsed.map(|(number, checksum)| Self { number, checksum });
        // An id names a file, so it has only one spelling.
        id.filter(|id| id.to_string() == text).ok_or(BackupIdError)
    }
}
