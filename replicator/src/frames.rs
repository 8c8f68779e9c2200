//! Frames (proposed writes), their decisions, and their positions in the log.

pub(crate) mod call_signature;
pub(crate) mod consistency;
pub(crate) mod decision;
pub(crate) mod frame;
pub(crate) mod history_id;
pub(crate) mod moved;
pub(crate) mod pinned;
pub(crate) mod position;
pub(crate) mod proof;
pub(crate) mod router;
pub(crate) mod shard_key;
pub(crate) mod signing;
