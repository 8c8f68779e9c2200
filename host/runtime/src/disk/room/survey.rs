//! Measures the disk. A round must not, because the disk may block.

use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use quorate_storage::{CheckpointStore, Disk, LogSpace};

/// What the disk has to offer.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Sample {
    /// See [`Volume::capacity`](super::policy::Volume::capacity). Neither the log nor a checkpoint
    /// changes it, so it stays valid while they write.
    pub(crate) capacity: Option<u64>,
    /// How much more free space a refused snapshot needs.
    pub(crate) snapshot_lacks: u64,
}

#[derive(Debug)]
pub(crate) struct Survey {
    pub(super) disk: Arc<dyn Disk>,
    pub(super) log: LogSpace,
    pub(super) stores: Vec<Weak<CheckpointStore>>,
    pub(super) snapshot_lacks: Arc<AtomicU64>,
    /// The smallest change of the capacity that is worth a round.
    pub(super) precision: u64,
    pub(super) reported: Option<u64>,
}

impl Survey {
    pub(super) fn capacity(&self) -> Option<u64> {
        let own = || {
            let stores = self.stores.iter().filter_map(Weak::upgrade);
            self.log.usage().bytes + stores.map(|it| it.measure().file_bytes).sum::<u64>()
        };
        // The files change meanwhile. Too little would refuse writes without need.
        let (before, free, after) = (own(), self.disk.free_bytes()?, own());
        Some(free.saturating_add(before.max(after)))
    }

    /// Returns a sample if it has news. Call this about once a second.
    pub(crate) fn run(&mut self) -> Option<Sample> {
        let (capacity, snapshot_lacks) =
            (self.capacity(), self.snapshot_lacks.swap(0, Ordering::Relaxed));
        let has_changed = match capacity.zip(self.reported) {
            Some((now, then)) => now.abs_diff(then) >= self.precision,
            None => capacity != self.reported,
        };
        (has_changed || snapshot_lacks > 0).then(|| {
            self.reported = capacity;
            Sample { capacity, snapshot_lacks }
        })
    }
}
