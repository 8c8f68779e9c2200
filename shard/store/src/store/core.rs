//! The state that all shards of a machine share.

use std::collections::BTreeSet;

use crate::Limits;
use crate::store::changes::histories::Histories;
use crate::store::changes::retention::Retention;
use crate::store::changes::{Write, Written};
use crate::store::deadline::Deadline;
use crate::store::journal::Journal;

/// State that spans all shards of a machine, owned by the apply thread.
#[derive(Debug)]
pub(crate) struct Core {
    pub(crate) limits: Limits,
    /// The group's protocol version at the current batch.
    pub(crate) protocol: u8,
    pub(crate) journal: Journal,
    pub(crate) deadlines: BTreeSet<Deadline>,
    /// Total bytes charged for all shards.
    pub(crate) bytes: u64,
    /// The most that `bytes` has been since the rows were loaded or repacked.
    pub(crate) peak_bytes: u64,
    /// The share of `bytes` held by change lists.
    pub(crate) histories: Histories,
    /// The changes that only this node keeps. They are not part of `bytes`.
    pub(crate) retention: Retention,
    /// Remaining reply budget of the current batch, in bytes.
    pub(crate) reply_budget: usize,
    /// Remaining bulk removal budget of the current batch, in rows.
    pub(crate) removals: usize,
    /// The current operation's writes, to be rolled back or added to the change list.
    pub(crate) writes: Vec<Write>,
    /// The committed writes to unwatched tables, until their waiters are notified.
    pub(crate) unwatched: Vec<(u8, Written)>,
    /// Buffer for building rows.
    pub(crate) scratch: Vec<u8>,
}

impl Core {
    pub(crate) fn new(limits: Limits) -> Self {
        Self {
            limits,
            protocol: 1,
            journal: Journal::new(),
            deadlines: BTreeSet::new(),
            bytes: 0,
            peak_bytes: 0,
            histories: Histories::default(),
            retention: Retention::default(),
            reply_budget: 0,
            removals: 0,
            writes: Vec::new(),
            unwatched: Vec::new(),
            scratch: Vec::new(),
        }
    }

    /// Returns how many more bytes of data fit. All change lists can be evicted to free space.
    #[inline]
    pub(crate) fn room(&self) -> u64 {
        let bytes_max = self.limits.state_bytes_max.saturating_add(self.histories.bytes());
        bytes_max.saturating_sub(self.bytes)
    }

    /// Evicts history until the state is within its limit. The caller must not hold a shard lock.
    pub(crate) fn make_room(&mut self) {
        let excess = self.bytes.saturating_sub(self.limits.state_bytes_max);
        if excess > 0 {
            self.bytes -= self.histories.evict(excess, &mut self.journal);
        }
    }
}
