//! Messages and snapshots between this node and its peers.

pub(crate) mod network;
pub(crate) mod overflow;
pub(crate) mod snapshots;
