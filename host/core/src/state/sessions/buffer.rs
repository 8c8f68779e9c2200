//! The bytes that a session retains, in one allocation.

use std::hint::black_box;

/// An append-only buffer. Its owner moves the live spans to a new buffer when this one is full.
#[derive(Clone, Debug, Default)]
pub(super) struct Buffer(Vec<u8>);

/// A range of a [`Buffer`].
#[derive(Clone, Copy, Debug)]
pub(super) struct Span {
    start: usize,
    length: u32,
}

impl Span {
    pub(super) const fn len(self) -> usize {
        self.length as usize
    }
}

impl Buffer {
    pub(super) fn with_capacity(capacity: usize) -> Self {
        Self(Vec::with_capacity(capacity))
    }

    /// Returns how many bytes fit without growing.
    pub(super) const fn spare(&self) -> usize {
        self.0.capacity() - self.0.len()
    }

    #[cfg(test)]
    pub(super) const fn capacity(&self) -> usize {
        self.0.capacity()
    }

    /// Returns the span of the bytes that `append` adds.
    pub(super) fn push_with(&mut self, append: impl FnOnce(&mut Vec<u8>)) -> Span {
        let start = self.0.len();
        append(&mut self.0);
        let length = u32::try_from(self.0.len() - start).expect("retained values are small");
        Span { start, length }
    }

    pub(super) fn push(&mut self, bytes: &[u8]) -> Span {
        self.push_with(|buffer| buffer.extend_from_slice(bytes))
    }

    pub(super) fn get(&self, span: Span) -> &[u8] {
        &self.0[span.start..][..span.len()]
    }

    /// Reads the first and the last byte.
    pub(super) fn prefetch(&self) {
        black_box((self.0.first().copied(), self.0.last().copied()));
    }

    /// Invalidates all spans.
    pub(super) fn clear(&mut self) {
        self.0.clear();
    }
}
