//! The settings of cold namespaces.

use std::time::Duration;

use quorate_shard::ColdLimits;
use serde::{Deserialize, Serialize};

/// `[cold]`: keeping idle namespaces on disk instead of in memory.
///
/// Nodes may use different values. Sizes are the bytes charged for a namespace.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct ColdConfig {
    /// Whether namespaces may move to a scratch file in the data directory. It has no effect with
    /// `durability = "memory"`.
    pub enabled: bool,
    /// How long a namespace stays in memory after its last use.
    #[serde(with = "humantime_serde")]
    pub idle: Duration,
    /// The size of the namespaces in memory, above which the least recently used move early.
    pub memory_bytes: u64,
    /// A larger namespace always stays in memory, so that no first use waits long.
    pub namespace_bytes_max: u64,
}

impl Default for ColdConfig {
    fn default() -> Self {
        let ColdLimits { memory_bytes, namespace_bytes_max, .. } = ColdLimits::default();
        Self { enabled: false, idle: Duration::from_secs(300), memory_bytes, namespace_bytes_max }
    }
}
