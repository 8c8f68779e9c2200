//! The counters of a key space.

use bytes::Buf as _;
use quorate_shard::{Refusal, ShardContext, ShardView};

use crate::etcd::protocol::{Failure, Place};
use crate::etcd::rows::{META, NUMBER_MAX, OVERHEAD_BYTES, PLACE_BYTES, encode_place, take_place};

pub(crate) const HEAD_KEY: &[u8] = b"head";
pub(crate) const SWEEP_KEY: &[u8] = b"sweep";

const HEAD_BYTES: usize = 6 * 8 + PLACE_BYTES;

/// The bytes charged for the head.
pub(crate) const HEAD_COST: u64 = OVERHEAD_BYTES + (HEAD_KEY.len() + HEAD_BYTES) as u64;

/// The value of [`Head::history_target`] while the key space does not compact itself.
pub(crate) const NO_TARGET: u64 = u64::MAX;

#[derive(Clone, Copy, Debug)]
pub(crate) struct Head {
    pub(crate) revision: i64,
    /// The oldest readable revision, or 0.
    pub(crate) compacted: i64,
    /// The compacted revision up to which the sweep may remove versions.
    pub(crate) released: i64,
    /// The revision floor of the namespace when the head was last written.
    pub(crate) floor: u64,
    /// The cost of the versions that have a successor, and of all tombstones.
    pub(crate) history_bytes: u64,
    /// The sweep compacts further revisions until `history_bytes` has fallen to this.
    pub(crate) history_target: u64,
    /// The next version that the sweep visits.
    pub(crate) cursor: Place,
}

impl Head {
    pub(crate) const EMPTY: Self = Self {
        revision: 1,
        compacted: 0,
        released: 0,
        floor: 0,
        history_bytes: 0,
        history_target: NO_TARGET,
        cursor: Place::first(1),
    };

    /// Reads the head, and applies a jump of the namespace that it has not recorded yet.
    pub(crate) fn load(view: ShardView<'_>) -> Self {
        let mut head =
            view.get(META, HEAD_KEY).map_or(Self::EMPTY, |row| Self::decode(row.bytes()));
        if view.revision_floor() > head.floor {
            // A key space is at most one revision ahead of its namespace, so this exceeds all
            // revisions of a lost timeline.
            head.floor = view.revision_floor();
            head.revision = head.revision.max(head.floor.min(NUMBER_MAX as u64 / 2) as i64) + 1;
            head.compacted = head.revision;
        }
        head
    }

    /// Lets the sweep go on to `revision`, which is compacted from then on.
    pub(crate) fn release(&mut self, revision: i64) {
        // The sweep has left the events of the previously released revision.
        self.cursor = self.cursor.min(Place::first(self.released));
        (self.released, self.compacted) = (revision, self.compacted.max(revision));
    }

    /// Checks that the state at `revision` can be read.
    pub(crate) fn check_readable(&self, revision: i64) -> Result<(), Failure> {
        if revision > self.revision {
            Err(Failure::FutureRevision)
        } else if revision < self.compacted {
            Err(Failure::Compacted)
        } else {
            Ok(())
        }
    }

    /// Writes the head, and schedules the sweep if that has work.
    ///
    /// # Errors
    ///
    /// The key space is new, and the state is full.
    pub(crate) fn store(&self, context: &mut ShardContext<'_>) -> Result<(), Refusal> {
        let revisions = [self.revision, self.compacted, self.released].map(i64::to_be_bytes);
        let others = [self.floor, self.history_bytes, self.history_target].map(u64::to_be_bytes);
        let parts = [revisions.as_flattened(), others.as_flattened(), &encode_place(self.cursor)];
        context.put(META, HEAD_KEY, None, &parts)?;
        let has_work = self.cursor.revision <= self.compacted || self.history_target != NO_TARGET;
        if has_work && context.get(META, SWEEP_KEY).is_none() {
            schedule_sweep(context, 1)?;
        }
        Ok(())
    }

    fn decode(mut row: &[u8]) -> Self {
        Self {
            revision: row.get_i64(),
            compacted: row.get_i64(),
            released: row.get_i64(),
            floor: row.get_u64(),
            history_bytes: row.get_u64(),
            history_target: row.get_u64(),
            cursor: take_place(&mut row),
        }
    }

    pub(crate) fn is_valid_row(row: &[u8]) -> bool {
        row.len() == HEAD_BYTES && {
            let head = Self::decode(row);
            (1..=NUMBER_MAX).contains(&head.revision)
                && (0..=head.revision).contains(&head.compacted)
                && (0..=head.compacted).contains(&head.released)
                && (0..=head.released + 1).contains(&head.cursor.revision)
                && head.history_bytes <= NUMBER_MAX as u64
        }
    }
}

pub(crate) fn schedule_sweep(context: &mut ShardContext<'_>, in_ms: u64) -> Result<(), Refusal> {
    context.put_beyond_limits(META, SWEEP_KEY, Some(context.log_time().plus_ms(in_ms)), &[])
}
