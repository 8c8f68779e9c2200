//! `skip`, `repair` and `compare`: the commands for an application that panics, or whose state
//! differs between nodes.

pub(crate) mod arguments;
pub(crate) mod compare;
pub(crate) mod repair;
pub(crate) mod skip;
