//! Configuration of the local driver.

use serde::{Deserialize, Serialize};

/// Configuration of the local driver: the `[driver.local]` section.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct LocalConfig {
    /// Maximum number of batches being written at once, from 1 to 64.
    ///
    /// A small batch waits for the flush of the previous one, for about 10 ms at most. With 2, a
    /// large one does not, so the writer finds it ready. With 1, batches are largest.
    pub batches_in_flight: u32,
}

impl Default for LocalConfig {
    fn default() -> Self {
        Self { batches_in_flight: 2 }
    }
}
