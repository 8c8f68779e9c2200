//! The part of a log that the checkpoint of a starting node covers.

use std::fmt;

use crate::{Index, Tag};

/// The entries that a starting node has kept, although its checkpoint covers them.
#[derive(Clone, Copy)]
pub struct RetainedLog<'a> {
    /// Returns the tag of an entry, without reading the disk.
    pub tag_at: &'a dyn Fn(Index) -> Option<Tag>,
    /// Whether a code change may have altered what these entries do when they are applied. A node
    /// without any state should then get a snapshot instead of replaying them.
    pub may_be_outdated: bool,
}

impl fmt::Debug for RetainedLog<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RetainedLog")
            .field("may_be_outdated", &self.may_be_outdated)
            .finish_non_exhaustive()
    }
}
