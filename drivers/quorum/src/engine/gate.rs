//! The order between writes and the messages that depend on them.

use quorate_driver_api::{Output, Record, Seq};

/// The last write that must be durable before the engine sends a vote or delivers a batch.
#[derive(Debug, Default)]
pub(crate) struct Gate(Seq);

impl Gate {
    /// Writes and flushes `record`, and makes later votes and deliveries wait for it.
    pub(super) fn write(&mut self, record: Record, out: &mut Output) {
        self.0 = out.write(true, record);
    }

    /// Returns the write to wait for, or 0 if there is none.
    pub(super) const fn seq(&self) -> Seq {
        self.0
    }
}
