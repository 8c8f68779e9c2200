//! Additional effects of a turn, for a shell that runs jobs or stores each group's `Note`.
//!
//! They are not fields of [`Effects`], because new fields would break released programs that
//! construct or destructure that struct.

use std::fmt;

use quorate_driver_api::Now;
use quorate_replicator::application::Review;
use quorate_replicator::own_disk::Export;

use super::HostCore;
use crate::calls::responders::Responders;
use crate::effects::Effects;
use crate::integrity::Note;
use crate::job::MachineJob;

/// The further effects of a turn, for a shell that has enabled jobs or notes.
#[non_exhaustive]
pub struct Duties {
    /// A changed note. Store it before any other effect of the turn.
    pub note: Option<Box<Note>>,
    /// Whether to check if the operator has approved skipping a step. Report the result with
    /// `HostCore::set_approval`.
    pub reads_approval: bool,
    /// Whether to call `HostCore::rewind`, and to drop the pairs of a rejected checkpoint.
    pub rewinds: bool,
    /// Always `false`. See `HostCore::take_edits`.
    pub keeps_checkpoint: bool,
    /// A job to run. Report its result with `HostCore::job_finished`.
    pub job: Option<MachineJob>,
    /// The export that belongs to [`Effects::checkpoint`].
    pub export: Option<Export>,
    /// The review of [`Effects::checkpoint`]. Check it after reading the checkpoint's pairs. If the
    /// review has failed, keep the pairs for the next checkpoint, and call
    /// `HostCore::checkpoint_rejected`.
    pub review: Option<Review>,
}

impl fmt::Debug for Duties {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Duties").field("job", &self.job).finish_non_exhaustive()
    }
}

#[doc(hidden)]
impl<C: Responders> HostCore<C> {
    /// Returns the duties of the turn that produced `effects`. Call this before performing
    /// `effects`.
    #[inline]
    pub fn take_duties(&mut self, effects: &Effects<C>) -> Duties {
        let checkpoint = effects.checkpoint.as_ref();
        Duties {
            note: self.note.take_if(|_| std::mem::take(&mut self.wants_note)),
            reads_approval: std::mem::take(&mut self.wants_approval),
            rewinds: std::mem::take(&mut self.wants_rewind),
            keeps_checkpoint: false,
            job: self.next_job(),
            export: checkpoint.and_then(|_| self.jobs.export.take()),
            review: checkpoint.and_then(|_| self.integrity.review()),
        }
    }

    #[deprecated(note = "use `take_duties`")]
    pub fn take_note(&mut self) -> Option<&Note> {
        self.note.as_deref().filter(|_| std::mem::take(&mut self.wants_note))
    }

    #[deprecated(note = "use `take_duties`")]
    pub fn wants_approval(&self, now: Now) -> bool {
        self.condition().is_halted() && self.integrity.wake_at(false).is_some_and(|at| at <= now)
    }

    #[deprecated(note = "use `take_duties`")]
    pub fn wants_rewind(&mut self) -> bool {
        std::mem::take(&mut self.wants_rewind)
    }

    #[deprecated(note = "use `take_duties`")]
    pub fn take_job(&mut self) -> Option<MachineJob> {
        self.next_job()
    }

    #[deprecated(note = "use `take_duties`")]
    pub fn take_export(&mut self) -> Option<Export> {
        self.jobs.export.take()
    }

    #[deprecated(note = "use `take_duties`")]
    pub fn review(&self) -> Option<Review> {
        self.integrity.review()
    }
}
