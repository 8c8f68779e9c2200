//! Enforces rates in log time, with the generic cell rate algorithm.
//!
//! Each write occupies its principal and its namespace for a time, which is its size divided by the
//! rate. A write is admitted if that time ends at most one second from now.

use std::collections::BTreeMap;
use std::num::NonZeroU64;

use quorate_replicator::LogTime;
use quorate_replicator::support::frozen_text::RETRY_IN;
use serde::{Deserialize, Serialize};

use super::limit::Limit;
use crate::envelope::denial::{Denial, DenialKind};

const MILLISECOND_NS: u64 = 1_000_000;
const SECOND_NS: u64 = 1000 * MILLISECOND_NS;

/// Maximum number of principals and namespaces that are occupied at once in a group.
const SUBJECTS_MAX: usize = 64 << 10;

/// The rate limit for lease renewals, per principal. Further renewals count as ordinary writes.
const RENEWALS_PER_SECOND: u64 = 1000;
const RENEWAL_BYTES_PER_SECOND: u64 = 256 << 10;

/// The recent use of all rates of a group. This is replicated state.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Rates {
    /// When idle subjects are removed next, in nanoseconds of log time.
    next_sweep: u64,
    /// Until when each subject is occupied, by its number of writes and by their bytes. Only the
    /// names of namespaces contain a slash, so they never equal those of principals.
    occupied: BTreeMap<String, [u64; 2]>,
}

impl Rates {
    /// Charges a write of `bytes` to both subjects, or to neither.
    pub(super) fn charge(
        &mut self,
        subjects: [(&str, Limit); 2],
        bytes: u64,
        now: LogTime,
    ) -> Result<(), Denial> {
        let now = now.as_ms().saturating_mul(MILLISECOND_NS);
        if now >= self.next_sweep {
            self.occupied.retain(|_, until| until.iter().any(|until| *until > now));
            self.next_sweep = now.saturating_add(SECOND_NS);
        }
        let [first, second] = subjects.map(|(name, limit)| self.plan(name, limit, bytes, now));
        for (name, until) in [first?, second?].into_iter().flatten() {
            match self.occupied.get_mut(name) {
                Some(occupied) => *occupied = until,
                None => drop(self.occupied.insert(name.into(), until)),
            }
        }
        Ok(())
    }

    /// Charges a lease renewal to the renewal allowance of its principal, the first of `subjects`.
    /// Returns `false` if the allowance is used up, or if neither subject has a rate limit.
    pub(super) fn charge_renewal(
        &mut self,
        subjects: [(&str, Limit); 2],
        bytes: u64,
        now: LogTime,
    ) -> bool {
        let allowance = Limit {
            writes_per_second: NonZeroU64::new(RENEWALS_PER_SECOND),
            bytes_per_second: NonZeroU64::new(RENEWAL_BYTES_PER_SECOND),
            ..Limit::default()
        };
        // This name cannot collide with a principal's, which never contains a space.
        let name = format!("{} renews", subjects[0].0);
        subjects.iter().any(|(_, limit)| has_rate(*limit))
            && self.charge([(&name, allowance), Default::default()], bytes, now).is_ok()
    }

    /// Returns the entry of a subject after the write, or `None` if the subject has no rate.
    fn plan<'a>(
        &self,
        name: &'a str,
        limit: Limit,
        bytes: u64,
        now: u64,
    ) -> Result<Option<(&'a str, [u64; 2])>, Denial> {
        if !has_rate(limit) {
            return Ok(None);
        }
        // These texts are hashed into the history and must not change.
        let [by_writes, by_bytes] = match self.occupied.get(name) {
            Some(until) => *until,
            None if self.occupied.len() < SUBJECTS_MAX => [0; 2],
            None => {
                let detail =
                    format!("too many principals and namespaces are writing{RETRY_IN}1000 ms");
                return Err(Denial::new(DenialKind::RateLimit, detail));
            }
        };
        let charge = |until: u64, amount: u64, rate: Option<NonZeroU64>, unit: &str| {
            let Some(rate) = rate else { return Ok(0) };
            occupy(until, amount.saturating_mul(SECOND_NS) / rate, now).map_err(|wait| {
                let wait_ms = wait.div_ceil(MILLISECOND_NS);
                let detail =
                    format!("{name} is limited to {rate} {unit} per second{RETRY_IN}{wait_ms} ms");
                Denial::new(DenialKind::RateLimit, detail)
            })
        };
        let by_writes = charge(by_writes, 1, limit.writes_per_second, "writes")?;
        let by_bytes = charge(by_bytes, bytes, limit.bytes_per_second, "bytes")?;
        Ok(Some((name, [by_writes, by_bytes])))
    }
}

const fn has_rate(limit: Limit) -> bool {
    limit.writes_per_second.is_some() || limit.bytes_per_second.is_some()
}

/// Extends the occupied time by `cost`, or returns how long the write must wait.
///
/// A write that costs more than one second is admitted when the subject is idle.
fn occupy(until: u64, cost: u64, now: u64) -> Result<u64, u64> {
    let backlog = until.saturating_sub(now);
    match backlog.saturating_sub(SECOND_NS.saturating_sub(cost)) {
        0 => Ok(until.max(now).saturating_add(cost)),
        wait => Err(wait),
    }
}
