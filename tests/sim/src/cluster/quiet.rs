//! Checks that a deadline counts quiet time across a restart of all nodes, and is never early.

use std::time::Duration;

use quorate_replicator::{Frame, FrameId, SessionId, ShardKey};
use quorate_shard::kv::Op;

use super::Cluster;
use super::calls::Caller;
use super::swarm::MS;
use crate::violation::{Checked, violation};

/// What remains of the TTL when the nodes restart.
const REMAINING: Duration = Duration::from_secs(2);

/// The log time that a restart may cost this close to a deadline.
const RESTART_COST: Duration = Duration::from_secs(1);

/// A key whose TTL is running.
pub(super) struct QuietKey {
    /// When the key was first proposed.
    proposed_at: Duration,
    ttl: Duration,
}

impl Cluster<'_> {
    /// Writes a key with a TTL, and lets most of that time pass without any request.
    pub(super) fn begin_quiet_key(&mut self) -> Checked<QuietKey> {
        // Forgetting this much time would exceed every allowance.
        let quiet = 2 * self.convergence_time() + REMAINING + RESTART_COST;
        let key = QuietKey { proposed_at: self.now, ttl: quiet + REMAINING };
        let (keys, session) = (self.call_keys.as_ref(), [0xfd; 16]);
        let session = keys.map_or_else(|| SessionId::new(session), |keys| keys.session(session));
        let shard = ShardKey::new("sim", "ns0").expect("the shard key is valid");
        let ttl_ms = Some(key.ttl.as_millis() as u64);
        let put = Op::Put { key: b"quiet", value: b"", ttl_ms, condition: None }.encode();
        let put = Frame::new(FrameId { session, serial: 1 }, shard.clone(), put);
        let frames = vec![Frame::open_session(session, shard), put];
        self.oracle.proposed(&frames);
        for machine_index in self.members() {
            let call = self.call();
            self.calls.insert(call, Caller::Duplicate(frames.iter().map(|it| it.id).collect()));
            self.submit(machine_index, call, frames.clone(), self.convergence_time())?;
        }
        // The write takes at most the convergence time, which `check_quiet_key` allows for.
        self.run_for(quiet)?;
        Ok(key)
    }

    /// After the restart, checks when the key expires. Clocks drift by less than a sixteenth.
    pub(super) fn check_quiet_key(&mut self, key: &QuietKey) -> Checked {
        let expired_before = !self.awaits_expiry();
        let (allowance, drift) = (self.convergence_time() + RESTART_COST, key.ttl / 16);
        let latest = self.now + REMAINING + allowance + drift;
        while self.awaits_expiry() {
            if self.now >= latest {
                return violation(format!(
                    "a key with a TTL of {:?} outlives a restart by more than {allowance:?}",
                    key.ttl
                ));
            }
            self.run_for(MS * 100)?;
        }
        // `check_node` bounds the log time of validators, whose proposers may lie.
        let lifetime = self.now - key.proposed_at;
        if !expired_before && self.votes.is_none() && lifetime + drift < key.ttl {
            return violation(format!(
                "a key with a TTL of {:?} expired after {lifetime:?}",
                key.ttl
            ));
        }
        Ok(())
    }
}
