//! Limits on the writes of a principal, or on a namespace.

use std::num::NonZeroU64;

/// The limits of one principal or one namespace. `None` means unlimited.
///
/// Rates are measured in log time, and allow a burst of one second's worth.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Limit {
    /// Operations per second.
    pub writes_per_second: Option<NonZeroU64>,
    /// Bytes of operations per second.
    pub bytes_per_second: Option<NonZeroU64>,
    /// Bytes charged for the rows of a namespace. Not available for principals.
    pub stored_bytes: Option<u64>,
    /// Bytes charged in each group for all namespaces of the pattern together: their rows, and
    /// [`NAMESPACE_BYTES`](crate::limits::NAMESPACE_BYTES) each. It also applies to namespaces with
    /// a narrower limit. Not available for principals.
    pub total_bytes: Option<u64>,
}

/// The stored form of a limit. Its total is stored separately, because older programs lack it.
pub(super) type StoredLimit = (Option<NonZeroU64>, Option<NonZeroU64>, Option<u64>);

impl Limit {
    pub(super) const fn to_stored(self) -> StoredLimit {
        (self.writes_per_second, self.bytes_per_second, self.stored_bytes)
    }

    pub(super) const fn from_stored(stored: StoredLimit) -> Self {
        let (writes_per_second, bytes_per_second, stored_bytes) = stored;
        Self { writes_per_second, bytes_per_second, stored_bytes, total_bytes: None }
    }
}
