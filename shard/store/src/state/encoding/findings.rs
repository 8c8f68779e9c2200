//! The parts of an encoding that need a check after writing, such as possible hash tables.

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

    /// Returns whether a doubt or an extension is recorded after `offset`. Moving the bytes there
    /// would invalidate its offset.
    pub(super) fn has_any_behind(&self, offset: usize) -> bool {
        self.doubts.last().map(|it| it.at).max(self.extensions.last().copied()) > Some(offset)
    }

    /// Drops the findings about the last node, which begins at `offset`.
    #[inline]
    pub(super) fn drop_from(&mut self, offset: usize) {
        while self.doubts.pop_if(|it| it.at >= offset).is_some() {}
        while self.extensions.pop_if(|at| *at >= offset).is_some() {}
    }

    /// Shifts the offsets within the last list or map, after its `header` was resized to `length`.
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

/// Items of a list or map that may come from a hash table, so that their order may be random.
#[derive(Clone, Debug)]
pub(super) struct Doubt {
    /// The offset of their list or map.
    pub(super) at: usize,
    pub(super) items: Range<usize>,
    pub(super) source: FindingSource,
}

/// Where the items of a [`Doubt`] come from.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FindingSource {
    /// The source is unknown, so the order may matter for some items and not for others. In serde's
    /// buffer, for example, the fields of a struct look like the entries of its flattened map.
    Unknown,
    /// A single table, which keeps all of its order or none. Without this rule, a table with a
    /// fixed hasher would seem to keep the order of colliding keys.
    Table,
    /// A known hash set, which can be sorted only after the doubts within its elements are
    /// resolved.
    HashSet,
}
