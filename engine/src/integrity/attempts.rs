//! What a node knows about the panics of its group, past and present.

use quorate_replicator::Position;
use quorate_storage::{Entry, Index, Tag};

use crate::integrity::note::{Note, Panic, Skip};
use crate::integrity::skip_vote::Halt;

/// How many of the last stored indexes are remembered. Earlier ones count as perhaps completed.
const UNDECIDED_MAX: Index = 64;

/// The note of a replica, and its halt.
#[derive(Debug, Default)]
pub(crate) struct Halts {
    /// Whether the shell stores notes. Otherwise a panic stops the group.
    pub(crate) are_enabled: bool,
    pub(crate) note: Note,
    pub(crate) is_note_changed: bool,
    /// No earlier process can have completed a batch from this index on.
    pub(crate) first_new: Index,
    /// The last entries of the earlier processes. Others may have been decided in their place.
    stored: Vec<(Index, Tag)>,
    pub(crate) current: Option<Box<Halt>>,
    /// The step that this node's operator wants skipped.
    pub(crate) approval: Option<Position>,
    /// The step whose panic has stopped the group.
    pub(crate) culprit: Option<Skip>,
}

impl Halts {
    /// `entries` is the stored log after the index `applied`.
    pub(crate) fn new(applied: Index, entries: &[Entry]) -> Self {
        let last = entries.iter().map(|entry| entry.index).fold(applied, Index::max);
        let stored = entries.iter().filter(|entry| entry.index + UNDECIDED_MAX > last);
        Self {
            first_new: last + 1,
            stored: stored.map(|it| (it.index, it.tag)).collect(),
            ..Self::default()
        }
    }

    /// Returns whether no earlier process can have completed this entry, because it had not got it.
    pub(crate) fn is_new(&self, entry: &Entry) -> bool {
        let replaces = self.stored.iter().any(|(index, _)| *index == entry.index);
        entry.index >= self.first_new
            || replaces && !self.stored.contains(&(entry.index, entry.tag))
    }

    pub(crate) const fn change_note(&mut self) -> &mut Note {
        self.is_note_changed = true;
        &mut self.note
    }

    /// Returns the index of the last skipped step, if the log begins at `first` and still has it.
    #[inline]
    pub(crate) fn skip_in_log(&self, first: Index) -> Option<Index> {
        Some(self.note.skipped.last()?.position.index).filter(|index| *index >= first)
    }

    /// Describes the halt, for the operator.
    pub(crate) fn describe(&self) -> Option<String> {
        self.current.as_ref()?;
        let Panic { skip, description, obstacle, .. } = self.note.panic.as_ref()?;
        Some(match obstacle {
            Some(obstacle) => format!("{description}; it cannot be skipped now: {obstacle}"),
            None => format!("{description}; `quorate skip {}` goes on without it", skip.position),
        })
    }
}
