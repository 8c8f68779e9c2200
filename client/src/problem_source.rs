//! Where a service finds the problems of its node.

use std::fmt::Debug;

use quorate_replicator::Problem;

/// Finds the problems of a node, which its backend alone does not know.
pub trait ProblemSource: Debug + Send + Sync {
    /// Returns the present problems. This must not block.
    fn problems(&self) -> Vec<Problem>;
}
