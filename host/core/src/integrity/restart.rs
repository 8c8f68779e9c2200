//! Carries the condition across a restart: keeps the [`Note`] current, and resumes from it.

use quorate_replicator::planted;
use quorate_storage::Index;

use super::condition::Change;
use super::{Integrity, Note, Panic, Replica};

impl Integrity {
    pub(crate) const fn keeps_notes(&self) -> bool {
        self.keeps_notes
    }

    /// Removes from the note what the applied batches have settled, and adds the current ties.
    /// Returns whether the note must be stored.
    #[inline]
    pub(crate) fn update_note(&mut self, Replica { state, status, .. }: Replica<'_>) -> bool {
        let Note { panic, incomplete, .. } = &self.note;
        let halted_at = incomplete.or_else(|| Some(panic.as_ref()?.skip.position.index));
        if halted_at.is_some_and(|index| index <= state.applied()) {
            let note = self.change_note();
            (note.panic, note.incomplete) = (None, None);
        }
        self.is_note_changed |= self.comparison.update_note(&mut self.note, status);
        self.is_note_changed
    }

    pub(super) const fn change_note(&mut self) -> &mut Note {
        self.is_note_changed = true;
        &mut self.note
    }

    pub(super) fn resume(&mut self, note: Note, applied: Index) {
        self.attempts.resume(&note);
        self.comparison.resume(&note);
        (self.keeps_notes, self.note) = (true, note);
        // If the restored state precedes the difference, the replica may apply those batches again:
        // the program may have been corrected.
        let outvoted = self.note.outvoted.clone().filter(|(index, _)| *index <= applied);
        planted!(OutvotingForgotten, outvoted = None);
        if let Some((index, cause)) = outvoted {
            return self.change(Change::Outvote(index, cause));
        }
        if self.note.differs {
            let note = self.change_note();
            (note.differs, note.outvoted) = (false, None);
        }
        self.keep_promise(applied);
    }

    /// Halts the replica if it has promised not to retry a step, and has not passed that step yet.
    pub(super) fn keep_promise(&mut self, applied: Index) {
        planted!(PromiseForgotten, return);
        let is_promised = |panic: &Panic| panic.is_promised && panic.skip.position.index > applied;
        if self.note.panic.as_ref().is_some_and(is_promised) {
            self.halt();
        }
    }
}
