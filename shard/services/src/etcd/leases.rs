//! Leases, whose keys are deleted when they end.

use std::collections::BTreeMap;
use std::ops::Bound;

use bytes::{Buf as _, Bytes};
use quorate_replicator::LogTime;
use quorate_shard::{Refusal, ShardContext, ShardView};

use crate::etcd::head::Head;
use crate::etcd::limits::{REPLY_BYTES_MAX, ROWS_MAX, TTL_MAX, TTL_MIN};
use crate::etcd::protocol::{Failure, Lease};
use crate::etcd::read::newest;
use crate::etcd::rows::{ATTACHED, LEASES};
use crate::etcd::writer::{Writer, attachment};

/// Returns the TTL of a lease, and the revision floor at its grant.
fn decode(mut row: &[u8]) -> (i64, u64) {
    (row.get_i64(), row.get_u64())
}

pub(crate) fn is_valid_row(key: &[u8], row: &[u8]) -> bool {
    key.len() == 8 && row.len() == 16 && (TTL_MIN..=TTL_MAX).contains(&decode(row).0)
}

pub(crate) fn exists(view: ShardView<'_>, id: i64) -> bool {
    view.get(LEASES, &id.to_be_bytes()).is_some()
}

/// Returns the deadline and the row of a lease that runs from now on.
fn running(context: &ShardContext<'_>, ttl: i64) -> (LogTime, [[u8; 8]; 2]) {
    let deadline = context.log_time().plus_ms(ttl as u64 * 1000);
    (deadline, [ttl.to_be_bytes(), context.revision_floor().to_be_bytes()])
}

fn store(context: &mut ShardContext<'_>, id: i64, ttl: i64) -> Result<(), Refusal> {
    let (deadline, row) = running(context, ttl);
    context.put(LEASES, &id.to_be_bytes(), Some(deadline), &[row.as_flattened()])
}

/// Returns the granted TTL.
pub(crate) fn grant(context: &mut ShardContext<'_>, id: i64, ttl: i64) -> Result<i64, Refusal> {
    if id == 0 {
        return Err(Failure::LeaseNotFound.into());
    } else if ttl > TTL_MAX {
        return Err(Failure::TtlTooLarge.into());
    } else if exists(context.view(), id) {
        return Err(Failure::LeaseExists.into());
    }
    store(context, id, ttl.max(TTL_MIN)).map(|()| ttl.max(TTL_MIN))
}

/// Adds a lease that does not run yet.
pub(crate) fn import(context: &mut ShardContext<'_>, id: i64, ttl: i64) -> Result<(), Refusal> {
    if id == 0 {
        return Err(Failure::LeaseNotFound.into());
    }
    context.put(
        LEASES,
        &id.to_be_bytes(),
        None,
        &[&ttl.clamp(TTL_MIN, TTL_MAX).to_be_bytes(), &[0; 8]],
    )
}

/// Starts all imported leases. A lease that keys refer to, but that was not imported, has just
/// ended at the source, and gets the shortest TTL.
pub(crate) fn start_imported(context: &mut ShardContext<'_>) -> Result<(), Refusal> {
    let rows = |table| context.range(table, Bound::Unbounded, Bound::Unbounded);
    let mut ttls = BTreeMap::from_iter(rows(ATTACHED).map(|(mut key, _)| (key.get_i64(), TTL_MIN)));
    ttls.extend(rows(LEASES).map(|(mut id, row)| (id.get_i64(), decode(row.bytes()).0)));
    ttls.into_iter().try_for_each(|(id, ttl)| {
        let (deadline, row) = running(context, ttl);
        context.put_beyond_limits(LEASES, &id.to_be_bytes(), Some(deadline), &[row.as_flattened()])
    })
}

/// Returns the TTL of the renewed lease, or 0.
pub(crate) fn renew(context: &mut ShardContext<'_>, id: i64) -> Result<i64, Refusal> {
    let found = context.get(LEASES, &id.to_be_bytes()).map(|row| decode(row.bytes()));
    // The holder of a restored lease may believe in keys that the restore has lost, such as a lock.
    match found.filter(|(_, floor)| *floor == context.revision_floor()) {
        Some((ttl, _)) => store(context, id, ttl).map(|()| ttl),
        None => Ok(0),
    }
}

/// Ends a lease, and deletes its keys in their order. Returns the revision.
pub(crate) fn end(context: &mut ShardContext<'_>, id: i64) -> Result<i64, Refusal> {
    if !context.remove(LEASES, &id.to_be_bytes()) {
        return Err(Failure::LeaseNotFound.into());
    }
    let keys: Vec<_> = keys_of(context.view(), id).map(Bytes::copy_from_slice).collect();
    context.count_removals(keys.len());
    let head = Head::load(context.view());
    let mut writer = Writer::new(context, head);
    for key in keys {
        if let Some(version) = newest(writer.view(), &key).filter(|it| it.lease == id) {
            writer.delete(&key, &version)?;
        }
    }
    writer.finish()
}

pub(crate) fn keys_of(view: ShardView<'_>, id: i64) -> impl Iterator<Item = &[u8]> {
    let rows = view.range(ATTACHED, Bound::Included(&attachment(id, &[])), Bound::Unbounded);
    rows.map_while(move |(key, _)| key.strip_prefix(&id.to_be_bytes()))
}

pub(crate) fn describe(
    view: ShardView<'_>,
    id: i64,
    with_keys: bool,
) -> Result<Option<Lease>, Refusal> {
    let Some(row) = view.get(LEASES, &id.to_be_bytes()) else { return Ok(None) };
    let (mut keys, mut bytes) = (Vec::new(), 0);
    for key in keys_of(view, id).take_while(|_| with_keys) {
        bytes += key.len() + size_of::<Bytes>();
        if bytes > REPLY_BYTES_MAX {
            return Err(Refusal::ReplyTooLarge { limit: REPLY_BYTES_MAX as u64 });
        }
        keys.push(Bytes::copy_from_slice(key));
    }
    Ok(row.deadline().map(|expires| Lease { ttl: decode(row.bytes()).0, expires, keys }))
}

pub(crate) fn list(view: ShardView<'_>) -> Result<Vec<i64>, Refusal> {
    Refusal::at_most("number of leases", view.len(LEASES) as u64, ROWS_MAX as u64)?;
    let rows = view.range(LEASES, Bound::Unbounded, Bound::Unbounded);
    Ok(rows.map(|(mut id, _)| id.get_i64()).collect())
}
