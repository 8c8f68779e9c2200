//! Keeps revisions from repeating after a restore, or after the removal of a namespace.

pub(crate) mod fork;
pub(crate) mod jumps;
pub(crate) mod removal;
