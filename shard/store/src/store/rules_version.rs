//! The row that stores a namespace's active version of the [rules](crate::Rules).

use crate::rows::row::RowView;

// Stored in the data directory; must not change.
pub(crate) const TABLE: u8 = 2;
pub(crate) const KEY: &[u8] = b"version";

/// Returns the version in `row`, or 0 if there is none.
pub(crate) fn active(row: Option<RowView<'_>>) -> u32 {
    row.and_then(|row| decode(row.bytes())).unwrap_or(0)
}

pub(crate) fn decode(row: &[u8]) -> Option<u32> {
    row.try_into().ok().map(u32::from_le_bytes)
}
