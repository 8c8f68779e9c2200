//! The stored form of a decided batch.

/// The stored form of a decided batch: three encoded parts, all unverified.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[allow(clippy::exhaustive_structs)]
pub struct Decided<'a> {
    /// The encoded [`Header`](crate::Header).
    pub header: &'a [u8],
    /// The body of the batch.
    pub body: &'a [u8],
    /// The encoded [`Certificate`](crate::Certificate).
    pub certificate: &'a [u8],
}
