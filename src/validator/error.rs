//! The errors of a generated key.
//!
//! A validator without a configured signing key generates one, together with its *genesis*, the
//! file that names the first validators.

use std::io;
use std::path::PathBuf;

use quorate_driver_quorum::SetupError;

/// Why a validator has no usable key. `path` is the directory of the generated files.
#[derive(Debug, thiserror::Error)]
pub(super) enum KeyError {
    #[error("cannot generate a key: {0}")]
    Random(io::Error),
    #[error("cannot write the key and the genesis to {path:?}: {error}")]
    Write { path: PathBuf, error: io::Error },
    #[error(
        "the key and the genesis of this data are missing; if the node was given them, set \
         genesis_file and key_file in [driver.quorum]; if it generated them, put {path:?} back, \
         or restore a backup into a new directory"
    )]
    Missing { path: PathBuf },
    #[error(
        "a file that the node generated is unusable, and a new one cannot replace it; repair it, \
         or restore a backup into a new directory ({source})"
    )]
    Unusable { source: SetupError },
    /// The key or the genesis that `[driver.quorum]` names cannot be read.
    #[cfg(feature = "audit")]
    #[error(transparent)]
    Given(SetupError),
    /// The files that `[driver.quorum]` names fail with `problem`, and the node has generated ones.
    #[error(
        "{problem}; the node generated its key and genesis in {path:?}: remove the file settings \
         from [driver.quorum]; to change the genesis, switch to driver local and back"
    )]
    Overridden { path: PathBuf, problem: String },
}

/// Drivers report their errors as text.
impl From<KeyError> for String {
    fn from(error: KeyError) -> Self {
        error.to_string()
    }
}
