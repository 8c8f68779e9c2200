//! The files of a cluster directory. Existing clusters depend on these names.

use std::fs::{self, File};
use std::path::Path;

use crate::setup::error::SetupError;

/// The description of the cluster.
pub const CLUSTER_FILE: &str = "cluster.toml";

/// The TLS certificate of the authority, also in the directory of each node and client.
pub const AUTHORITY_FILE: &str = "authority.pem";

/// The key of the authority.
pub const AUTHORITY_KEY_FILE: &str = "authority.key";

/// The secret of the nodes, if they share one.
pub const SECRET_FILE: &str = "node/secret.key";

/// The genesis, beside the authority and in the directory of each node and client.
pub const GENESIS_FILE: &str = "genesis.toml";

/// The signing key of a validator, stored only in its node's directory.
pub const KEY_FILE: &str = "validator.key";

/// The configuration in the directory of a node.
pub const NODE_FILE: &str = "node.toml";

/// The configuration in the directory of a client.
pub const CLIENT_FILE: &str = "client.toml";

/// Keeps the private keys in a directory out of git, also the `.old` and `.next` ones.
const GIT_IGNORE: &str = "# Private keys.\n*.key\n*.key.*\n";

/// Waits until no other program changes `directory`, and keeps them out while the result lives.
///
/// Returns `None` if the directory is missing or the file system has no locks. The caller then
/// continues without the lock.
pub fn lock(directory: &Path) -> Option<File> {
    File::open(directory.join(".")).ok().filter(|it| it.lock().is_ok())
}

/// Checks that a new cluster in `directory` would replace nothing.
///
/// # Errors
///
/// The directory has entries.
pub fn check_empty(directory: &Path) -> Result<(), SetupError> {
    match fs::read_dir(directory).is_ok_and(|mut entries| entries.next().is_some()) {
        true => Err(SetupError::NotEmpty(directory.into())),
        false => Ok(()),
    }
}

/// Writes `.gitignore`, unless the directory has one.
///
/// # Errors
///
/// The file cannot be written.
pub fn hide_keys_from_git(directory: &Path) -> Result<(), SetupError> {
    let path = directory.join(".gitignore");
    if path.exists() { Ok(()) } else { write_public(&path, GIT_IGNORE) }
}

pub(crate) fn write_public(path: &Path, text: &str) -> Result<(), SetupError> {
    write_new(path, text, 0o666)
}

pub(crate) fn write_secret(path: &Path, text: &str) -> Result<(), SetupError> {
    write_new(path, text, 0o600)
}

fn write_new(path: &Path, text: &str, mode: u32) -> Result<(), SetupError> {
    quorate_storage::files::write_new(path, text.as_bytes(), mode)
        .map_err(|error| SetupError::file(path, error))
}

/// Makes the names in a directory durable.
pub(crate) fn sync_directory(directory: &Path) -> Result<(), SetupError> {
    let synced = File::open(directory).and_then(|it| quorate_storage::files::flush(&it));
    synced.map_err(|error| SetupError::file(directory, error))
}
