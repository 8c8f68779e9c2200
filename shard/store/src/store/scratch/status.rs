//! Counters of cold namespaces.

/// Counters of the [cold namespaces](crate::ShardsBuilder::cold) of all groups on this node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct ColdStatus {
    /// The number of namespaces on disk. While a snapshot is restored, both states count.
    pub namespaces: u64,
    /// The size of the scratch file, including free ranges.
    pub file_bytes: u64,
    /// How often a namespace was read from the file.
    pub loads: u64,
    /// How often a namespace stayed in memory because it could not be written.
    pub failed_writes: u64,
}
