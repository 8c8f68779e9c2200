//! The row that stands for a value in its shard.
//!
//! ```text
//! key: the name of the type
//! row: the revision of the value's last change u64 LE | zeros, unless the row has a deadline
//! ```
//!
//! The zeros cost as much as a deadline. A command that has run cannot be refused any more, so the
//! row must not grow.

use crate::limits::DEADLINE_BYTES;
use crate::rows::row::RowView;
use crate::rows::table::{Table, VALUE_TABLE};

pub(crate) const TABLE: u8 = VALUE_TABLE;

/// The table of the [outbox](super::outbox). The number is stored, and must not change.
pub(super) const OUTBOX: u8 = 11;

pub(super) const TABLES: &[Table] = &[Table::new(TABLE), Table::new(OUTBOX)];

/// Returns the zeros that follow the revision.
pub(super) const fn padding(has_deadline: bool) -> &'static [u8] {
    if has_deadline { &[] } else { &[0; DEADLINE_BYTES as usize] }
}

/// Returns the revision in a row, or 0 if there is none.
pub(super) fn revision(row: Option<RowView<'_>>) -> u64 {
    row.and_then(|row| row.bytes().first_chunk().copied()).map_or(0, u64::from_le_bytes)
}

/// Returns whether a row has the length that its deadline requires.
pub(super) fn is_valid(row: RowView<'_>) -> bool {
    row.bytes().len() == size_of::<u64>() + padding(row.deadline().is_some()).len()
}
