//! The settings of scheduled backups, which the crate `quorate-backup` makes.

use std::path::Path;
use std::time::Duration;

use quorate_replicator::support::new_path::{self, UnusualPath};
use serde::{Deserialize, Serialize};

const INTERVAL_MIN: Duration = Duration::from_secs(1);

/// Maximum of `backup.interval`, so that deadlines cannot overflow.
const INTERVAL_MAX: Duration = Duration::from_secs(366 * 24 * 60 * 60);

/// `[backup]`: the scheduled backups of `quorate serve`. An embedded [`Node`](crate::Node) makes
/// none by itself.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct BackupConfig {
    /// A directory, or `s3://BUCKET/PREFIX`. Empty disables the schedule. A relative path in a
    /// configuration file is resolved against the file's directory.
    pub url: String,
    /// A node makes a backup when the newest one at `url` has this age.
    #[serde(with = "humantime_serde")]
    pub interval: Duration,
    /// How many of the newest backups stay.
    pub keep: u32,
    /// Further backups stay until they have this age.
    #[serde(with = "humantime_serde")]
    pub keep_for: Duration,
}

impl Default for BackupConfig {
    fn default() -> Self {
        let interval = Duration::from_secs(60 * 60);
        Self { url: String::new(), interval, keep: 24, keep_for: Duration::ZERO }
    }
}

impl BackupConfig {
    /// Resolves a relative path against the directory of the configuration file.
    pub(super) fn resolve(&mut self, directory: &Path) {
        // Leave a malformed path, such as `~/backups`, as it is. With the directory in front, it
        // would look valid, and the backup schedule would not refuse it.
        if self.url.is_empty() || self.url.contains("://") || self.unusual_path().is_some() {
            return;
        }
        self.url = directory.join(&self.url).display().to_string();
        // Now only `directory` can make the path look malformed. A leading `./` marks it as local.
        if self.unusual_path().is_some() {
            self.url = Path::new(".").join(&self.url).display().to_string();
        }
    }

    /// Returns why `url` looks like a mistake, such as `~/backups` or `s3//bucket`. Returns `None`
    /// for a URL or a plain path.
    pub fn unusual_path(&self) -> Option<UnusualPath> {
        new_path::check(self.url.as_ref()).err().filter(|_| !self.url.contains("://"))
    }

    /// Returns whether `url` may contain a password or a token, and so must not be shown.
    pub(super) fn url_may_be_secret(&self) -> bool {
        self.url.split_once("://").is_some_and(|(_, rest)| rest.contains(['@', '?']))
    }

    /// Returns the first invalid key and its problem.
    pub(super) fn problem(&self) -> Option<(&'static str, String)> {
        if self.url_may_be_secret() {
            Some(("backup.url", "must not have `@` or `?`; pass keys in the environment".into()))
        } else if !(INTERVAL_MIN..=INTERVAL_MAX).contains(&self.interval) {
            Some(("backup.interval", "must be from a second to a year".into()))
        } else if self.keep == 0 {
            Some(("backup.keep", "must be 1 or more".into()))
        } else {
            None
        }
    }
}
