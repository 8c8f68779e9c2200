//! The other nodes: which of them exist and run, their protocol versions, and the packets to them.

pub(crate) mod announcement;
pub(crate) mod hold;
pub(crate) mod liveness;
pub(crate) mod oversized;
pub(crate) mod peer_set;
pub(crate) mod request_tag;
pub(crate) mod sent;
pub(crate) mod upgrade;
pub(crate) mod wire;
