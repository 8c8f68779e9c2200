//! The operations on leases.
//!
//! Each claim in a lease has the deadline of the lease, so it expires like any other claim.

use std::ops::Bound;

use quorate_replicator::{LogTime, planted};
use quorate_shard::{Refusal, ShardContext};

use crate::lock::extension::locks;
use crate::lock::protocol::Acquired;
use crate::lock::row::{self, CLAIMS, Details, Held, LEASES, LOCKS, Leased, QUEUE, Waiting};

/// Creates a lease and returns its id, which is the operation's revision.
pub(super) fn grant(context: &mut ShardContext<'_>, lease: Leased<'_>) -> Result<u64, Refusal> {
    let id = context.revision();
    let expires = context.log_time().plus_ms(lease.ttl_ms);
    context.put(LEASES, &id.to_be_bytes(), Some(expires), &[&row::encode(&lease)])?;
    Ok(id)
}

/// Returns the TTL and the deadline of a lease that has not expired.
pub(super) fn alive(
    context: &ShardContext<'_>,
    id: u64,
) -> Result<Option<(u64, LogTime)>, Refusal> {
    let Some(row) = context.get(LEASES, &id.to_be_bytes()) else { return Ok(None) };
    let (Leased { ttl_ms, .. }, expires) = row::decode(row)?;
    Ok((expires > context.log_time()).then_some((ttl_ms, expires)))
}

/// Like [`alive`], for a lease that may continue.
fn renewable(context: &ShardContext<'_>, id: u64) -> Result<Option<(u64, LogTime)>, Refusal> {
    Ok(alive(context, id)?.filter(|_| !locks::predates_fork(context, id)))
}

/// Returns the table and the key of each holder and waiter in a lease.
fn claims(context: &ShardContext<'_>, id: u64) -> Vec<(u8, Vec<u8>)> {
    let (before, after) = row::claims(id);
    let claims = context.range(CLAIMS, Bound::Excluded(&before), Bound::Excluded(&after));
    let claims = claims.filter_map(|(key, _)| row::claimed(key));
    claims.map(|(table, key)| (table, key.to_vec())).collect()
}

pub(super) fn acquire(
    context: &mut ShardContext<'_>,
    (name, holder, id, waits, priority, metadata): (&str, &str, u64, bool, i32, &str),
) -> Result<Option<Acquired>, Refusal> {
    row::check_names(name, holder, metadata)?;
    let Some((_, expires)) = renewable(context, id)? else { return Ok(None) };
    let now = context.log_time();
    let left_ms = locks::ms_between(now, expires);
    let details = Some(Details::new(now, Some(id)));
    let request = Waiting { ttl_ms: left_ms, holder, metadata, details };
    locks::acquire(context, name, priority, request, if waits { left_ms } else { 0 }).map(Some)
}

/// Extends a lease and its claims. Returns its TTL if it is alive.
pub(super) fn keep_alive(context: &mut ShardContext<'_>, id: u64) -> Result<Option<u64>, Refusal> {
    let Some((ttl_ms, expires)) = renewable(context, id)? else { return Ok(None) };
    locks::cancel_intent(context, || row::lease_intent_key(id));
    // However many keep-alives a batch has, only the first for each lease visits its claims.
    if expires < context.log_time().plus_ms(ttl_ms) {
        locks::prolong(context, LEASES, &id.to_be_bytes(), ttl_ms)?;
        for (table, key) in claims(context, id) {
            planted!(
                WaiterNotKeptAlive,
                if table == QUEUE {
                    continue;
                }
            );
            locks::prolong(context, table, &key, ttl_ms)?;
        }
    }
    Ok(Some(ttl_ms))
}

/// Ends a lease and its claims. Returns whether it was alive.
pub(super) fn revoke(context: &mut ShardContext<'_>, id: u64) -> Result<bool, Refusal> {
    if alive(context, id)?.is_none() {
        return Ok(false);
    }
    context.remove(LEASES, &id.to_be_bytes());
    for (table, key) in claims(context, id) {
        locks::remove_claim(context, Some(id), table, &key);
        match table {
            QUEUE => locks::remove_waiter(context, &key)?,
            _ => mark_revoked(context, &key)?,
        }
    }
    Ok(true)
}

/// Ends a grant, and makes its row due. Handing over several locks in this operation would give
/// their next holders the same token.
fn mark_revoked(context: &mut ShardContext<'_>, name: &[u8]) -> Result<(), Refusal> {
    let Some((held, _)) = locks::row_of(context, name)? else { return Ok(()) };
    let details = held.details.map(|details| Details { is_revoked: true, ..details });
    let revoked = row::encode(&Held { details, ..held });
    context.put(LOCKS, name, Some(context.log_time()), &[&revoked])
}
