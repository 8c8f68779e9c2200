//! The path of a frame from its caller into a batch.

pub(crate) mod batcher;
pub(crate) mod candidate;
pub(crate) mod content;
pub(crate) mod forwarding;
pub(crate) mod hashed_frame;
pub(crate) mod pool;
pub(crate) mod preview;
pub(crate) mod resend_timeouts;
pub(crate) mod shared_links;
