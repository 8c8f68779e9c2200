//! Checks the replies of the event store against its model.

mod clients;
mod consumer;
mod group;
mod model;
mod queries;
mod stream;

use bytes::Bytes;
use quorate_replicator::FrameId;
use quorate_services::events::{History, protocol};
use quorate_shard::Shards;

use super::replay::{Model, Step};
use super::wire::{check_reply, decode, request, shard};
use crate::violation::{Checked, violation};

pub(super) use consumer::Consumer;
use model::Append;
pub(super) use model::EventModel;

impl Model for EventModel {
    fn draw(&self, rng: &mut fastrand::Rng, id: FrameId) -> Bytes {
        clients::draw(self, rng, id)
    }

    fn begin_batch(&mut self, step: &mut Step<'_>) {
        self.expire(step);
    }

    fn apply(&mut self, kind: u16, body: &[u8], reply: &[u8], step: &mut Step<'_>) -> Checked {
        match kind {
            protocol::APPEND => {
                let (name, expected, events, status, labels): (String, _, Vec<Bytes>, _, _) =
                    request(body);
                let events = events.into_iter().map(|data| (String::new(), data)).collect();
                let append =
                    Append { expected, as_of: None, time_ms: None, events, status, labels };
                self.append(&name, append, reply, step)
            }
            protocol::APPEND_TIMED => {
                let (name, expected, as_of, time_ms, events, status, labels): (
                    String,
                    _,
                    _,
                    _,
                    _,
                    _,
                    _,
                ) = request(body);
                let append = Append { expected, as_of, time_ms, events, status, labels };
                self.append(&name, append, reply, step)
            }
            protocol::SAVE => {
                let (name, upto, data): (String, u64, Bytes) = request(body);
                self.save(&name, (upto, data), None, reply, step)
            }
            protocol::SAVE_AS_OF => {
                let (name, upto, data, as_of): (String, u64, Bytes, u64) = request(body);
                self.save(&name, (upto, data), Some(as_of), reply, step)
            }
            protocol::TRIM => {
                let (name, read): (String, _) = request(body);
                self.trim(&name, read, reply, step)
            }
            protocol::CLOSE => {
                let (name, expected): (String, _) = request(body);
                check_reply(reply, self.close(&name, expected))
            }
            protocol::LEASE => {
                let (wanted, lease_ms): (_, u64) = request(body);
                self.lease(wanted, step.now + lease_ms, decode(reply)?)
            }
            protocol::DELETE => {
                let (name, expected, job): (String, _, _) = request(body);
                check_reply(reply, self.delete(&name, expected, job, step))
            }
            protocol::SYNC_GROUP => self.sync(&request(body), reply, step),
            protocol::REMOVE_GROUP => check_reply(reply, self.group.take().is_some()),
            _ => unreachable!("clients generate no other operation"),
        }
    }

    fn end_batch(&mut self, node: &Shards) -> Checked {
        let revision = node.kv().revision(&shard()).expect("it is in memory");
        if revision < self.revision {
            return violation(format!(
                "the revision went back from {} to {revision}",
                self.revision
            ));
        }
        self.revision = revision;
        for name in clients::STREAMS {
            if self.stream(name).job.is_some_and(|job| job.revision.is_none()) {
                let request = (name, self.stream(name).last, false);
                let history: History = queries::ask_as(node, true, protocol::LOAD, &request)?;
                let Some(closed) = history.head.closed_revision() else {
                    return violation(format!("{name} is not closed"));
                };
                self.stream_mut(name).job.get_or_insert_default().revision = Some(closed);
            }
        }
        Ok(())
    }

    fn compare(&self, node: &Shards, rng: &mut fastrand::Rng) -> Checked {
        queries::compare(self, node, rng)
    }
}
