//! A queue in chunks, which grows without moving its items.

use std::collections::VecDeque;

/// The capacity of a full chunk. The allocator reuses a drained chunk for the next one.
const CHUNK_ITEMS: usize = 256;

/// A queue whose memory follows its length.
///
/// A single `VecDeque` would copy all items whenever it doubles, which stalls the apply thread and
/// touches more fresh pages.
#[derive(Debug)]
pub(crate) struct Chunked<T> {
    /// No chunk is empty.
    chunks: VecDeque<VecDeque<T>>,
}

impl<T> Default for Chunked<T> {
    fn default() -> Self {
        Self { chunks: VecDeque::new() }
    }
}

impl<T> Chunked<T> {
    pub(crate) fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    pub(crate) fn back(&self) -> Option<&T> {
        self.chunks.back()?.back()
    }

    pub(crate) fn push_back(&mut self, item: T) {
        match self.chunks.back_mut() {
            Some(last) if last.len() < CHUNK_ITEMS => last.push_back(item),
            Some(_) => {
                let mut chunk = VecDeque::with_capacity(CHUNK_ITEMS);
                chunk.push_back(item);
                self.chunks.push_back(chunk);
            }
            // Most queues stay short, so the first chunk starts with capacity for one item.
            None => self.chunks = VecDeque::from([VecDeque::from([item])]),
        }
    }

    /// Drops the first `count` items.
    ///
    /// # Panics
    ///
    /// If there are fewer.
    pub(crate) fn drop_front(&mut self, mut count: usize) {
        while count > 0 {
            let first = self.chunks.front_mut().expect("there are enough items");
            let dropped = count.min(first.len());
            first.drain(..dropped);
            count -= dropped;
            if first.is_empty() {
                self.chunks.pop_front();
            }
        }
        shrink(&mut self.chunks);
        if self.chunks.len() == 1 {
            shrink(&mut self.chunks[0]);
        }
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &T> {
        self.chunks.iter().flatten()
    }

    /// Returns the items after the leading ones that are `skipped`, with a binary search.
    pub(crate) fn iter_after<F: Fn(&T) -> bool>(
        &self,
        skipped: F,
    ) -> impl Iterator<Item = &T> + use<'_, T, F> {
        let start = self.chunks.partition_point(|chunk| chunk.back().is_some_and(&skipped));
        let mut chunks = self.chunks.range(start..);
        let first = chunks.next().map(|chunk| chunk.range(chunk.partition_point(&skipped)..));
        first.into_iter().flatten().chain(chunks.flatten())
    }
}

/// Frees most of the spare capacity once three quarters are unused.
fn shrink<T>(queue: &mut VecDeque<T>) {
    if queue.len() * 4 < queue.capacity() {
        queue.shrink_to(queue.len() * 2);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn queue_keeps_its_order_over_chunks_and_frees_them() {
        let (mut queue, mut range) = (Chunked::default(), 0..0);
        for (pushed, dropped) in [(3, 1), (700, 0), (0, 300), (256, 657), (600, 0), (0, 601)] {
            (range.end..range.end + pushed).for_each(|item| queue.push_back(item));
            queue.drop_front(dropped);
            range = range.start + dropped..range.end + pushed;
            assert!(queue.iter().copied().eq(range.clone()));
            for from in (range.start..=range.end).step_by(17).chain([range.end]) {
                assert!(queue.iter_after(|item| *item < from).copied().eq(from..range.end));
            }
            let capacity: usize = queue.chunks.iter().map(VecDeque::capacity).sum();
            assert!(capacity <= (4 * range.len()).min(range.len() + 2 * CHUNK_ITEMS));
        }
        assert!(queue.is_empty() && queue.chunks.capacity() == 0);
    }
}
