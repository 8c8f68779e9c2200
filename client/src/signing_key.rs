//! The file with the key that proves a principal's name to validators.
//!
//! A principal is a client's name in the access rules. Validators do not trust the node that
//! received a write, so the client proves its name with this key.

use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;

use quorate_certificate::{Genesis, SigningKey};
use quorate_replicator::support::key_file;
use quorate_shard::access::PrincipalKey;
use quorate_transport_quic::{Identity, Subject};

use crate::config::ClientConfig;
use crate::error::ClientError;

/// Exceeds the size of every key file.
const FILE_BYTES_MAX: u64 = 4096;

/// Reads the signing key of `principal` from a file that `quorate access keygen` wrote.
///
/// # Errors
///
/// The file is unreadable or invalid, or other users can access it.
pub fn read_signing_key(path: &Path, principal: &str) -> Result<PrincipalKey, ClientError> {
    let key = read(path).map_err(|error| ClientError::config(path.display(), error.to_string()))?;
    Ok(PrincipalKey::new(principal, move |message| {
        Ok(key.sign(message).map_err(io::Error::other)?.as_bytes().to_vec())
    }))
}

/// Why a key file is unusable.
#[derive(Debug, thiserror::Error)]
enum KeyFileError {
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The file's permissions let other users of the computer access the private key.
    #[error("other users can access it (mode {mode:04o}); {}", key_file::ADVICE)]
    Exposed { mode: u32 },
    #[error("expected a key from `quorate access keygen`")]
    NoKey,
}

/// Reads the private key from `path`. Refuses a file that other users can access.
fn read(path: &Path) -> Result<SigningKey, KeyFileError> {
    let file = File::open(path)?;
    let metadata = file.metadata()?;
    // Skip this check for a directory: the read below fails with a more useful error.
    if let Some(mode) = key_file::exposed_mode(&metadata).filter(|_| !metadata.is_dir()) {
        return Err(KeyFileError::Exposed { mode });
    }
    let mut text = String::new();
    file.take(FILE_BYTES_MAX).read_to_string(&mut text)?;
    SigningKey::from_text(&text).map_err(|_| KeyFileError::NoKey)
}

/// Reads `signing_key_file`, if set, as the key of the client that `identity` names.
pub(crate) fn of_client(
    config: &ClientConfig,
    identity: &Identity,
    genesis: Option<&Genesis>,
) -> Result<Option<PrincipalKey>, ClientError> {
    let (Some(path), Subject::Client { name, .. }) = (&config.signing_key_file, identity.subject())
    else {
        return Ok(None);
    };
    if !genesis.is_some_and(Genesis::signed_frames) {
        let problem = "this setting requires a genesis_file from `quorate init-cluster \
                       --signed-frames`";
        return Err(ClientError::config("signing_key_file", problem));
    }
    read_signing_key(path, name).map(Some)
}
