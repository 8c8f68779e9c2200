//! What a node does about corrupt files. Decision 0078 has the rules.
//!
//! [`policy`] decides whether a node discards data. These modules gather its inputs, and act:
//!
//! ```text
//!   running --scrub, checkpoint_query--> asks to be opened again, or advises the operator
//!   start --opening--> repairs the files, or marks the directory and fails
//!   next start --damaged_node, quorum_query--> sets all data aside
//! ```

pub(crate) mod checkpoint_query;
pub(crate) mod damaged_node;
pub(crate) mod marker;
pub(crate) mod opening;
mod policy;
pub(crate) mod quorum_query;
pub(crate) mod scrub;
mod voters;
