//! Tracks which batches this node may have applied and acknowledged before its last restart.

use quorate_storage::{Entry, Index, Tag};

use super::Note;

/// How many of the last stored indexes are remembered. Earlier ones count as perhaps completed.
const UNDECIDED_MAX: Index = 64;

#[derive(Debug)]
pub(crate) struct Attempts {
    /// No earlier process can have completed a batch from this index on.
    first_new: Index,
    /// The last entries that were in the log at the start. The group may since have decided
    /// different entries at these indexes.
    stored: Vec<(Index, Tag)>,
}

impl Attempts {
    /// `entries` is the stored log after the index `applied`.
    pub(crate) fn new(applied: Index, entries: &[Entry]) -> Self {
        let last = entries.iter().map(|entry| entry.index).fold(applied, Index::max);
        let stored = entries.iter().filter(|entry| entry.index + UNDECIDED_MAX > last);
        Self { first_new: last + 1, stored: stored.map(|it| (it.index, it.tag)).collect() }
    }

    /// Restores from `note` which batch this node had never completed before the restart.
    pub(super) fn resume(&mut self, note: &Note) {
        self.first_new = note.incomplete.map_or(self.first_new, |it| it.min(self.first_new));
    }

    /// Returns whether no earlier process can have completed this entry.
    pub(super) fn is_first(&self, entry: &Entry) -> bool {
        let replaces = self.stored.iter().any(|(index, _)| *index == entry.index);
        entry.index >= self.first_new
            || replaces && !self.stored.contains(&(entry.index, entry.tag))
    }
}
