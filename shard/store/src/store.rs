//! The state of a namespace and of its group, and its layout in a checkpoint.

pub(crate) mod changes;
pub(crate) mod core;
pub(crate) mod deadline;
pub(crate) mod journal;
pub(crate) mod jumps;
pub(crate) mod layout;
pub(crate) mod routing;
pub(crate) mod rules_version;
pub(crate) mod scratch;
pub(crate) mod shard;
pub(crate) mod values;
