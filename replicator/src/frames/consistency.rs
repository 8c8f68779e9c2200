//! How fresh a read must be.

use std::time::Duration;

use serde::{Deserialize, Serialize};

/// How fresh a read must be. There are no lease reads, because a faulty clock would make them
/// stale.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Consistency {
    /// Sees every write that any node had acknowledged when the read began.
    #[default]
    Linearizable,
    /// Sees every write that any node had acknowledged this long before the read began, or fails
    /// with [`ReadError::TooStale`](crate::ReadError::TooStale). Needs no round trip if this node
    /// has served a linearizable read recently enough.
    Bounded(Duration),
    /// Sees this node's applied state, however stale. Reads on one node are monotonic.
    Local,
}
