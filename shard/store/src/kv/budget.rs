//! Limits the size of a page.

use super::page::{Entry, PageToken};
use crate::limits::PAGE_BYTES_MAX;

/// How many more keys and bytes fit in the page that a scan is filling.
#[derive(Debug)]
pub(crate) struct Budget {
    keys: usize,
    bytes: usize,
}

impl Budget {
    /// Creates the budget of an empty page that may hold up to `keys` keys.
    pub(crate) fn new(keys: usize) -> Self {
        Self { keys, bytes: PAGE_BYTES_MAX }
    }

    pub(crate) fn keys(&self) -> usize {
        self.keys
    }

    pub(crate) fn bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn is_spent(&self) -> bool {
        self.keys == 0 || self.bytes == 0
    }

    /// Charges an entry to the page, which must not be full yet. The last entry may exceed the byte
    /// limit, so that even a very large entry fits in a page.
    pub(crate) fn take(&mut self, entry: &Entry) {
        self.keys -= 1;
        self.bytes = self.bytes.saturating_sub(entry.key.len() + entry.value.len());
    }

    /// Returns the token with which the scan continues after `entries`, the finished page. Returns
    /// `None` if the page is not full, because the scan has then reached its end.
    pub(crate) fn token(&self, entries: &[Entry]) -> Option<PageToken> {
        let last = entries.last().filter(|_| self.is_spent())?;
        Some(PageToken::new(last.key.clone()))
    }
}
