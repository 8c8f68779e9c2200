//! Notices that the files of a TLS identity, or of tokens, have changed.
//!
//! It compares their contents, because issuers replace files, links and whole directories.

use std::fmt::Display;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::spawn_blocking;

use crate::{files, sha256_hex};

const LOOK_INTERVAL: Duration = Duration::from_secs(1);

/// The hash of each file, if it can be read.
type Contents = Vec<Option<String>>;

/// Watches a set of TLS files for changes.
#[derive(Clone, Debug, Default)]
pub struct Renewals {
    paths: Vec<PathBuf>,
    /// The contents in use. `None` after a failed reload, so that even a return to the former
    /// contents is reloaded.
    loaded: Option<Contents>,
    /// The contents at the last look.
    seen: Contents,
}

impl Renewals {
    /// Call this before the files are first loaded.
    pub fn of<'a>(paths: impl IntoIterator<Item = &'a PathBuf>) -> Self {
        let paths: Vec<_> = paths.into_iter().cloned().collect();
        let seen = read(&paths);
        Self { paths, loaded: Some(seen.clone()), seen }
    }

    /// Calls `reload` on a blocking thread after each change, until it succeeds. The log names the
    /// `owner` of the files.
    pub async fn follow<E: Display>(
        mut self,
        owner: &'static str,
        reload: impl Fn() -> Result<(), E> + Send + Sync + 'static,
    ) {
        let reload = Arc::new(reload);
        while !self.paths.is_empty() {
            tokio::time::sleep(LOOK_INTERVAL).await;
            let reload = Arc::clone(&reload);
            self = match spawn_blocking(move || self.look(owner, &*reload)).await {
                Ok(renewals) => renewals,
                Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
                // The runtime shuts down.
                Err(_) => return,
            };
        }
    }

    fn look<E: Display>(mut self, owner: &str, reload: impl FnOnce() -> Result<(), E>) -> Self {
        // Reload only once two polls have seen the same contents, because a half-written list of
        // authorities would parse as valid.
        let is_at_rest = std::mem::replace(&mut self.seen, read(&self.paths)) == self.seen;
        if is_at_rest && self.loaded.as_ref() != Some(&self.seen) {
            match reload() {
                Ok(()) => {
                    tracing::info!("{owner} has loaded its changed credentials");
                    self.loaded = Some(self.seen.clone());
                }
                Err(error) if self.loaded.take().is_some() => {
                    tracing::warn!("{owner} cannot load its changed credentials: {error}");
                }
                Err(_) => {}
            }
        }
        self
    }
}

fn read(paths: &[PathBuf]) -> Contents {
    // Skip all but regular files, because a pipe can be read only once.
    let read = |path: &PathBuf| path.is_file().then(|| files::read_public(path).ok()).flatten();
    paths.iter().map(|path| read(path).map(|text| sha256_hex(text.as_bytes()))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn files_are_loaded_once_they_rest_and_again_after_a_failure() {
        let path = tempfile::NamedTempFile::new().unwrap().into_temp_path();
        let (mut renewals, mut loaded) = (Renewals::of([&path.to_path_buf()]), Vec::new());
        for text in ["", "", "half", "new", "new", "new", "bad", "bad", "bad", "new", "new", "new"]
        {
            std::fs::write(&path, text).unwrap();
            renewals = renewals.look("a test", || {
                loaded.push(text);
                if text == "bad" { Err(text) } else { Ok(()) }
            });
        }
        assert_eq!(loaded, ["new", "bad", "bad", "new"]);
    }
}
