//! Decides whether an empty data directory may found (bootstrap) a cluster. That takes a *permit*:
//! the file `KEY.founding` next to the node's key, with a deadline.
//!
//! A directory is empty both at the first start and after a disk loss. After a disk loss, the node
//! must not create a second cluster. Two files distinguish the cases:
//!
//! ```text
//!   init-cluster ---> KEY.founding (the permit: a deadline)
//!                       '---> KEY.founded (id of the only directory that may found alone)
//! ```
//!
//! Both files are stored next to the node's key file, so they outlive the data directory. Their
//! names must not change. `KEY.founded` is written only for a sole founder: several founders
//! recognise each other's directories instead.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Write as _};
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use serde::Deserialize;

/// How long a permit to found a cluster is valid by default.
///
/// The permit expires because the same files may later be deployed to replace a lost machine. Other
/// nodes may have joined the cluster by then, so the replacement must not found it again.
pub const FOUND_WITHIN: Duration = Duration::from_secs(24 * 60 * 60);

/// Determines which data directory of a node may found its cluster.
#[derive(Clone, Debug)]
pub struct Founder(FounderStore);

#[derive(Clone, Debug)]
enum FounderStore {
    Memory(Arc<OnceLock<[u8; 16]>>),
    NextToKey(PathBuf),
}

/// The permit to found a cluster, as stored in `KEY.founding`. The field name must not change.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Permission {
    /// The deadline, in seconds since the Unix epoch.
    until: u64,
}

impl Founder {
    /// Lets the first directory that is opened found the cluster. The choice is kept in memory, and
    /// shared by this value and its clones.
    pub fn first() -> Self {
        Self(FounderStore::Memory(Arc::default()))
    }

    /// Uses the directory recorded next to the key file. If none is recorded, the first directory
    /// founds the cluster, provided that the permission file allows it.
    pub const fn beside(key: PathBuf) -> Self {
        Self(FounderStore::NextToKey(key))
    }

    /// Returns whether the new data directory with this id may found the cluster as its only
    /// member.
    ///
    /// The first directory that gets `true` is recorded. Any other directory then gets `false`.
    ///
    /// # Errors
    ///
    /// The files next to the key cannot be read, parsed or written.
    pub fn founds_with(&self, directory: &[u8; 16]) -> Result<bool, FoundingError> {
        match &self.0 {
            FounderStore::Memory(first) => Ok(first.get_or_init(|| *directory) == directory),
            FounderStore::NextToKey(key) => founds(key, directory),
        }
    }

    /// Returns whether a new data directory may found the cluster together with other founders.
    ///
    /// Only an expired permit forbids this. A missing permit does not, because the founders could
    /// create a second cluster only if all of them lost their disks.
    ///
    /// # Errors
    ///
    /// The permit cannot be read or parsed.
    pub fn founds_with_others(&self) -> Result<bool, FoundingError> {
        match &self.0 {
            FounderStore::Memory(_) => Ok(true),
            FounderStore::NextToKey(key) => Ok(is_permit_valid(key)?.unwrap_or(true)),
        }
    }

    /// Deletes `KEY.founding` and `KEY.founded`, so that the cluster can be created again.
    ///
    /// # Errors
    ///
    /// A file cannot be deleted.
    pub fn reset(&self) -> io::Result<()> {
        let FounderStore::NextToKey(key) = &self.0 else { return Ok(()) };
        let files = ["founding", "founded"].map(|extension| key.with_extension(extension));
        files.iter().filter(|file| file.exists()).try_for_each(fs::remove_file)
    }

    /// Explains a refusal of [`founds_with`](Self::founds_with): the permit is missing or expired.
    ///
    /// Returns `None` if another directory has already founded the cluster, or if the choice is
    /// kept in memory.
    pub fn missing_permission(&self) -> Option<String> {
        let FounderStore::NextToKey(key) = &self.0 else { return None };
        if key.with_extension("founded").exists() {
            return None;
        }
        let permission = key.with_extension("founding");
        let state = if permission.exists() { "has expired" } else { "is missing" };
        Some(format!(
            "the permission to found a cluster, {:?} beside key_file, {state}; `quorate \
             init-cluster` or `builtin::permit_founding` writes it for a key that was never used",
            permission.file_name()?
        ))
    }
}

/// Permits the first data directory opened with this key to found a cluster, within a day.
///
/// Call this when creating a cluster that begins with one node. Pass the signing key of a
/// validator, or the TLS key of a Raft node.
///
/// # Errors
///
/// The permission file next to the key cannot be written, or already exists.
pub fn permit_founding(key_file: &Path) -> io::Result<()> {
    permit_founding_within(key_file, FOUND_WITHIN)
}

/// Like [`permit_founding`], but the permit expires after `within`.
///
/// # Errors
///
/// As [`permit_founding`].
pub fn permit_founding_within(key_file: &Path, within: Duration) -> io::Result<()> {
    // TOML integers are signed, so the deadline must fit in an `i64`.
    let until = unix_time().saturating_add(within.as_secs()).min(i64::MAX.unsigned_abs());
    let text = format!(
        "# Until this Unix time, the first data directory opened with the key next to this \
         file\n# may found the cluster.\nuntil = {until}\n"
    );
    write_new(&key_file.with_extension("founding"), &text)
}

/// Why a node cannot find out whether it may found a cluster.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum FoundingError {
    /// A file cannot be read.
    #[error("{0:?} cannot be read: {1}")]
    Unreadable(PathBuf, #[source] io::Error),
    /// The permit, `KEY.founding`, cannot be parsed.
    #[error("{0:?} is not a valid `quorate init-cluster` file: {1}")]
    Malformed(PathBuf, #[source] Box<dyn std::error::Error + Send + Sync>),
    /// `KEY.founded`, which records the founding directory, cannot be written.
    #[error(
        "{0:?} cannot be written: {1}; this file records the data directory that founded the \
         cluster, so that no other directory founds it again"
    )]
    Unwritable(PathBuf, #[source] io::Error),
}

/// Implements `Founder::founds_with` with the files next to `key`.
fn founds(key: &Path, directory: &[u8; 16]) -> Result<bool, FoundingError> {
    let founded = key.with_extension("founded");
    let name = format!("{:032x}\n", u128::from_be_bytes(*directory));
    if let Some(noted) = read(&founded)? {
        return Ok(noted == name);
    }
    if is_permit_valid(key)? != Some(true) {
        return Ok(false);
    }
    write_new(&founded, &name).map_err(|error| FoundingError::Unwritable(founded, error))?;
    Ok(true)
}

/// Returns whether the permit is still within its deadline, or `None` if there is no permit.
fn is_permit_valid(key: &Path) -> Result<Option<bool>, FoundingError> {
    let path = key.with_extension("founding");
    let Some(text) = read(&path)? else { return Ok(None) };
    let permission: Permission =
        toml::from_str(&text).map_err(|error| FoundingError::Malformed(path, Box::new(error)))?;
    Ok(Some(permission.until >= unix_time()))
}

fn read(path: &Path) -> Result<Option<String>, FoundingError> {
    match fs::read_to_string(path) {
        Ok(text) => Ok(Some(text)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(FoundingError::Unreadable(path.into(), error)),
    }
}

/// Creates a file durably, and fails if it already exists.
fn write_new(path: &Path, text: &str) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create_new(true).open(path)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()?;
    let parent = path.parent().filter(|parent| !parent.as_os_str().is_empty());
    File::open(parent.unwrap_or_else(|| Path::new(".")))?.sync_all()
}

fn unix_time() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_first_permitted_directory_founds_cluster() {
        let temp_dir = tempfile::tempdir().unwrap();
        let key = temp_dir.path().join("validator.key");
        let ask = |directory: u8| Founder::beside(key.clone()).founds_with(&[directory; 16]);
        let founds = |directory| ask(directory).unwrap();
        assert!(!founds(1), "no permission was given");
        permit_founding(&key).unwrap();
        // A node may crash before it stores anything, and restart with the same directory.
        assert_eq!([founds(1), founds(1), founds(2)], [true, true, false]);
        // Deploying the permission file again does not change the recorded directory.
        fs::remove_file(key.with_extension("founding")).unwrap();
        permit_founding(&key).unwrap();
        assert_eq!([founds(2), founds(1)], [false, true]);

        // On another machine, after the deadline.
        fs::remove_file(key.with_extension("founded")).unwrap();
        fs::write(key.with_extension("founding"), "until = 1700000000\n").unwrap();
        assert!(!founds(3));
        fs::write(key.with_extension("founding"), "until = tomorrow\n").unwrap();
        assert!(matches!(ask(3), Err(FoundingError::Malformed(..))));
    }

    #[test]
    fn several_founders_need_no_permit_but_obey_its_deadline() {
        let temp_dir = tempfile::tempdir().unwrap();
        let key = temp_dir.path().join("node.key");
        let founds = || Founder::beside(key.clone()).founds_with_others().unwrap();
        assert!(founds());
        permit_founding_within(&key, Duration::MAX).unwrap();
        assert!(founds() && !key.with_extension("founded").exists());
        fs::write(key.with_extension("founding"), "until = 1700000000\n").unwrap();
        assert!(!founds());
    }
}
