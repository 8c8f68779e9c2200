//! The position of a watch.

use std::fmt;
use std::num::NonZeroU32;
use std::str::FromStr;

use quorate_replicator::planted;
use quorate_shard::kv::Change;

/// How far a watch has come. It is valid on every node, for the same namespace and prefix.
///
/// Its text form is `17` after all changes up to revision 17, and `18.2` after the first two of
/// several changes of revision 18.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WatchCursor {
    /// The last revision whose changes were all delivered.
    complete: u64,
    /// The number of delivered changes of the following revision.
    partial: u32,
}

impl WatchCursor {
    /// Returns the cursor after all changes up to `revision`.
    pub const fn after(revision: u64) -> Self {
        Self { complete: revision, partial: 0 }
    }

    /// Returns the revision of the last change before the cursor, or a later one without changes.
    pub const fn revision(self) -> u64 {
        if self.is_within_revision() { self.next_revision() } else { self.complete }
    }

    /// Returns whether more changes of the same revision follow, as within a transaction.
    pub const fn is_within_revision(self) -> bool {
        self.partial > 0
    }

    /// Returns the first revision that may have changes after the cursor.
    pub const fn next_revision(self) -> u64 {
        self.complete.saturating_add(1)
    }

    /// Returns the changes of a page that follow the cursor, each with the cursor after it.
    ///
    /// `page` must hold the [changes](quorate_shard::Kv::changes) from
    /// [`next_revision`](Self::next_revision) on.
    pub fn remaining(self, page: Vec<Change>) -> Vec<(Change, Self)> {
        let mut remaining = Vec::with_capacity(page.len());
        let mut page = page.into_iter().peekable();
        let mut partial = 0;
        while let Some(change) = page.next() {
            let is_last = page.peek().is_none_or(|next| next.revision != change.revision);
            planted!(RestOfRevisionSkipped, is_last = true);
            partial = if is_last { 0 } else { partial + 1 };
            let complete = change.revision.saturating_sub(u64::from(!is_last));
            let cursor = Self { complete, partial };
            if cursor > self {
                remaining.push((change, cursor));
            }
        }
        remaining
    }
}

impl fmt::Display for WatchCursor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.partial {
            0 => write!(f, "{}", self.complete),
            partial => write!(f, "{}.{partial}", self.next_revision()),
        }
    }
}

impl FromStr for WatchCursor {
    type Err = ParseCursorError;

    fn from_str(text: &str) -> Result<Self, ParseCursorError> {
        let cursor = || match text.split_once('.') {
            None => Some(Self::after(text.parse().ok()?)),
            Some((revision, partial)) => Some(Self {
                complete: revision.parse::<u64>().ok()?.checked_sub(1)?,
                partial: partial.parse::<NonZeroU32>().ok()?.get(),
            }),
        };
        cursor().ok_or(ParseCursorError)
    }
}

/// The text is not a [`WatchCursor`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("expected the cursor of a watch, such as 17 or 18.2")]
#[non_exhaustive]
pub struct ParseCursorError;

quorate_replicator::into_error!(ParseCursorError, Invalid);
