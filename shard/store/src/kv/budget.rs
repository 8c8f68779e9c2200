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

    pub(crate) fn take(&mut self, entry: &Entry) {
        self.keys -= 1;
        self.bytes = self.bytes.saturating_sub(entry.key.len() + entry.value.len());
    }

    /// Returns the token for the next page, or `None` if this page is not full.
    pub(crate) fn token(&self, entries: &[Entry]) -> Option<PageToken> {
        let last = entries.last().filter(|_| self.is_spent())?;
        Some(PageToken::new(last.key.clone()))
    }
}
