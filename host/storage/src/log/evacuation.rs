//! Moves the log past corrupt segments.
//!
//! The log begins a new segment, copies the records that are still needed, and then sets all
//! segments up to the last corrupt one aside. A record that cannot be read must be trimmed first.

use super::paths::segment_name;
use super::{Log, LogError};

impl Log {
    /// Does one step towards a log that begins after the segment `last`. Returns whether another
    /// step can follow at once.
    pub(super) fn evacuate(&mut self, last: u32) -> Result<bool, LogError> {
        if self.recorded_oldest > u64::from(last) {
            return Ok(self.set_aside_through(last));
        }
        if self.release_oldest()? {
            return Ok(true);
        }
        if self.active.segment <= last {
            match self.begin_segment() {
                Err(LogError::Full) => return Ok(false),
                begun => begun?,
            }
            self.write_head_if_missing()?;
        }
        self.oldest = self.oldest_needed(false);
        if !self.pending.is_empty() {
            // A trim requests no flush.
            self.wants_flush = true;
            return Ok(false);
        }
        if self.oldest > self.recorded_oldest {
            return self.commit_items(&[]);
        }
        if self.oldest > u64::from(last) {
            return Ok(true);
        }
        let may_copy = self.shared.state().damage.as_ref().is_some_and(|it| it.may_copy);
        if may_copy { self.copy_forward() } else { Ok(false) }
    }

    /// Returns whether it has succeeded. A failure does not stop the log, which needs none of these
    /// segments.
    fn set_aside_through(&mut self, last: u32) -> bool {
        let (old, set_aside) = {
            let state = &mut *self.shared.state();
            let damage = state.damage.as_ref().expect("a segment is corrupt");
            if damage.failure.is_some() {
                return false;
            }
            let kept = state.files.split_off(&(last + 1));
            (std::mem::replace(&mut state.files, kept), damage.set_aside.clone())
        };
        // Move the newest segment first. Recovery ignores all segments before a missing one, so
        // that move is the commit point.
        let failure = set_aside.take(old.keys().copied().rev().map(segment_name)).err();
        if failure.is_none() {
            self.spares.forget(old.len());
        }
        let state = &mut *self.shared.state();
        let damage = state.damage.as_mut().expect("a segment is corrupt");
        match failure {
            None => damage.segments.retain(|it| *it > last),
            Some(_) => state.files.extend(old),
        }
        damage.failure = failure;
        damage.failure.is_none()
    }
}
