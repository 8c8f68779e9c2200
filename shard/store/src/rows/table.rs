//! The tables in which an extension keeps its rows. Their numbers are stored, and must not change.

/// The table of the [KV](crate::kv).
pub(crate) const KV_TABLE: u8 = 1;

/// The table with a row for each value of a [replicated type](crate::state).
pub(crate) const VALUE_TABLE: u8 = 4;

/// A table of an extension.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Table {
    /// The table number, from 1 to 250. Other numbers are reserved for the shard.
    pub number: u8,
    /// Whether the table's changes are added to the change list for watches.
    pub watched: bool,
    /// Whether a namespace counts as empty although this table has rows.
    pub(crate) is_disposable: bool,
}

impl Table {
    /// Creates a table that cannot be watched.
    pub const fn new(number: u8) -> Self {
        Self { number, watched: false, is_disposable: false }
    }

    /// Creates a table whose changes are added to the change list.
    pub const fn watched(number: u8) -> Self {
        Self { number, watched: true, is_disposable: false }
    }

    /// Marks a small table of bookkeeping, such as statistics, that users cannot empty. Its rows
    /// do not prevent the [removal](crate::Kv::remove_namespace) of a namespace, and go with it.
    ///
    /// This decides replies, so it must never change once a namespace has been removed.
    #[must_use]
    pub const fn disposable(self) -> Self {
        Self { is_disposable: true, ..self }
    }
}
