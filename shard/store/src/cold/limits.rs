//! The limits that decide which namespaces stay in memory.

/// Limits for [cold namespaces](crate::ShardsBuilder::cold). Nodes may use different values.
///
/// Sizes are the [bytes charged](crate::ShardView::state_bytes) for a namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct ColdLimits {
    /// The size of the namespaces that all groups together keep in memory. Defaults to 1 GiB.
    ///
    /// Writes can exceed it until their checkpoint has begun. Namespaces above
    /// [`namespace_bytes_max`](Self::namespace_bytes_max) do not count.
    pub memory_bytes: u64,
    /// A larger namespace always stays in memory, so that no load takes long. Defaults to 4 MiB.
    pub namespace_bytes_max: u64,
}

impl Default for ColdLimits {
    fn default() -> Self {
        Self { memory_bytes: 1 << 30, namespace_bytes_max: 4 << 20 }
    }
}
