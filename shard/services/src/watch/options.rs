//! The options of a watch.

use std::time::Duration;

use quorate_replicator::Bytes;
use quorate_shard::kv::ReadOptions;

use crate::watch::cursor::WatchCursor;

/// Which keys to watch, and from when. The default is all keys, from now on.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct WatchOptions {
    /// Only keys that start with these bytes.
    pub prefix: Bytes,
    /// The watch returns the changes after this cursor, or after its start if there is none.
    pub after: Option<WatchCursor>,
    /// How often the watch checks that it is up to date. Defaults to five seconds, and is clamped
    /// between 100 ms and one minute.
    pub progress_interval: Duration,
    /// The timeout for starting the watch. Defaults to ten seconds.
    pub within: Duration,
}

impl Default for WatchOptions {
    fn default() -> Self {
        Self {
            prefix: Bytes::new(),
            after: None,
            progress_interval: Duration::from_secs(5),
            within: ReadOptions::default().within,
        }
    }
}

impl WatchOptions {
    /// The shortest progress interval.
    pub const INTERVAL_MIN: Duration = Duration::from_millis(100);

    /// The longest progress interval, which is also the longest that a node holds a long poll.
    pub const INTERVAL_MAX: Duration = Duration::from_secs(60);

    /// Watches only keys that start with `prefix`.
    #[must_use]
    pub fn prefix(mut self, prefix: &[u8]) -> Self {
        self.prefix = Bytes::copy_from_slice(prefix);
        self
    }

    /// Starts with the changes of `revision`.
    #[must_use]
    pub fn from_revision(self, revision: u64) -> Self {
        self.after(WatchCursor::after(revision.saturating_sub(1)))
    }

    /// Resumes after a cursor of an earlier watch with the same namespace and prefix.
    #[must_use]
    pub fn after(mut self, cursor: WatchCursor) -> Self {
        self.after = Some(cursor);
        self
    }

    /// Sets how often the watch checks that it is up to date.
    #[must_use]
    pub fn progress_interval(mut self, interval: Duration) -> Self {
        self.progress_interval = interval;
        self
    }

    /// Sets how long the start may take.
    #[must_use]
    pub fn within(mut self, within: Duration) -> Self {
        self.within = within;
        self
    }
}
