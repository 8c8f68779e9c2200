//! Bounds the work of one operation or query.

use quorate_shard::{Refusal, ShardContext};

use crate::etcd::legacy;
use crate::etcd::limits::{REPLY_BYTES_MAX, ROWS_MAX};
use crate::etcd::protocol::{Failure, KeyValue};

/// An operation may examine this many rows, whatever the others in its batch have done.
const ROWS_FREE: usize = 512;

/// Copying or comparing this many bytes counts as examining a row.
const BYTES_PER_ROW: usize = 1024;

/// From protocol version 5 on, this many bytes of a reply count as one row of the batch's budget.
const REPLY_BYTES_PER_ROW: usize = 64;

/// A page ends after this many rows, so that writers wait for at most about a millisecond.
pub(crate) const PAGE_ROWS_MAX: usize = 8192;

#[derive(Debug)]
pub(crate) struct Meter {
    rows: usize,
    rows_max: usize,
    reply_bytes: usize,
    charges_reply: bool,
}

impl Meter {
    /// Returns the meter of a query that answers completely, or fails.
    pub(crate) const fn whole() -> Self {
        Self { rows: 0, rows_max: ROWS_MAX, reply_bytes: 0, charges_reply: false }
    }

    /// Returns the meter of a query that answers with a page.
    pub(crate) const fn page() -> Self {
        Self { rows_max: PAGE_ROWS_MAX, ..Self::whole() }
    }

    /// Runs an operation, and charges its work to the batch.
    pub(crate) fn run<T>(
        context: &mut ShardContext<'_>,
        work: impl FnOnce(&mut ShardContext<'_>, &mut Self) -> T,
    ) -> T {
        let rows_max = if context.removals_left() == 0 { ROWS_FREE } else { ROWS_MAX };
        let charges_reply = !legacy::has_free_replies(context.protocol());
        let mut meter = Self { rows_max, charges_reply, ..Self::whole() };
        let result = work(context, &mut meter);
        context.count_removals(meter.charge().saturating_sub(ROWS_FREE));
        result
    }

    /// Returns how many rows of the batch's budget the work takes.
    const fn charge(&self) -> usize {
        self.rows + if self.charges_reply { self.reply_bytes / REPLY_BYTES_PER_ROW } else { 0 }
    }

    pub(crate) const fn count_row(&mut self) {
        self.rows += 1;
    }

    pub(crate) const fn count_bytes(&mut self, bytes: usize) {
        self.rows += bytes / BYTES_PER_ROW;
    }

    /// Counts pairs that enter the reply.
    pub(crate) fn count_reply(&mut self, pairs: &[KeyValue]) {
        self.reply_bytes += pairs.iter().map(KeyValue::bytes).sum::<usize>();
    }

    pub(crate) const fn is_spent(&self) -> bool {
        self.rows > self.rows_max
    }

    pub(crate) fn check(&self) -> Result<(), Refusal> {
        if self.reply_bytes > REPLY_BYTES_MAX {
            return Err(Refusal::ReplyTooLarge { limit: REPLY_BYTES_MAX as u64 });
        }
        if self.charge() > ROWS_FREE && self.rows_max == ROWS_FREE {
            return Err(Failure::Busy.into());
        }
        // This text is hashed into the history and must not change.
        Refusal::at_most("number of rows examined", self.rows as u64, ROWS_MAX as u64)
    }
}
