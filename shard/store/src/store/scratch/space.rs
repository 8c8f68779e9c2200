//! The free ranges of the scratch file.

use std::collections::{BTreeMap, BTreeSet};

/// A best-fit allocator. Adjacent free ranges merge, so there is at most one for each record.
#[derive(Debug, Default)]
pub(super) struct Space {
    /// Everything from this offset on is free.
    end: u64,
    /// The length of each free range before `end`, by its offset.
    by_offset: BTreeMap<u64, u64>,
    /// The same ranges, as length and offset.
    by_length: BTreeSet<(u64, u64)>,
}

impl Space {
    /// Reserves `length` bytes, and returns their offset.
    pub(super) fn allocate(&mut self, length: u64) -> u64 {
        let Some(&(free, offset)) = self.by_length.range((length, 0)..).next() else {
            self.end += length;
            return self.end - length;
        };
        self.remove(offset, free);
        if free > length {
            self.insert(offset + length, free - length);
        }
        offset
    }

    /// Frees a range that [`allocate`](Self::allocate) returned.
    pub(super) fn free(&mut self, offset: u64, length: u64) {
        let (mut start, mut end) = (offset, offset + length);
        if let Some((&before, &free)) = self.by_offset.range(..start).next_back()
            && before + free == start
        {
            self.remove(before, free);
            start = before;
        }
        if let Some(&free) = self.by_offset.get(&end) {
            self.remove(end, free);
            end += free;
        }
        if end == self.end {
            self.end = start;
        } else {
            self.insert(start, end - start);
        }
    }

    fn insert(&mut self, offset: u64, length: u64) {
        self.by_offset.insert(offset, length);
        self.by_length.insert((length, offset));
    }

    fn remove(&mut self, offset: u64, length: u64) {
        self.by_offset.remove(&offset);
        self.by_length.remove(&(length, offset));
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::Index;

    use super::*;

    proptest! {
        #[test]
        fn ranges_never_overlap_and_all_space_returns(
            steps in vec((1..20_u64, prop::option::of(any::<Index>())), 0..60),
        ) {
            let (mut space, mut used) = (Space::default(), Vec::<(u64, u64)>::new());
            for (length, freed) in steps {
                let offset = space.allocate(length);
                let is_apart = |(other, size): &(u64, u64)| {
                    other + size <= offset || offset + length <= *other
                };
                prop_assert!(used.iter().all(is_apart));
                used.push((offset, length));
                if let Some(freed) = freed {
                    let (offset, length) = used.swap_remove(freed.index(used.len()));
                    space.free(offset, length);
                }
            }
            used.into_iter().for_each(|(offset, length)| space.free(offset, length));
            prop_assert_eq!((space.end, space.by_offset.len(), space.by_length.len()), (0, 0, 0));
        }
    }
}
