//! A temporary directory for a database or its export.

use std::path::{Path, PathBuf};

use quorate_replicator::{OpenError, SessionId};
use quorate_storage::{Disk as _, Hex, RealDisk};

/// A new directory under `TMPDIR`, which only its owner can enter. Dropping it removes it.
#[derive(Debug)]
pub(crate) struct Scratch(PathBuf);

impl Scratch {
    pub(crate) fn new() -> Result<Self, OpenError> {
        let parent = std::env::temp_dir();
        let created = SessionId::random().and_then(|name| {
            let path = parent.join(format!("quorate-{}", Hex(name.bytes())));
            RealDisk::new(&path).create_dir_all("").map(|()| Self(path))
        });
        created.map_err(|error| Self::failed(&parent, &error))
    }

    /// Describes a failure of the temporary directory `path`, or of a database in it.
    pub(crate) fn failed(path: &Path, problem: &dyn std::fmt::Display) -> OpenError {
        OpenError::Directory {
            directory: path.display().to_string(),
            problem: format!("a temporary copy of a database: {problem}; TMPDIR selects its disk"),
        }
    }
}

impl AsRef<Path> for Scratch {
    fn as_ref(&self) -> &Path {
        &self.0
    }
}

impl Drop for Scratch {
    fn drop(&mut self) {
        // A leftover only wastes space.
        let _ = std::fs::remove_dir_all(&self.0);
    }
}
