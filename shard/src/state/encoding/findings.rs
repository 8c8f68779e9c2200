//! What the writer notices, and cannot settle without decoding.

use std::ops::Range;

/// The findings about one encoding. Offsets are into its bytes.
#[derive(Clone, Debug, Default)]
pub(crate) struct Findings {
    /// In the order in which their items end.
    pub(super) doubts: Vec<Doubt>,
    /// The offsets of MessagePack's extension types.
    pub(super) extensions: Vec<usize>,
    /// The offsets of the maps that were not set aside, because their entries have a lock.
    pub(crate) locked_maps: Vec<usize>,
    pub(super) has_negative_zero: bool,
    /// The deepest nesting.
    pub(super) depth: usize,
}

impl Findings {
    /// Returns whether the type must decode the bytes before they can be hashed.
    #[inline]
    pub(crate) const fn need_echo(&self) -> bool {
        !self.doubts.is_empty() || !self.extensions.is_empty() || self.has_negative_zero
    }

    /// Returns whether a finding lies behind `offset`, so that the bytes there must stay in place.
    pub(super) fn has_any_behind(&self, offset: usize) -> bool {
        self.doubts.last().map(|it| it.at).max(self.extensions.last().copied()) > Some(offset)
    }

    /// Drops the findings about the last node, which begins at `offset`.
    #[inline]
    pub(super) fn drop_from(&mut self, offset: usize) {
        while self.doubts.pop_if(|it| it.at >= offset).is_some() {}
        while self.extensions.pop_if(|at| *at >= offset).is_some() {}
    }

    /// Follows the items of the last list or map, whose `header` now has `length` bytes.
    pub(super) fn resize(&mut self, header: &Range<usize>, length: usize) {
        let shift = |offsets: &mut dyn DoubleEndedIterator<Item = &mut usize>| {
            let within = offsets.rev().take_while(|at| **at >= header.start);
            within
                .filter(|at| **at > header.start)
                .for_each(|at| *at = *at + length - header.len());
        };
        shift(&mut self.doubts.iter_mut().map(|it| &mut it.at));
        shift(&mut self.extensions.iter_mut());
        shift(&mut self.locked_maps.iter_mut());
    }
}

/// Items whose order may be no part of their value.
#[derive(Clone, Debug)]
pub(super) struct Doubt {
    /// The offset of their list or map.
    pub(super) at: usize,
    pub(super) items: Range<usize>,
    pub(super) source: Source,
}

/// Where the items of a [`Doubt`] come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Source {
    /// Anything, so a part of their order may be part of the value. In serde's buffer, for example,
    /// the fields of a struct look like the entries of its flattened map.
    Unknown,
    /// One table, which keeps all of its order or none. With a fixed hasher, it would otherwise
    /// seem to keep that of the keys that collide.
    Table,
    /// A hash set that waits for the doubts within its elements.
    HashSet,
}
