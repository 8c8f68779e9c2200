//! A cache, in each branch of a table's B-tree, of how many rows under each child pass the test of
//! `ShardView::count`.

use std::sync::OnceLock;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;

/// Marks a child that has not been counted since the last write to it.
const UNKNOWN: usize = usize::MAX;

/// The cached row count of each child of a branch, allocated on first use.
///
/// Concurrent readers fill the cache through `&self`. They all compute the same numbers, so relaxed
/// atomics suffice.
#[derive(Debug, Default)]
pub(super) struct ChildCounts(OnceLock<Box<[AtomicUsize]>>);

impl ChildCounts {
    /// Returns the cached count of the child at index `child`, if there is one.
    pub(super) fn get(&self, child: usize) -> Option<usize> {
        Some(self.0.get()?[child].load(Relaxed)).filter(|count| *count != UNKNOWN)
    }

    /// Caches the count of the child at index `child`. `children` is the branch's number of
    /// children.
    pub(super) fn set(&self, child: usize, count: usize, children: usize) {
        let unknown = || (0..children).map(|_| AtomicUsize::new(UNKNOWN)).collect();
        self.0.get_or_init(unknown)[child].store(count, Relaxed);
    }

    /// Invalidates the count of the child at index `child`, for a write to that child.
    #[inline]
    pub(super) fn forget(&mut self, child: usize) {
        if let Some(counts) = self.0.get_mut() {
            *counts[child].get_mut() = UNKNOWN;
        }
    }
}
