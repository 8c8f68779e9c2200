//! Sending of messages that do not wait for a write.

use std::time::Duration;

use quorate_driver_api::{Message, Outgoing, Output};
use quorate_replicator::NodeId;

/// A node sends a notice ahead of batches of at least this size.
pub(super) const NOTICE_FROM_BYTES: usize = 16 << 10;

/// The time that a notice has wasted counts against its sender for this many times its length.
pub(super) const DEBT_FACTOR: u32 = 10;

/// Sends a small message on the control channel.
pub(super) fn urgent(to: Vec<NodeId>, message: Message, out: &mut Output) {
    if !to.is_empty() {
        out.sends.push(Outgoing { to, after: 0, urgent: true, message });
    }
}

/// Sends a possibly large message at normal priority.
pub(super) fn large(to: Vec<NodeId>, message: Message, out: &mut Output) {
    if !to.is_empty() {
        out.sends.push(Outgoing { to, after: 0, urgent: false, message });
    }
}

/// Returns how long these bytes take on the slowest supported uplink, which has about 2 Mbit/s.
pub(super) const fn transfer_time(bytes: usize) -> Duration {
    Duration::from_millis(bytes as u64 / 256)
}
