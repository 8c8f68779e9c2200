//! What the core knows about the log, which the shell writes.

pub(crate) mod backlog;
pub(crate) mod progress;
pub(crate) mod proved;
