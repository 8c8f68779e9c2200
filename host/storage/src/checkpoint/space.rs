//! The disk space that a checkpoint takes, and the estimate of what the next one needs.
//!
//! A checkpoint is a copy-on-write B-tree of key-value *pairs*. Its file holds the pages of that
//! *tree*, and free pages. *Growth* is the number of bytes by which a write enlarges the pairs.

/// What a commit writes besides the pairs: the metadata, and redb's lists of pages.
const COMMIT_BYTES: u64 = 60 << 10;

/// The size of a checkpoint file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct CheckpointSpace {
    /// The space that the file takes on the disk. It includes free pages, which a write reuses.
    pub file_bytes: u64,
    /// The pages of the newest checkpoint, as of the last
    /// [count](super::CheckpointStore::count_pages).
    pub tree_bytes: u64,
    /// Whether a checkpoint of this store is pinned.
    pub is_pinned: bool,
    /// Whether the last write has failed for lack of space.
    pub is_disk_full: bool,
    /// By how much that write would have enlarged the pairs.
    pub unwritten_bytes: u64,
}

impl CheckpointSpace {
    /// Returns how large the file may become if the pairs grow by `growth` bytes.
    ///
    /// A write keeps the old pages until it commits, and scattered changes replace all of them.
    pub fn peak_bytes(&self, growth: u64) -> u64 {
        let tree = self.next_tree_bytes(growth);
        // redb takes some new pages although it has free ones.
        self.file_bytes.max(tree.saturating_mul(2).saturating_add(tree / 2))
    }

    /// Like [`peak_bytes`](Self::peak_bytes), while a pin on an older checkpoint keeps the file
    /// from reusing its pages.
    pub fn pinned_peak_bytes(&self, growth: u64) -> u64 {
        self.peak_bytes(growth).max(self.file_bytes.saturating_add(self.next_tree_bytes(growth)))
    }

    /// Returns the free disk space needed to write a checkpoint that adds `growth` bytes of data,
    /// and still be able to receive a snapshot afterwards.
    ///
    /// A checkpoint is a copy-on-write B-tree, and the write may copy every page of it. After that,
    /// a third of the tree's size must still be free, so that a snapshot of a much smaller state
    /// fits.
    pub(super) fn reserve_bytes(&self, growth: u64) -> u64 {
        let tree = self.next_tree_bytes(growth);
        // The old and the new tree coexist until the commit. The file grows by what does not fit.
        match self.tree_bytes.saturating_add(tree).saturating_sub(self.file_bytes) {
            // The write fits into the free pages of the file.
            0 => 0,
            taken => taken.saturating_add(tree / 3),
        }
    }

    /// Estimates, on the high side, the size of the tree after its pairs have grown by `growth`
    /// bytes.
    fn next_tree_bytes(&self, growth: u64) -> u64 {
        if self.tree_bytes == 0 && growth == 0 {
            return 0;
        }
        // New pairs may fill only half of their pages, so they count twice. A few scattered pairs
        // can also split many full pages. Allow eight times their size for that, up to half the
        // tree.
        let splits = growth.saturating_mul(8).min(self.tree_bytes / 2);
        growth.saturating_mul(2).max(splits).saturating_add(self.tree_bytes + COMMIT_BYTES)
    }
}

/// What the store knows about the size of its file.
#[derive(Debug, Default)]
pub(super) struct Measured {
    pub(super) file_bytes: u64,
    pub(super) tree_bytes: u64,
    /// By how much the pairs have grown since `tree_bytes` was counted.
    pub(super) grown_bytes: i64,
    /// By how much the last write that hit a full disk would have enlarged them.
    pub(super) unwritten_bytes: u64,
    /// Whether a checkpoint was written since `tree_bytes` was counted.
    pub(super) is_stale: bool,
}
