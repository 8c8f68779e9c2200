//! Loading of the genesis and the node's keys.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::string::FromUtf8Error;
use std::sync::Arc;

use quorate_certificate::{Genesis, Malformed, SigningKey};
use quorate_driver_api::Founder;
use quorate_replicator::support::key_file;

use crate::config::QuorumConfig;
use crate::keys::SignatureCache;

/// Maximum size of a genesis file: enough for 100 validators with the longest keys in hexadecimal.
const GENESIS_BYTES_MAX: u64 = 1 << 20;

/// Maximum size of a key file.
const KEY_BYTES_MAX: u64 = 4 << 10;

/// The genesis and keys that a node needs in addition to its configuration.
#[derive(Clone, Debug)]
pub struct Setup {
    /// The genesis of the cluster.
    pub genesis: Genesis,
    /// This node's signing key.
    pub key: Arc<SigningKey>,
    /// The key to sign with once a key rotation takes effect; `None` if no rotation is planned.
    pub next_key: Option<Arc<SigningKey>>,
    /// Determines which data directory founds the cluster, if this node is the only founder.
    pub founder: Founder,
    /// The signature cache shared by simulated nodes. If `None`, the node has its own.
    pub(crate) cache: Option<Arc<SignatureCache>>,
}

impl Setup {
    /// Creates a setup with one key.
    ///
    /// If the node is the only founder, the first data directory opened with this value or one of
    /// its clones founds the cluster.
    pub fn new(genesis: Genesis, key: Arc<SigningKey>) -> Self {
        Self { genesis, key, next_key: None, founder: Founder::first(), cache: None }
    }

    /// Reads the files named in `config`, resolving relative paths against `directory`.
    ///
    /// # Errors
    ///
    /// A file is unreadable or malformed, or other users can access a key file. The message names
    /// the file.
    pub fn read(directory: &Path, config: &QuorumConfig) -> Result<Self, SetupError> {
        let key_path = directory.join(&config.key_file);
        let genesis = named("genesis_file", &directory.join(&config.genesis_file), |path| {
            Ok(toml::from_str(&read_text(File::open(path)?, GENESIS_BYTES_MAX)?)?)
        })?;
        let key = named("key_file", &key_path, read_key)?;
        let next_key = named("next_key_file", &directory.join(&config.next_key_file), |path| {
            path.try_exists()?.then(|| read_key(path)).transpose()
        })?;
        Ok(Self { next_key, founder: Founder::beside(key_path), ..Self::new(genesis, key) })
    }
}

/// A file that a setting names is unusable.
#[derive(Debug, thiserror::Error)]
#[error("{setting} = {path:?}{problem}")]
pub struct SetupError {
    setting: &'static str,
    path: PathBuf,
    #[source]
    problem: Box<FileProblem>,
}

/// The reason why a configured file cannot be used. [`SetupError`] prints the setting and the
/// file's path, followed by this message.
#[derive(Debug, thiserror::Error)]
enum FileProblem {
    #[error(" cannot be read: {0}; `quorate init-cluster --driver quorum` creates this file")]
    Unreadable(#[from] io::Error),
    #[error(" has more than {0} bytes")]
    TooLarge(u64),
    #[error(" is not text; `quorate init-cluster --driver quorum` creates this file")]
    NotText(#[from] FromUtf8Error),
    #[error(" may be read or written by others (mode {0:o}); {advice}", advice = key_file::ADVICE)]
    Exposed(u32),
    #[error(" is not a valid genesis: {0}")]
    Genesis(#[from] toml::de::Error),
    #[error(": {0}")]
    Key(#[from] Malformed),
}

/// Calls `read`, and adds the setting and the path to its error.
fn named<T>(
    setting: &'static str,
    path: &Path,
    read: impl FnOnce(&Path) -> Result<T, FileProblem>,
) -> Result<T, SetupError> {
    read(path).map_err(|problem| SetupError { setting, path: path.into(), problem: problem.into() })
}

fn read_key(path: &Path) -> Result<Arc<SigningKey>, FileProblem> {
    let file = File::open(path)?;
    if let Some(mode) = key_file::exposed_mode(&file.metadata()?) {
        return Err(FileProblem::Exposed(mode));
    }
    Ok(Arc::new(SigningKey::from_text(&read_text(file, KEY_BYTES_MAX)?)?))
}

fn read_text(file: File, bytes_max: u64) -> Result<String, FileProblem> {
    let mut bytes = Vec::new();
    file.take(bytes_max + 1).read_to_end(&mut bytes)?;
    if bytes.len() as u64 > bytes_max {
        return Err(FileProblem::TooLarge(bytes_max));
    }
    Ok(String::from_utf8(bytes)?)
}
