//! What a node does about damaged files. `docs/damage.md` has the rules.
//!
//! ```text
//!   running --scrub--> mends its log and its small files, and marks a damaged checkpoint
//!   start --opening--> mends what it can prove harmless, or marks the directory and fails
//!   next start --damaged_node, quorum_query--> sets all data aside
//! ```

pub(crate) mod checkpoint_query;
pub(crate) mod damaged_node;
pub(crate) mod marker;
pub(crate) mod opening;
pub(crate) mod quorum_query;
pub(crate) mod scrub;
