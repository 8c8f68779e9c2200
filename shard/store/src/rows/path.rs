//! The result of a search, which lets an insert or a removal do without a second one.

/// The index in each node from the root to a leaf. It is valid until the tree changes.
///
/// Each index takes one byte, the root's the lowest. No tree that fits into memory has 16 levels.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Path(u128);

impl Path {
    pub(super) const EMPTY: Self = Self(0);

    /// Returns the path that passes through `index`, and then follows this one.
    pub(super) fn below(self, index: usize) -> Self {
        let index = u8::try_from(index).expect("a node has fewer than 256 entries");
        Self(self.0 << u8::BITS | u128::from(index))
    }

    /// Returns the first index, and the path below it.
    pub(super) const fn split(self) -> (usize, Self) {
        (self.0 as u8 as usize, Self(self.0 >> u8::BITS))
    }
}
