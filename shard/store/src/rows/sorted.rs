//! The sorted list in each node of the tree.

use std::cmp::Ordering;
use std::hint::black_box;
use std::ops::Range;

use crate::rows::key::Key;

/// A list grows by at most this many items at a time. Doubling would leave a third of the memory of
/// a large table unused.
const GROWTH_MAX: usize = 8;

/// The hints in a cache line.
const HINTS_PER_LINE: usize = 16;

/// An item of a [`Sorted`] list.
pub(super) trait Keyed {
    fn key(&self) -> &[u8];
}

impl Keyed for Key {
    fn key(&self) -> &[u8] {
        self.as_slice()
    }
}

/// A short list in key order, which can be searched without reading most of its keys.
///
/// Each key that a search reads is a cache miss. The list therefore keeps a *hint* for each item:
/// the four bytes of its key that follow the prefix of all keys. A search reads only the keys whose
/// hint equals its own.
#[derive(Debug)]
pub(super) struct Sorted<T> {
    /// A prefix of all keys, not always the longest one.
    prefix: Key,
    hints: Vec<u32>,
    items: Vec<T>,
}

impl<T: Keyed> Sorted<T> {
    /// Creates a list from items in key order.
    pub(super) fn new(mut items: Vec<T>) -> Self {
        items.shrink_to_fit();
        let prefix = match &items[..] {
            [first, .., last] => &first.key()[..common_length(first.key(), last.key())],
            _ => &[],
        };
        let hints = items.iter().map(|item| hint(&item.key()[prefix.len()..])).collect();
        Self { prefix: Key::from(prefix), hints, items }
    }

    pub(super) fn items(&self) -> &[T] {
        &self.items
    }

    /// Returns an item. The caller must not change its key.
    pub(super) fn item_mut(&mut self, index: usize) -> &mut T {
        &mut self.items[index]
    }

    /// Removes and returns all items.
    pub(super) fn take(&mut self) -> Vec<T> {
        std::mem::replace(self, Self::new(Vec::new())).items
    }

    /// Returns the index of `key`, or else the index at which it belongs.
    pub(super) fn search(&self, key: &[u8]) -> Result<usize, usize> {
        let Range { start, end } = self.with_hint_of(key);
        let Some((last, others)) = self.items[start..end].split_last() else { return Err(start) };
        // The keys of a sequence, such as a stream, share a hint, and its end is wanted most often.
        match last.key().cmp(key) {
            Ordering::Less => Err(end),
            Ordering::Equal => Ok(end - 1),
            Ordering::Greater => others
                .binary_search_by(|item| item.key().cmp(key))
                .map(|index| start + index)
                .map_err(|index| start + index),
        }
    }

    /// Returns the items that may have `key`, without reading any.
    pub(super) fn candidates(&self, key: &[u8]) -> &[T] {
        &self.items[self.with_hint_of(key)]
    }

    /// Returns the indexes with the hint of `key`. An empty range is where `key` belongs.
    #[inline]
    fn with_hint_of(&self, key: &[u8]) -> Range<usize> {
        let prefix = self.prefix.as_slice();
        let Some(rest) = key.strip_prefix(prefix) else {
            let index = if key < prefix { 0 } else { self.items.len() };
            return index..index;
        };
        let wanted = hint(rest);
        // Unlike a binary search, counting is vectorised and loads all cache lines at once.
        let start = self.hints.iter().map(|hint| u32::from(*hint < wanted)).sum::<u32>() as usize;
        start..start + self.hints[start..].iter().take_while(|hint| **hint == wanted).count()
    }

    /// Reads each cache line of the hints.
    pub(super) fn prefetch(&self) {
        let lines = self.hints.iter().step_by(HINTS_PER_LINE).chain(self.hints.last());
        black_box(lines.fold(0, |all, hint| all ^ hint));
    }

    /// Inserts an item at the index that [`search`](Self::search) returned for its key.
    pub(super) fn insert(&mut self, index: usize, item: T) {
        let rest = item.key().strip_prefix(self.prefix.as_slice());
        // The second key determines the prefix, and later keys can only shorten it.
        let Some(hint) = rest.filter(|_| self.items.len() != 1).map(hint) else {
            let mut items = self.take();
            items.insert(index, item);
            *self = Self::new(items);
            return;
        };
        if self.items.len() == self.items.capacity() {
            let more = self.items.len().clamp(1, GROWTH_MAX);
            self.items.reserve_exact(more);
            self.hints.reserve_exact(more);
        }
        self.hints.insert(index, hint);
        self.items.insert(index, item);
    }

    /// Moves the items from `index` on into a new list.
    pub(super) fn split_off(&mut self, index: usize) -> Self {
        let (hints, items) = (self.hints.split_off(index), self.items.split_off(index));
        let mut right = Self { prefix: self.prefix.clone(), hints, items };
        for half in [self, &mut right] {
            // A longer prefix may distinguish more keys, but new hints require reading all keys.
            if half.hints.windows(2).any(|pair| pair[0] == pair[1]) {
                *half = Self::new(half.take());
            }
            half.shrink_to_fit();
        }
        right
    }

    pub(super) fn remove(&mut self, index: usize) -> T {
        self.hints.remove(index);
        let item = self.items.remove(index);
        if self.items.len() <= self.items.capacity() / 2 {
            self.shrink_to_fit();
        }
        item
    }

    fn shrink_to_fit(&mut self) {
        self.items.shrink_to_fit();
        self.hints.shrink_to_fit();
    }
}

/// Returns the first four bytes, padded with zeros. A greater key never has a smaller hint.
fn hint(bytes: &[u8]) -> u32 {
    u32::from_be_bytes(match *bytes {
        [a, b, c, d, ..] => [a, b, c, d],
        [a, b, c] => [a, b, c, 0],
        [a, b] => [a, b, 0, 0],
        [a] => [a, 0, 0, 0],
        [] => [0; 4],
    })
}

/// Returns the length of the longest common prefix.
pub(super) fn common_length(a: &[u8], b: &[u8]) -> usize {
    a.iter().zip(b).take_while(|(a, b)| a == b).count()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn list_that_was_never_split_has_hints_after_the_common_prefix() {
        let mut list = Sorted::new(Vec::new());
        for key in [b"customer-20", b"customer-21", b"customer-10"] {
            list.insert(list.search(key).unwrap_err(), Key::from(&key[..]));
        }
        assert_eq!(list.hints, [hint(b"10"), hint(b"20"), hint(b"21")]);
    }
}
