//! Checks the replies of an etcd key space against its model.

mod clients;
mod model;
mod watcher;

use bytes::Bytes;
use quorate_replicator::FrameId;
use quorate_services::etcd::protocol::{
    self, Done, Events, Failure, Follow, Lease, Page, Place, Summary, Txn,
};
use quorate_shard::{Refusal, Shards, envelope};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::replay::{Model, Step};
use super::wire::{ask, check_equal, check_reply, request, shard};
use crate::violation::Checked;

pub(super) use model::EtcdModel;
pub(super) use watcher::Watcher;

/// The table with a row for each version.
const VERSIONS: u8 = 6;

impl Model for EtcdModel {
    fn draw(&self, rng: &mut fastrand::Rng, id: FrameId) -> Bytes {
        clients::draw(self, rng, id)
    }

    fn begin_batch(&mut self, step: &mut Step<'_>) {
        while let Some(id) = self.next_expired(step.now) {
            step.coverage.count("expired leases");
            self.revoke(id).expect("the lease exists");
        }
    }

    fn apply(&mut self, kind: u16, body: &[u8], reply: &[u8], step: &mut Step<'_>) -> Checked {
        match kind {
            protocol::TXN => {
                let txn: Txn<'_> = envelope::decode_nested(body, 64).expect("it is well-formed");
                let done = self.txn(&txn).map(Some);
                step.coverage.count(if done.is_ok() { "transactions" } else { "refusals" });
                self.check(reply, done)
            }
            protocol::COMPACT => {
                let done = self.compact(request(body));
                step.coverage.count(if done.is_ok() { "compactions" } else { "refusals" });
                self.check(reply, done)
            }
            protocol::GRANT => {
                let (id, _): (i64, i64) = request(body);
                let done = self.grant(id, step.now);
                self.check(reply, done)
            }
            protocol::REVOKE => {
                let done = self.revoke(request(body));
                self.check(reply, done)
            }
            protocol::KEEP_ALIVE => {
                let ids: Vec<i64> = request(body);
                let ttls: Vec<_> = ids.into_iter().map(|id| self.renew(id, step.now)).collect();
                self.check(reply, Ok(ttls))
            }
            _ => unreachable!("clients generate no other operation"),
        }
    }

    fn end_batch(&mut self, _: &Shards) -> Checked {
        Ok(())
    }

    fn compare(&self, node: &Shards, rng: &mut fastrand::Rng) -> Checked {
        let range = clients::range(self, rng);
        self.check::<Page>(&query(node, protocol::PAGE, &range), self.read(&range))?;
        let txn =
            Txn::new(vec![clients::compare(self, rng)], vec![protocol::Step::Range(range)], vec![]);
        self.check::<Vec<Done>>(&query(node, protocol::READ, &txn), self.clone().txn(&txn))?;

        let from = clients::revision(self, rng);
        let follow = Follow {
            keys: range.keys,
            from: Place::first(from),
            with_previous: rng.bool(),
            is_live: false,
        };
        self.check::<Events>(&query(node, protocol::EVENTS, &follow), Ok(self.events(&follow)))?;

        self.check(
            &query(node, protocol::LEASES, &()),
            Ok(Vec::from_iter(self.leases.keys().copied())),
        )?;
        for (id, expires) in &self.leases {
            let (_, lease): (i64, Option<Lease>) = ask(node, protocol::LEASE, &(id, true))?;
            let found = lease.map(|lease| (lease.expires.as_ms(), lease.keys));
            check_equal("the lease", found, Some((*expires, self.keys_of(*id))))?;
        }

        let (_, summary): (i64, Summary) = ask(node, protocol::SUMMARY, &())?;
        check_equal("the compacted revision", summary.compacted, self.compacted)?;
        if summary.swept == summary.compacted {
            let rows = node.read(&shard(), |view| view.len(VERSIONS)).expect("it is in memory");
            check_equal("the number of versions", rows.unwrap_or(0), self.versions_needed())?;
        }
        Ok(())
    }
}

impl EtcdModel {
    /// Checks a reply, which has the present revision unless it is a refusal.
    fn check<T: DeserializeOwned + PartialEq + std::fmt::Debug>(
        &self,
        reply: &[u8],
        expected: Result<T, Failure>,
    ) -> Checked {
        match expected {
            Ok(result) => check_reply(reply, (self.revision(), result)),
            Err(failure) => {
                let found = envelope::open_answer(reply).ok().and_then(Result::err);
                check_equal("the refusal", found, Some(Refusal::from(failure)))
            }
        }
    }
}

fn query(node: &Shards, kind: u16, body: &impl Serialize) -> Bytes {
    node.query(&shard(), &envelope::encode_op(kind, body)).expect("it is in memory")
}

#[cfg(test)]
mod tests {
    use quorate_replicator::{
        Batch, BatchFrame, Frame, GroupId, LogTime, Outcomes, SessionId, StateMachine as _,
    };
    use quorate_services::etcd::Etcd;

    use super::*;
    use crate::services::replay::Replay;

    /// A simulated run is too short in log time for many sweeps to finish.
    #[test]
    fn key_space_matches_its_model_when_time_passes_quickly() {
        for seed in 0..quorate_conformance::budget(4, 4, 400) {
            let (mut machine, node) = Shards::builder().extension(Etcd).build();
            let (mut replay, mut rng) =
                (Replay::<EtcdModel>::new(seed), fastrand::Rng::with_seed(seed));
            for index in 1..2000 {
                let id = FrameId { session: SessionId::new([1; 16]), serial: index };
                let frame = Frame::new(id, shard(), replay.model.draw(&mut rng, id));
                let (frames, log_time) =
                    (&[BatchFrame { slot: 0, frame }], LogTime::from_ms(90 * index));
                let batch = Batch { group: GroupId::new(0), epoch: 0, index, log_time, frames };
                let mut outcomes = Outcomes::default();
                machine.apply(&batch, &mut outcomes);
                let checked = replay.applied(&batch, &outcomes, &node);
                checked.unwrap_or_else(|violation| panic!("seed {seed}: {violation}"));
            }
        }
    }
}
