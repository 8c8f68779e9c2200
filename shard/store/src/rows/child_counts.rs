//! What a branch remembers of the numbers of rows below it.

use std::sync::OnceLock;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

const UNKNOWN: usize = usize::MAX;

/// The count of each child of a branch. Readers share the tree, and all store the same numbers.
#[derive(Debug, Default)]
pub(super) struct ChildCounts(OnceLock<Box<[AtomicUsize]>>);

impl ChildCounts {
    pub(super) fn get(&self, child: usize) -> Option<usize> {
        Some(self.0.get()?[child].load(Relaxed)).filter(|count| *count != UNKNOWN)
    }

    /// Remembers the count of `child`, which is one of `children`.
    pub(super) fn set(&self, child: usize, count: usize, children: usize) {
        let unknown = || (0..children).map(|_| AtomicUsize::new(UNKNOWN)).collect();
        self.0.get_or_init(unknown)[child].store(count, Relaxed);
    }

    #[inline]
    pub(super) fn forget(&mut self, child: usize) {
        if let Some(counts) = self.0.get_mut() {
            *counts[child].get_mut() = UNKNOWN;
        }
    }
}
