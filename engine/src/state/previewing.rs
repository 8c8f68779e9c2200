//! Shows the application an entry of the log before it is applied again.

use quorate_driver_api::DecodedBatch;
use quorate_replicator::application::Edit;
use quorate_storage::{Body, Entry};

use super::GroupState;

impl GroupState {
    /// Returns whether the entry may run a step, and adds the edits of what it activates.
    pub(crate) fn preview(&mut self, entry: &Entry, edits: &mut Vec<Edit>) -> bool {
        let (Some(application), Body::Frames(bytes)) = (self.application(), &entry.body) else {
            return false;
        };
        DecodedBatch::decode(bytes).is_ok_and(|DecodedBatch { head, frames }| {
            edits.extend(frames.iter().filter_map(|frame| application.edit_of(frame)));
            application.may_run_step(&frames, head.log_time)
        })
    }
}
