//! Finds the group that serves a namespace.

pub(crate) mod placement;
pub(crate) mod placements;
pub(crate) mod route;
