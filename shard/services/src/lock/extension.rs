//! The locks of a namespace as a state machine.

mod counters;
mod intents;
mod leases;
mod locks;
mod queries;

use std::ops::RangeInclusive;

use quorate_shard::{Awaited, Extension, Refusal, ShardContext, ShardView, Table, envelope};

use crate::lock::limits::MS_MAX;
use crate::lock::row::{
    self, CLAIMS, COUNTERS, Details, INTENTS, LEASES, LOCKS, Leased, QUEUE, Waiting,
};
use crate::lock::{legacy, protocol};

/// Adds locks to every namespace. Register it on all nodes with
/// [`ShardsBuilder::extension`](quorate_shard::ShardsBuilder::extension).
#[derive(Clone, Copy, Debug, Default)]
pub struct LockExtension;

impl Extension for LockExtension {
    fn name(&self) -> &'static str {
        // Stored in the data directory; must not change.
        "locks"
    }

    fn kinds(&self) -> RangeInclusive<u16> {
        200..=219
    }

    fn knows(&self, kind: u16) -> bool {
        (protocol::ACQUIRE..=protocol::CLOCK).contains(&kind) || kind == protocol::END
    }

    fn is_renewal(&self, kind: u16) -> bool {
        matches!(kind, protocol::RENEW | protocol::KEEP_ALIVE)
    }

    fn is_essential(&self, kind: u16, _: &[u8]) -> bool {
        use protocol::{CLOCK, END, KEEP_ALIVE, LEAVE, RELEASE, RENEW, REVOKE_LEASE};
        matches!(kind, RENEW | RELEASE | LEAVE | KEEP_ALIVE | REVOKE_LEASE | CLOCK | END)
    }

    fn tables(&self) -> &'static [Table] {
        const {
            &[
                Table::new(LOCKS),
                Table::new(QUEUE),
                Table::new(COUNTERS).disposable(),
                Table::new(LEASES),
                Table::new(CLAIMS),
                Table::new(INTENTS).disposable(),
            ]
        }
    }

    fn apply(
        &self,
        kind: u16,
        body: &[u8],
        context: &mut ShardContext<'_>,
        answer: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        match kind {
            protocol::ACQUIRE => {
                let (name, holder, ttl_ms, wait_ms, priority, metadata) =
                    envelope::decode_body(body)?;
                row::check_names(name, holder, metadata)?;
                row::check_ttl(ttl_ms)?;
                // This text is hashed into the history and must not change.
                Refusal::at_most("time to wait in milliseconds", wait_ms, MS_MAX)?;
                let details = (!legacy::lacks_details(context.protocol()))
                    .then(|| Details::new(context.log_time(), None));
                let waiting = Waiting { ttl_ms, holder, metadata, details };
                let acquired = locks::acquire(context, name, priority, waiting, wait_ms)?;
                envelope::write_body(answer, &acquired);
            }
            protocol::RENEW => {
                let (name, token, ttl_ms) = envelope::decode_body(body)?;
                row::check_ttl(ttl_ms)?;
                envelope::write_body(answer, &locks::renew(context, name, token, ttl_ms)?);
            }
            protocol::RELEASE => {
                let (name, token) = envelope::decode_body(body)?;
                envelope::write_body(answer, &locks::release(context, name, token)?);
            }
            protocol::LEAVE => {
                let (name, holder) = envelope::decode_body(body)?;
                envelope::write_body(answer, &locks::leave(context, name, holder)?);
            }
            protocol::ACQUIRE_IN_LEASE => {
                let request = envelope::decode_body(body)?;
                envelope::write_body(answer, &leases::acquire(context, request)?);
            }
            protocol::GRANT_LEASE => {
                let lease: Leased<'_> = envelope::decode_body(body)?;
                row::check_lease(lease)?;
                envelope::write_body(answer, &leases::grant(context, lease)?);
            }
            protocol::KEEP_ALIVE => {
                let id = envelope::decode_body(body)?;
                envelope::write_body(answer, &leases::keep_alive(context, id)?);
            }
            protocol::REVOKE_LEASE => {
                let id = envelope::decode_body(body)?;
                envelope::write_body(answer, &leases::revoke(context, id)?);
            }
            protocol::SET_METADATA => {
                let (name, token, metadata) = envelope::decode_body(body)?;
                row::check_metadata(metadata)?;
                envelope::write_body(answer, &locks::set_metadata(context, name, token, metadata)?);
            }
            protocol::CLOCK => {
                envelope::decode_body::<()>(body)?;
                envelope::write_body(answer, &context.log_time());
            }
            protocol::END => {
                let (target, intent) = envelope::decode_body(body)?;
                envelope::write_body(answer, &intents::end(context, target, intent)?);
            }
            kind => return Err(Refusal::UnknownKind { kind }),
        }
        Ok(())
    }

    fn query(
        &self,
        kind: u16,
        body: &[u8],
        view: ShardView<'_>,
        answer: &mut Vec<u8>,
    ) -> Result<(), Refusal> {
        queries::answer(kind, body, view, answer)
    }

    fn awaited(&self, kind: u16, body: &[u8], view: ShardView<'_>) -> Option<Awaited> {
        // An error is reported by the query itself.
        queries::awaited(kind, body, view).ok()?
    }

    fn due(&self, table: u8, key: &[u8], context: &mut ShardContext<'_>) {
        // Never refused: the removed rows are larger than the new ones.
        let _ = match (table, std::str::from_utf8(key)) {
            (LOCKS, Ok(name)) => locks::expire(context, name),
            (QUEUE, _) => locks::remove_waiter(context, key),
            (LEASES, _) => {
                // Its claims have the same deadline, and are due by themselves.
                context.remove(LEASES, key);
                counters::update(context, |counters| counters.leases_expired += 1);
                Ok(())
            }
            (INTENTS, _) => {
                context.remove(INTENTS, key);
                Ok(())
            }
            _ => Ok(()),
        };
    }

    fn check_row(&self, table: u8, key: &[u8], row: &[u8]) -> Result<(), String> {
        row::check(table, key, row).map_err(|error| error.to_string())
    }
}
