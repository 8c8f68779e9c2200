//! The operations on one lock and its queue.

use std::ops::Bound;

use quorate_replicator::{LogTime, planted};
use quorate_shard::{Refusal, ShardContext, Update, envelope};

use crate::lock::extension::counters;
use crate::lock::legacy;
use crate::lock::limits::{LEASE_CLAIMS_MAX, WAITERS_MAX};
use crate::lock::protocol::{Acquired, OTHER_LEASE};
use crate::lock::row::{self, CLAIMS, Details, Held, LOCKS, QUEUE, Waiting};

/// Returns the row of a lock, and its deadline.
pub(super) fn row_of<'a>(
    context: &'a ShardContext<'_>,
    name: &[u8],
) -> Result<Option<(Held<'a>, LogTime)>, Refusal> {
    context.get(LOCKS, name).map(row::decode).transpose()
}

pub(super) fn acquire(
    context: &mut ShardContext<'_>,
    name: &str,
    priority: i32,
    request: Waiting<'_>,
    wait_ms: u64,
) -> Result<Acquired, Refusal> {
    cancel_intent(context, || row::claim_intent_key(name, request.holder));
    let now = context.log_time();
    let mut current = row_of(context, name.as_bytes())?;
    // An expired lock may still exist, because a batch handles a limited number of due rows.
    if let Some((held, expires)) = current
        && (expires <= now || held.is_revoked())
    {
        let details = held.details;
        hand_over(context, name, details, expires)?;
        current = row_of(context, name.as_bytes())?;
    }
    let Some((held, expires)) = current else {
        // A free lock has no waiters: the first one would have been granted it.
        check_room_in_lease(context, request.lease())?;
        let token = grant(context, name, request, now.plus_ms(request.ttl_ms))?;
        return Ok(Acquired::Granted { token, left_ms: request.ttl_ms });
    };
    let left_ms = ms_between(now, expires);
    if held.holder == request.holder {
        let token = held.token;
        check_same_lease(held.lease(), request.lease())?;
        if predates_fork(context, token) {
            let left_ms = left_ms.max(request.ttl_ms);
            let token = grant(context, name, request, now.plus_ms(left_ms))?;
            return Ok(Acquired::Granted { token, left_ms });
        }
        prolong(context, LOCKS, name.as_bytes(), request.ttl_ms)?;
        return Ok(Acquired::Granted { token, left_ms: left_ms.max(request.ttl_ms) });
    }
    let (count, own) = find(context, name, request.holder)?;
    if let Some(own) = &own {
        check_same_lease(own.lease, request.lease())?;
    }
    let key = match own {
        own if wait_ms == 0 => {
            let by = held.holder.into();
            if let Some(own) = own {
                remove_waiter(context, &own.key)?;
            }
            return Ok(Acquired::Held { by, left_ms });
        }
        Some(own) => {
            prolong(context, QUEUE, &own.key, wait_ms)?;
            own.key
        }
        None if count >= WAITERS_MAX => return Ok(Acquired::QueueFull),
        None => {
            check_room_in_lease(context, request.lease())?;
            planted!(PriorityIgnored, priority = 0);
            let key = row::waiter_key(name, priority, context.revision());
            context.put(QUEUE, &key, Some(now.plus_ms(wait_ms)), &[&row::encode(&request)])?;
            add_claim(context, request.lease(), QUEUE, &key)?;
            key
        }
    };
    let (first, _) = row::queue(name);
    let until = context.range(QUEUE, Bound::Included(&first), Bound::Included(&key));
    Ok(Acquired::Waiting { place: until.count() as u32, left_ms })
}

/// Returns whether a token or lease id was issued before the last restore or recovery.
///
/// The lost timeline may have superseded it, so it is never extended. It keeps its deadline,
/// because its holder may still be working.
pub(super) fn predates_fork(context: &ShardContext<'_>, token: u64) -> bool {
    token <= context.revision_floor()
}

/// A waiter's entry in the queue.
struct Entry {
    key: Vec<u8>,
    lease: Option<u64>,
}

/// Returns the number of waiters for a lock, and the entry of `holder` if it is one of them.
fn find(
    context: &ShardContext<'_>,
    name: &str,
    holder: &str,
) -> Result<(usize, Option<Entry>), Refusal> {
    let (first, last) = row::queue(name);
    let (mut count, mut own) = (0, None);
    for (key, row) in context.range(QUEUE, Bound::Included(&first), Bound::Included(&last)) {
        count += 1;
        let waiting: Waiting<'_> = envelope::decode_body(row.bytes())?;
        if waiting.holder == holder {
            own = Some(Entry { key: key.to_vec(), lease: waiting.lease() });
        }
    }
    Ok((count, own))
}

/// Grants a free lock and returns the token, which is the operation's revision.
///
/// An operation grants at most one lock, so the tokens of a namespace strictly increase.
fn grant(
    context: &mut ShardContext<'_>,
    name: &str,
    to: Waiting<'_>,
    expires: LogTime,
) -> Result<u64, Refusal> {
    let Waiting { holder, metadata, .. } = to;
    let token = context.revision();
    planted!(TokenRepeated, token = context.revision_reached());
    let has_details = to.details.is_some() || !legacy::lacks_details(context.protocol());
    let details = has_details.then(|| Details::new(context.log_time(), to.lease()));
    let held = row::encode(&Held { token, holder, metadata, details });
    context.put(LOCKS, name.as_bytes(), Some(expires), &[&held])?;
    add_claim(context, to.lease(), LOCKS, name.as_bytes())?;
    Ok(token)
}

/// Ends the grant that has these `details` and lasts until `expires`, and serves the next waiter.
fn hand_over(
    context: &mut ShardContext<'_>,
    name: &str,
    details: Option<Details>,
    expires: LogTime,
) -> Result<(), Refusal> {
    context.remove(LOCKS, name.as_bytes());
    remove_claim(context, details.and_then(|details| details.lease), LOCKS, name.as_bytes());
    let waited_since = grant_next(context, name)?;
    if details.is_none() && waited_since.is_none() {
        return Ok(());
    }
    let now = context.log_time();
    counters::update(context, |counters| {
        if let Some(Details { since, is_revoked, .. }) = details {
            counters.add_holding_time(ms_between(since, now.min(expires)));
            if expires <= now && !is_revoked {
                counters.expired += 1;
            } else {
                counters.released += 1;
            }
        }
        if let Some(since) = waited_since {
            counters.add_waiting_time(ms_between(since, now));
        }
    });
    Ok(())
}

/// Grants a free lock to the first unexpired waiter. Returns when it arrived, if that is known.
///
/// That waiter may have crashed, so the grant expires no later than its queue entry would have. A
/// live waiter repeats its request before then, and gets its full TTL.
fn grant_next(context: &mut ShardContext<'_>, name: &str) -> Result<Option<LogTime>, Refusal> {
    let now = context.log_time();
    let (first, last) = row::queue(name);
    let next = context
        .range(QUEUE, Bound::Included(&first), Bound::Included(&last))
        .filter_map(|(key, row)| Some((key, row, row.deadline()?)))
        .find(|(_, _, deadline)| *deadline > now)
        .map(|(key, row, deadline)| (key.to_vec(), row.to_bytes(), deadline));
    let Some((key, row, deadline)) = next else { return Ok(None) };
    let waiting: Waiting<'_> = envelope::decode_body(&row)?;
    context.remove(QUEUE, &key);
    remove_claim(context, waiting.lease(), QUEUE, &key);
    let expires = match waiting.lease() {
        Some(_) => deadline,
        None => deadline.min(now.plus_ms(waiting.ttl_ms)),
    };
    grant(context, name, waiting, expires)?;
    Ok(waiting.details.map(|details| details.since))
}

/// Removes a waiter that has left or expired.
pub(super) fn remove_waiter(context: &mut ShardContext<'_>, key: &[u8]) -> Result<(), Refusal> {
    let Some(row) = context.get(QUEUE, key) else { return Ok(()) };
    let (Waiting { details, .. }, expires) = row::decode(row)?;
    context.remove(QUEUE, key);
    let Some(details) = details else { return Ok(()) };
    remove_claim(context, details.lease, QUEUE, key);
    let is_expired = expires <= context.log_time();
    counters::update(context, |counters| match is_expired {
        true => counters.waiters_expired += 1,
        false => counters.waiters_cancelled += 1,
    });
    Ok(())
}

/// Extends a row's deadline to `ms` from now. Never shortens it.
pub(super) fn prolong(
    context: &mut ShardContext<'_>,
    table: u8,
    key: &[u8],
    ms: u64,
) -> Result<(), Refusal> {
    let until = Some(context.log_time().plus_ms(ms));
    context.update(table, key, |row, new| {
        let Some(row) = row.filter(|row| row.deadline() < until) else { return Ok(Update::Keep) };
        new.set_deadline(until);
        new.append(row.bytes());
        Ok(Update::Put)
    })
}

/// Returns the row of a lock and its deadline, if `token` is that of its holder.
pub(super) fn held_with<'a>(
    context: &'a ShardContext<'_>,
    name: &str,
    token: u64,
) -> Result<Option<(Held<'a>, LogTime)>, Refusal> {
    let current = row_of(context, name.as_bytes())?;
    planted!(StaleTokenHolds, token = current.map_or(token, |(held, _)| held.token));
    Ok(current.filter(|(held, _)| held.token == token && !held.is_revoked()))
}

/// Like [`held_with`], for a grant that may continue.
fn renewable<'a>(
    context: &'a ShardContext<'_>,
    name: &str,
    token: u64,
) -> Result<Option<(Held<'a>, LogTime)>, Refusal> {
    Ok(held_with(context, name, token)?.filter(|(held, expires)| {
        *expires > context.log_time() && !predates_fork(context, held.token)
    }))
}

pub(super) fn renew(
    context: &mut ShardContext<'_>,
    name: &str,
    token: u64,
    ttl_ms: u64,
) -> Result<bool, Refusal> {
    let Some((held, _)) = renewable(context, name, token)? else { return Ok(false) };
    check_same_lease(held.lease(), None)?;
    prolong(context, LOCKS, name.as_bytes(), ttl_ms)?;
    Ok(true)
}

pub(super) fn set_metadata(
    context: &mut ShardContext<'_>,
    name: &str,
    token: u64,
    metadata: &str,
) -> Result<bool, Refusal> {
    let Some((held, expires)) = renewable(context, name, token)? else { return Ok(false) };
    let changed = row::encode(&Held { metadata, ..held });
    context.put(LOCKS, name.as_bytes(), Some(expires), &[&changed])?;
    Ok(true)
}

pub(super) fn release(
    context: &mut ShardContext<'_>,
    name: &str,
    token: u64,
) -> Result<bool, Refusal> {
    let Some((Held { details, .. }, expires)) = held_with(context, name, token)? else {
        return Ok(false);
    };
    hand_over(context, name, details, expires)?;
    Ok(true)
}

/// Hands over a lock whose row is due.
pub(super) fn expire(context: &mut ShardContext<'_>, name: &str) -> Result<(), Refusal> {
    let Some((Held { details, .. }, expires)) = row_of(context, name.as_bytes())? else {
        return Ok(());
    };
    hand_over(context, name, details, expires)
}

/// Returns whether `holder` has the lock or waits for it.
pub(super) fn has_claim(
    context: &ShardContext<'_>,
    name: &str,
    holder: &str,
) -> Result<bool, Refusal> {
    let holds = row_of(context, name.as_bytes())?.is_some_and(|(held, _)| held.holder == holder);
    Ok(holds || find(context, name, holder)?.1.is_some())
}

pub(super) fn leave(
    context: &mut ShardContext<'_>,
    name: &str,
    holder: &str,
) -> Result<bool, Refusal> {
    if let Some((held, _)) = row_of(context, name.as_bytes())?
        && held.holder == holder
    {
        let token = held.token;
        return release(context, name, token);
    }
    let (_, own) = find(context, name, holder)?;
    if let Some(own) = &own {
        remove_waiter(context, &own.key)?;
    }
    Ok(own.is_some())
}

/// Refuses a request that would give a claim another deadline than that of its lease.
fn check_same_lease(stored: Option<u64>, requested: Option<u64>) -> Result<(), Refusal> {
    // These texts are hashed into the history and must not change.
    let detail = match stored {
        _ if stored == requested => return Ok(()),
        Some(id) => format!("this holder's claim on the lock belongs to lease {id}"),
        None => "this holder's claim on the lock belongs to no lease".into(),
    };
    Err(Refusal::Other { code: OTHER_LEASE, detail })
}

fn check_room_in_lease(context: &ShardContext<'_>, lease: Option<u64>) -> Result<(), Refusal> {
    let Some(lease) = lease else { return Ok(()) };
    let (before, after) = row::claims(lease);
    let count = context.range(CLAIMS, Bound::Excluded(&before), Bound::Excluded(&after)).count();
    // This text is hashed into the history and must not change.
    Refusal::at_most("number of claims in the lease", count as u64 + 1, LEASE_CLAIMS_MAX as u64)
}

fn add_claim(
    context: &mut ShardContext<'_>,
    lease: Option<u64>,
    table: u8,
    key: &[u8],
) -> Result<(), Refusal> {
    lease.map_or(Ok(()), |lease| context.put(CLAIMS, &row::claim_key(lease, table, key), None, &[]))
}

pub(super) fn remove_claim(
    context: &mut ShardContext<'_>,
    lease: Option<u64>,
    table: u8,
    key: &[u8],
) {
    if let Some(lease) = lease {
        context.remove(CLAIMS, &row::claim_key(lease, table, key));
    }
}

pub(super) fn ms_between(earlier: LogTime, later: LogTime) -> u64 {
    later.as_ms().saturating_sub(earlier.as_ms())
}

/// Removes an intent, so that a confirmation that is still in flight ends nothing.
pub(super) fn cancel_intent(context: &mut ShardContext<'_>, key: impl FnOnce() -> Vec<u8>) {
    if context.view().len(row::INTENTS) > 0 {
        context.remove(row::INTENTS, &key());
    }
}
