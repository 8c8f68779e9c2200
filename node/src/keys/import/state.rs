//! The stored state that lets an interrupted import resume and apply every line exactly once.

use std::fs::{self, DirBuilder};
use std::io::{self, Write as _};
use std::os::unix::fs::DirBuilderExt as _;
use std::path::{Path, PathBuf};

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use quorate::frame::{SessionId, Signer};
use serde::{Deserialize, Serialize};

use super::pass::Pass;
use crate::terminal::output_file::{Access, OutputFile, sync_directory_of};

/// Increment this when an older version could misread the file.
const FORMAT: u32 = 1;

/// The state of one import, identified by the digest of its file.
#[derive(Debug)]
pub(crate) struct ImportState {
    path: PathBuf,
    stored: StateFile,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct StateFile {
    format: u32,
    /// The path from the command line; informational only.
    file: String,
    session: String,
    /// The private key of a signed session, in base64.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    /// Groups in which the session was opened. Nothing is proposed in others.
    groups: Vec<u32>,
    /// Whether any line was refused. A resumed import does not see settled refusals again.
    #[serde(default)]
    refused: bool,
    /// Whether any namespace was outside of its home group. Omitted if false, because older
    /// versions refuse this field.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    moved: bool,
    /// Omitted if possible, because older versions refuse this field.
    #[serde(default, skip_serializing_if = "Pass::is_first")]
    pass: Pass,
}

impl ImportState {
    /// Loads the unfinished import with this digest, or starts a new import. A new import uses the
    /// session of `signer` if given, and a new session otherwise. Also returns whether the import
    /// is resumed.
    pub(crate) fn begin(
        directory: &Path,
        digest: &blake3::Hash,
        file: &Path,
        anew: bool,
        signer: Option<&Signer>,
    ) -> io::Result<(Self, bool)> {
        DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
        if let Some(parent) = directory.parent().filter(|parent| !parent.as_os_str().is_empty()) {
            quorate_storage::files::flush_if_supported(parent)?;
        }
        let path = directory.join(format!("{digest}.json"));
        if !anew {
            match fs::read(&path) {
                Ok(bytes) => {
                    let stored = StateFile::read(&path, &bytes)?;
                    return Ok((Self { path, stored }, true));
                }
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }
        let stored = StateFile {
            format: FORMAT,
            file: file.display().to_string(),
            session: signer.map_or_else(SessionId::random, |it| Ok(it.session()))?.to_string(),
            key: signer.and_then(Signer::key).map(|key| BASE64_STANDARD.encode(key)),
            groups: Vec::new(),
            refused: false,
            moved: false,
            pass: Pass::default(),
        };
        let state = Self { path, stored };
        state.write()?;
        Ok((state, false))
    }

    pub(crate) fn session(&self) -> SessionId {
        let number = u128::from_str_radix(&self.stored.session, 16);
        SessionId::new(number.expect("checked when it was read").to_be_bytes())
    }

    /// Restores the signer, which signs the writes of the import's session, from the stored key.
    ///
    /// `model` is any signer of the same client. It is needed only because it knows how the driver
    /// builds a signer from a key. Fails if the key is missing or belongs to another session.
    pub(crate) fn signer(&self, model: &Signer) -> io::Result<Signer> {
        let key = self.stored.key.as_ref().and_then(|key| BASE64_STANDARD.decode(key).ok());
        let signer = key.and_then(|key| model.resume(&key).ok());
        signer.filter(|signer| signer.session() == self.session()).ok_or_else(|| {
            unusable(&self.path, "it lacks the key that this cluster needs for the session")
        })
    }

    /// Whether frames may have been proposed in this group.
    pub(crate) fn is_open_in(&self, group: u32) -> bool {
        self.stored.groups.contains(&group)
    }

    /// Returns the groups in which frames may have been proposed.
    pub(crate) fn groups(&self) -> &[u32] {
        &self.stored.groups
    }

    /// Notes that frames will be proposed in this group.
    pub(crate) fn opened(&mut self, group: u32) -> io::Result<()> {
        self.stored.groups.push(group);
        self.write()
    }

    pub(crate) fn has_refused(&self) -> bool {
        self.stored.refused
    }

    /// Notes that a line was refused.
    pub(crate) fn refused(&mut self) -> io::Result<()> {
        if self.stored.refused {
            return Ok(());
        }
        self.stored.refused = true;
        self.write()
    }

    pub(crate) fn has_moved(&self) -> bool {
        self.stored.moved
    }

    /// Notes that a namespace is outside of its home group.
    pub(crate) fn moved(&mut self) -> io::Result<()> {
        if self.stored.moved {
            return Ok(());
        }
        self.stored.moved = true;
        self.write()
    }

    pub(super) const fn pass(&self) -> &Pass {
        &self.stored.pass
    }

    /// Notes that frames will be proposed in this pass.
    pub(super) fn begin_pass(&mut self, pass: Pass) -> io::Result<()> {
        self.stored.pass = pass;
        self.write()
    }

    /// Removes the state of a completed import. The next import of the file starts over.
    pub(crate) fn finish(self) -> io::Result<()> {
        fs::remove_file(&self.path)?;
        sync_directory_of(&self.path)
    }

    /// Replaces the state file atomically.
    fn write(&self) -> io::Result<()> {
        let mut json = serde_json::to_vec(&self.stored)?;
        json.push(b'\n');
        let output = OutputFile::create(&self.path, Access::Secret)?;
        output.file().write_all(&json)?;
        output.commit()
    }
}

impl StateFile {
    fn read(path: &Path, bytes: &[u8]) -> io::Result<Self> {
        let problem = |problem: String| unusable(path, &problem);
        let stored: Self =
            serde_json::from_slice(bytes).map_err(|error| problem(error.to_string()))?;
        if stored.format != FORMAT {
            return Err(problem(format!("unknown format {}", stored.format)));
        }
        if u128::from_str_radix(&stored.session, 16).is_err() {
            return Err(problem("invalid session id".into()));
        }
        Ok(stored)
    }
}

/// Returns the error for a state file at `path` from which the import cannot resume.
fn unusable(path: &Path, problem: &str) -> io::Error {
    let path = path.display();
    io::Error::other(format!(
        "{path}: {problem}; use --anew to import the file from its first line"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unfinished_import_is_found_again_and_a_finished_one_is_not() {
        let directory = tempfile::tempdir().unwrap();
        let digest = blake3::hash(b"content");
        let begin = |anew| {
            ImportState::begin(directory.path(), &digest, Path::new("f.ndjson"), anew, None)
                .unwrap()
        };
        let (mut first, resumed) = begin(false);
        assert!(!resumed);
        first.opened(0).unwrap();
        assert!(!first.has_refused());
        first.refused().unwrap();

        let (again, resumed) = begin(false);
        assert!(resumed && again.is_open_in(0) && !again.is_open_in(1) && again.has_refused());
        assert_eq!(again.session(), first.session());
        again.finish().unwrap();
        let left = fs::read_dir(directory.path()).unwrap().count();
        assert_eq!(left, 0, "a finished import left something behind");

        let (third, resumed) = begin(false);
        assert!(!resumed && !third.is_open_in(0));
        assert_ne!(third.session(), first.session());

        let (fourth, resumed) = begin(true);
        assert!(!resumed);
        assert_ne!(fourth.session(), third.session());

        // As the error suggests, `--anew` discards an unreadable state file.
        fs::write(&fourth.path, "damaged").unwrap();
        let file = Path::new("f.ndjson");
        let error = ImportState::begin(directory.path(), &digest, file, false, None).unwrap_err();
        assert!(error.to_string().contains("--anew"), "{error}");
        assert!(!begin(true).1);
    }
}
