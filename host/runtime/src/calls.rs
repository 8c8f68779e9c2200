//! The side of a node that runs on the tasks of its callers and subscribers.

pub(crate) mod backup;
pub(crate) mod listeners;
pub(crate) mod node;
pub(crate) mod peer_status;
pub(crate) mod pinned;
pub(crate) mod proved;
pub(crate) mod routing;
pub(crate) mod subscriber;
pub(crate) mod subscription_control;
