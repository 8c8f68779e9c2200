//! Where a service finds the problems of its node.

use std::fmt::Debug;

use quorate_replicator::Problem;

/// Lists the current problems of a node. The service needs this because the backend alone does not
/// know them all.
pub trait ProblemSource: Debug + Send + Sync {
    /// Returns the present problems. This must not block.
    fn problems(&self) -> Vec<Problem>;
}
