//! Checks the replies of the lock service against its model.

mod clients;
mod model;
mod observer;
mod queries;

use bytes::Bytes;
use quorate_replicator::{FrameId, LogTime};
use quorate_services::lock::protocol::{self, Acquired};
use quorate_shard::Shards;

use super::replay::{Model, Step};
use super::wire::{ask, check_equal, check_refused, check_reply, decode, request};
use crate::violation::{Checked, violation};

pub(super) use model::LockModel;
use model::{OtherLease, Request};
pub(super) use observer::Observer;

impl Model for LockModel {
    fn draw(&self, rng: &mut fastrand::Rng, id: FrameId) -> Bytes {
        clients::draw(self, rng, id)
    }

    fn begin_batch(&mut self, step: &mut Step<'_>) {
        self.expire(step);
    }

    fn apply(&mut self, kind: u16, body: &[u8], reply: &[u8], step: &mut Step<'_>) -> Checked {
        match kind {
            protocol::ACQUIRE => {
                let (name, holder, ttl_ms, wait_ms, priority, metadata): (String, _, _, _, _, _) =
                    request(body);
                let request = Request { holder, metadata, priority, lease: None, ttl_ms, wait_ms };
                match self.acquire(&name, request, step) {
                    Ok(expected) => check_acquired(self, &name, decode(reply)?, expected),
                    Err(OtherLease) => check_refused(reply),
                }
            }
            protocol::ACQUIRE_IN_LEASE => {
                let (name, holder, id, waits, priority, metadata): (String, _, u64, bool, _, _) =
                    request(body);
                let Some(lease) = self.leases.get(&id) else {
                    return check_reply(reply, None::<Acquired>);
                };
                let ttl_ms = lease.expires - step.now;
                let wait_ms = if waits { ttl_ms } else { 0 };
                let request =
                    Request { holder, metadata, priority, lease: Some(id), ttl_ms, wait_ms };
                let Ok(expected) = self.acquire(&name, request, step) else {
                    return check_refused(reply);
                };
                match decode(reply)? {
                    Some(found) => check_acquired(self, &name, found, expected),
                    None => violation(format!("lease {id} has ended early")),
                }
            }
            protocol::RENEW => {
                let (name, token, ttl_ms): (String, u64, u64) = request(body);
                match self.renew(&name, token, step.now + ttl_ms) {
                    Ok(is_held) => check_reply(reply, is_held),
                    Err(OtherLease) => check_refused(reply),
                }
            }
            protocol::RELEASE => {
                let (name, token): (String, u64) = request(body);
                check_reply(reply, self.release(&name, token, step))
            }
            protocol::LEAVE => {
                let (name, holder): (String, String) = request(body);
                check_reply(reply, self.leave(&name, &holder, step))
            }
            protocol::SET_METADATA => {
                let (name, token, metadata): (String, u64, String) = request(body);
                check_reply(reply, self.set_metadata(&name, token, metadata))
            }
            protocol::GRANT_LEASE => {
                let (ttl_ms, _metadata): (u64, String) = request(body);
                self.grant_lease(decode(reply)?, ttl_ms, step.now)
            }
            protocol::KEEP_ALIVE => check_reply(reply, self.keep_alive(request(body), step.now)),
            protocol::REVOKE_LEASE => check_reply(reply, self.revoke(request(body), step)),
            protocol::CLOCK => check_reply(reply, LogTime::from_ms(step.now)),
            _ => unreachable!("clients generate no other operation"),
        }
    }

    fn end_batch(&mut self, node: &Shards) -> Checked {
        for name in clients::NAMES {
            if self.grant_of(name).is_some_and(|grant| grant.token.is_none()) {
                match ask::<Option<(String, u64)>>(node, protocol::HOLDER, &name)? {
                    Some((_, token)) => self.learn_token(name, token)?,
                    None => return violation(format!("{name} was not handed to its first waiter")),
                }
            }
        }
        Ok(())
    }

    fn compare(&self, node: &Shards, rng: &mut fastrand::Rng) -> Checked {
        queries::compare(self, node, rng)
    }
}

/// Compares the results of a request for a lock, and learns the token of a grant.
fn check_acquired(
    model: &mut LockModel,
    name: &str,
    found: Acquired,
    mut expected: Acquired,
) -> Checked {
    if let (Acquired::Granted { token, .. }, Acquired::Granted { token: unknown, .. }) =
        (&found, &mut expected)
    {
        model.learn_token(name, *token)?;
        *unknown = *token;
    }
    check_equal("the reply", found, expected)
}
