//! How a command reaches a node or a cluster, and how long it waits.

pub(crate) mod address;
pub(crate) mod cluster_status;
pub(crate) mod open;
pub(crate) mod selection;
pub(crate) mod stored;
pub(crate) mod target;
pub(crate) mod within;
