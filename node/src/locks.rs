//! The commands for locks, leases and elections.

pub(crate) mod elect;
pub(crate) mod hold;
pub(crate) mod job;
pub(crate) mod lease;
pub(crate) mod lock;
pub(crate) mod lock_args;
pub(crate) mod lock_client;
pub(crate) mod lock_show;
pub(crate) mod process_tree;
pub(crate) mod processes;
pub(crate) mod watchdog;
