//! The leader's own batches, from their proposal until they are committed or abandoned.

use std::collections::VecDeque;

use quorate_driver_api::{Index, Output, Placed, Tag};
use quorate_replicator::planted;
use raft::eraftpb::Entry as CoreEntry;

/// Maximum bytes of a leader's uncommitted batches.
const UNCOMMITTED_BYTES_MAX: usize = 64 << 20;

#[derive(Debug, Default)]
pub(super) struct Proposals {
    /// The batches of this turn. They are appended together, so that they share messages.
    queue: Vec<CoreEntry>,
    /// Queued and appended batches that are not committed yet, with their sizes.
    uncommitted: VecDeque<(Placed, usize)>,
    uncommitted_bytes: usize,
}

impl Proposals {
    /// Returns how many more batches may be proposed, if `batches_max` may be uncommitted.
    pub(super) fn capacity(&self, batches_max: u32) -> u32 {
        if self.uncommitted_bytes >= UNCOMMITTED_BYTES_MAX {
            return 0;
        }
        batches_max.saturating_sub(u32::try_from(self.uncommitted.len()).unwrap_or(u32::MAX))
    }

    /// Queues a batch for a log that ends at `last`, and returns the position that it will have.
    pub(super) fn push(&mut self, entry: CoreEntry, last: Index, tag: Tag) -> Placed {
        let placed = Placed { index: last + self.queue.len() as u64 + 1, tag };
        self.uncommitted.push_back((placed, entry.data.len()));
        self.uncommitted_bytes += entry.data.len();
        self.queue.push(entry);
        placed
    }

    pub(super) fn is_queue_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub(super) fn take_queue(&mut self) -> Vec<CoreEntry> {
        std::mem::take(&mut self.queue)
    }

    /// Forgets the batches up to a committed index.
    pub(super) fn on_committed(&mut self, index: Index) {
        while let Some((_, bytes)) =
            self.uncommitted.pop_front_if(|(placed, _)| placed.index <= index)
        {
            self.uncommitted_bytes -= bytes;
        }
    }

    /// Reports the batches of terms that this node no longer leads. A new leader may still commit
    /// them. `leading` is the tag of the current term if this node leads it.
    pub(super) fn release(&mut self, leading: Option<Tag>, out: &mut Output) {
        planted!(OtherBatch, return);
        while let Some((placed, bytes)) =
            self.uncommitted.pop_front_if(|(placed, _)| Some(placed.tag) != leading)
        {
            out.released.push(placed);
            self.uncommitted_bytes -= bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::core::entries::tag;

    #[test]
    fn batches_count_until_they_are_committed_or_released() {
        let (mut proposals, mut out) = (Proposals::default(), Output::default());
        let placed = [(); 3].map(|()| proposals.push(CoreEntry::default(), 10, tag(1)));
        assert_eq!(placed.map(|placed| placed.index), [11, 12, 13]);
        assert_eq!(proposals.capacity(4), 1);
        proposals.on_committed(11);
        proposals.release(Some(tag(1)), &mut out);
        assert_eq!(proposals.capacity(4), 2);
        proposals.release(Some(tag(2)), &mut out);
        assert_eq!(out.released, placed[1..]);
        assert_eq!(proposals.capacity(4), 4);
    }
}
