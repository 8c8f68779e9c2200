//! Table rows: immutable, shared bytes.
//!
//! ```text
//! key length u16 | key | deadline u64 LE | the extension's bytes
//!                        '---- as stored in a checkpoint ------'
//! ```

use std::fmt;
use std::sync::Arc;

use bytes::{Buf as _, Bytes};
use quorate_replicator::LogTime;

/// Size of the row header, which holds the deadline or zero for none. Deadlines are at least one
/// millisecond after genesis, so zero is unambiguous.
pub(crate) const HEADER_BYTES: usize = 8;

const KEY_LENGTH_BYTES: usize = size_of::<u16>();

/// A row with its key: one allocation shared by the table, journal, change list and checkpoint.
///
/// Rows are always copied from the frame. A slice would let the smallest value keep its whole batch
/// alive, perhaps a mebibyte, which would break byte accounting. The copy is cheaper than passing
/// the frame through the log.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Row(Arc<[u8]>);

impl Row {
    /// Creates a row. `stored` is a header followed by the extension's bytes.
    pub(crate) fn new(key: &[u8], stored: &[u8]) -> Self {
        assert!(stored.len() >= HEADER_BYTES, "a row begins with its deadline");
        let key_length = u16::try_from(key.len()).expect("callers check the length of a key");
        // An iterator of known length fills the `Arc` in place, without a temporary vector.
        let size = KEY_LENGTH_BYTES + key.len() + stored.len();
        let mut shared: Arc<[u8]> = std::iter::repeat_n(0, size).collect();
        let bytes = Arc::get_mut(&mut shared).expect("it was just created");
        let (start, rest) = bytes.split_at_mut(KEY_LENGTH_BYTES);
        start.copy_from_slice(&key_length.to_le_bytes());
        rest[..key.len()].copy_from_slice(key);
        rest[key.len()..].copy_from_slice(stored);
        Self(shared)
    }

    pub(crate) fn key(&self) -> &[u8] {
        &self.0[KEY_LENGTH_BYTES..self.key_end()]
    }

    /// Returns the header and the extension's bytes.
    pub(crate) fn stored(&self) -> &[u8] {
        &self.0[self.key_end()..]
    }

    /// Like [`stored`](Self::stored), as an owned handle that copies nothing.
    pub(crate) fn into_stored(self) -> Bytes {
        let key_end = self.key_end();
        let mut bytes = Bytes::from_owner(self.0);
        bytes.advance(key_end);
        bytes
    }

    pub(crate) fn view(&self) -> RowView<'_> {
        RowView { row: self }
    }

    pub(crate) fn deadline(&self) -> Option<LogTime> {
        let header = self.stored().first_chunk::<HEADER_BYTES>().expect("validated on creation");
        match u64::from_le_bytes(*header) {
            0 => None,
            ms => Some(LogTime::from_ms(ms)),
        }
    }

    /// Returns the size of the key and the stored bytes, excluding the per-row overhead charge.
    pub(crate) fn len(&self) -> usize {
        self.0.len() - KEY_LENGTH_BYTES
    }

    /// Loads the first and last byte of the row into the CPU's cache. The first byte usually shares
    /// a cache line with the `Arc`'s reference count.
    #[inline]
    pub(crate) fn prefetch(&self) {
        // `black_box` keeps the compiler from removing these unused reads.
        std::hint::black_box((self.0.first().copied(), self.0.last().copied()));
    }

    fn key_end(&self) -> usize {
        KEY_LENGTH_BYTES + usize::from(u16::from_le_bytes([self.0[0], self.0[1]]))
    }
}

impl fmt::Debug for Row {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:?} until {:?}",
            self.view().bytes().escape_ascii().to_string(),
            self.deadline()
        )
    }
}

/// A row as an extension sees it.
#[derive(Clone, Copy)]
pub struct RowView<'a> {
    row: &'a Row,
}

impl<'a> RowView<'a> {
    /// Returns the bytes that the extension wrote.
    pub fn bytes(self) -> &'a [u8] {
        &self.row.stored()[HEADER_BYTES..]
    }

    /// Returns the extension's bytes as an owned handle, which copies nothing and keeps only this
    /// row alive.
    pub fn to_bytes(self) -> Bytes {
        let mut bytes = self.row.clone().into_stored();
        bytes.advance(HEADER_BYTES);
        bytes
    }

    /// Returns the row's deadline, if any.
    pub fn deadline(self) -> Option<LogTime> {
        self.row.deadline()
    }
}

impl fmt::Debug for RowView<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Debug::fmt(self.row, f)
    }
}
