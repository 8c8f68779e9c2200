//! Keeps the log from taking the disk space that the next checkpoints need.
//!
//! A large state has much log between its checkpoints, and only a checkpoint lets the node trim
//! that log. A node whose next checkpoint no longer fits thus stays full.

/// The log that may be written until the next checkpoint is stored, and a margin, in multiples of
/// `checkpoint.log_bytes`.
const LOG_STEPS: u64 = 4;

/// Knows whether space is *tight*: too small for the log to grow beyond `checkpoint.log_bytes`.
#[derive(Debug)]
pub(crate) struct CheckpointRoom {
    log_bytes: u64,
    has_warned: bool,
}

impl CheckpointRoom {
    pub(crate) const fn new(log_bytes: u64) -> Self {
        Self { log_bytes, has_warned: false }
    }

    /// Returns whether `free` bytes are tight for checkpoints that may take `needed` more.
    pub(crate) fn check(&mut self, free: u64, needed: u64) -> bool {
        let wanted = needed.saturating_add(self.log_bytes.saturating_mul(LOG_STEPS));
        let is_tight = free < wanted;
        // Each trim can end the shortage for a moment, so later warnings would only repeat this.
        if is_tight && needed > self.log_bytes && !std::mem::replace(&mut self.has_warned, true) {
            tracing::warn!(
                "the disk has {} MiB free, so checkpoints come sooner and write more; enlarge the \
                 volume until {} MiB stay free",
                free >> 20,
                wanted >> 20
            );
        }
        is_tight
    }
}
