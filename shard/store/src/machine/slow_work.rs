//! Finds the batches that are [slow](crate::effort), and charges their time to principals.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use quorate_replicator::{Frame, LogTime, Outcomes, ShardKey};

use super::ShardMachine;
use crate::access::{Attributed, Right, operation_of};
use crate::effort::SLOW_ROWS;
use crate::group::occupancy::Occupied;
use crate::limits::DUE_MAX;
use crate::shards::ShardsInternals as _;
use crate::state::wire::KINDS as TYPE_KINDS;
use crate::{Extension, ShardView};

/// An operation with a larger reply is charged to its principal. So is an operation that uses the
/// batch's budget for bulk work.
const REPLY_BYTES_FREE: usize = 256 << 10;

/// An operation that takes longer than this in an occupied namespace is charged to its principal.
const HOLD_UP_FREE: Duration = Duration::from_millis(10);

/// About how long the host takes to hash and pass on one byte of a reply.
const REPLY_BYTE_TIME: Duration = Duration::from_nanos(2);

/// The time and the bulk budget before an operation.
#[derive(Clone, Copy)]
pub(super) struct Start(Instant, usize);

/// This many due deadlines make a batch slow if each may have to load a cold namespace.
const SLOW_COLD_DEADLINES: usize = 64;

impl ShardMachine {
    pub(super) fn may_expire_cold_rows(&self) -> bool {
        self.world.cooling.is_some() && self.core.deadlines.len() >= SLOW_COLD_DEADLINES
    }

    /// If a batch is slow, or would wait for a slow query, occupies the namespaces concerned.
    pub(super) fn occupy(&self, frames: &[Frame], now: LogTime) -> Option<Vec<Occupied>> {
        let (occupancy, mut rows) = (self.shards.occupancy(), 0);
        let mut names = BTreeSet::<ShardKey>::new();
        let mut add = |shard: &ShardKey, estimate: Option<&dyn Fn(ShardView<'_>) -> usize>| {
            rows += match estimate {
                _ if occupancy.has(shard) => SLOW_ROWS,
                None => return,
                Some(_) if rows >= SLOW_ROWS => 0,
                Some(estimate) => self.world.read_or_empty(shard, estimate).unwrap_or(0),
            };
            if !names.contains(shard) {
                names.insert(shard.clone());
            }
        };
        let is_slow_type = |extension: &dyn Extension| {
            self.slow_commands.are_expected() && extension.kinds() == TYPE_KINDS
        };
        let due = || self.core.deadlines.iter().take_while(|it| it.at <= now).take(DUE_MAX);
        for due in due() {
            let (table, key) = (due.table, due.key.as_slice());
            let extension = self.extensions.of_table(table);
            match extension.and_then(|extension| extension.effort()) {
                _ if extension.is_some_and(is_slow_type) => add(&due.shard, Some(&|_| SLOW_ROWS)),
                Some(effort) => add(&due.shard, Some(&|view| effort.of_deadline(table, key, view))),
                None => add(&due.shard, None),
            }
        }
        for Frame { shard, payload, .. } in frames {
            let found = self.extensions.of_op(operation_of(payload)).ok();
            match found.and_then(|(extension, kind, body)| Some((extension.effort()?, kind, body)))
            {
                _ if found.is_some_and(|it| is_slow_type(it.0)) => add(shard, Some(&|_| SLOW_ROWS)),
                Some((effort, kind, body)) => {
                    add(shard, Some(&|view| effort.of_request(kind, body, view)))
                }
                None => add(shard, None),
            }
        }
        let loads_many = self.may_expire_cold_rows() && due().count() >= SLOW_COLD_DEADLINES;
        (rows >= SLOW_ROWS || loads_many)
            .then(|| names.iter().map(|name| occupancy.occupy(name)).collect())
    }

    /// Starts to measure an operation, if the node has an accountant and enforces access rules.
    #[inline]
    pub(super) fn start_work(&self) -> Option<Start> {
        let has_tenants =
            self.shards.accountant.get().is_some() && self.access.policy().is_enforced();
        has_tenants.then(|| Start(Instant::now(), self.core.removals))
    }

    /// Charges the operation that has just been answered to its principal, if it was costly.
    /// Returns the `Start` for measuring the next operation.
    pub(super) fn end_work(
        &self,
        Start(began, removals): Start,
        frame: &Frame,
        outcomes: &Outcomes,
    ) -> Start {
        let next = Start(Instant::now(), self.core.removals);
        let Some(accountant) = self.shards.accountant.get() else { return next };
        let principal = Attributed::decode(&frame.payload).map(|it| it.principal);
        accountant.note_write(principal.unwrap_or_default());
        let reply_bytes = outcomes.replies().last().map_or(0, |reply| reply.len());
        // Even a small write holds up the group if it has to wait for a slow query.
        let has_held_up =
            self.shards.occupancy().has(&frame.shard) && next.0 - began > HOLD_UP_FREE;
        if (next.1 < removals || reply_bytes > REPLY_BYTES_FREE || has_held_up)
            && let Some(principal) = principal
            && !self.access.policy().allows_all(principal, Right::Admin)
        {
            accountant.charge(principal, next.0 - began + REPLY_BYTE_TIME * reply_bytes as u32);
        }
        next
    }
}
