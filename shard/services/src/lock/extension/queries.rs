//! The queries about locks and leases.

use std::ops::Bound;

use quorate_replicator::LogTime;
use quorate_shard::{Awaited, Refusal, RowView, ShardView, envelope};

use crate::lock::limits::{PAGE_LEASES_MAX, PAGE_LOCKS_MAX};
use crate::lock::protocol::{
    self, Leader, LeaseInfo, Lock, LockInfo, LockPage, Waiter, WaiterInfo,
};
use crate::lock::row::{self, CLAIMS, COUNTERS, Held, LEASES, LOCKS, Leased, QUEUE, Waiting};
use crate::lock::statistics::Counters;
use crate::lock::{LockFilter, LockStatistics};

/// A search ends after this many locks, so that a rare match does not block the shard for long.
const PAGE_EXAMINED_MAX: usize = 8 * PAGE_LOCKS_MAX;

/// A page ends with the lock that reaches this size. With a full queue, it stays below a mebibyte.
const PAGE_BYTES_MAX: usize = 512 << 10;

/// An upper bound for the numbers and headers of an encoded holder or waiter.
const ITEM_BYTES: usize = 64;

pub(super) fn answer(
    kind: u16,
    body: &[u8],
    view: ShardView<'_>,
    answer: &mut Vec<u8>,
) -> Result<(), Refusal> {
    match kind {
        protocol::HOLDER => {
            let held = held(view, envelope::decode_body(body)?)?;
            envelope::write_body(answer, &held.map(|(held, _)| (held.holder, held.token)));
        }
        protocol::LOCK => envelope::write_body(answer, &lock(view, envelope::decode_body(body)?)?),
        protocol::LOCKS => {
            let (prefix, after, max) = envelope::decode_body(body)?;
            envelope::write_body(answer, &list(view, prefix, after, max)?);
        }
        protocol::FIND => {
            let (filter, after, max) = envelope::decode_body(body)?;
            envelope::write_body(answer, &find(view, &filter, after, max)?);
        }
        protocol::LEADER => {
            let (name, _seen): (&str, Option<Leader>) = envelope::decode_body(body)?;
            row::check_name(name)?;
            envelope::write_body(answer, &leader(view, name)?);
        }
        protocol::GRANTED => {
            let (name, holder) = envelope::decode_body(body)?;
            row::check_name(name)?;
            envelope::write_body(answer, &is_granted(view, name, holder)?);
        }
        protocol::STATISTICS => {
            envelope::decode_body::<()>(body)?;
            envelope::write_body(answer, &statistics(view));
        }
        protocol::LEASES => {
            let (from, max) = envelope::decode_body(body)?;
            envelope::write_body(answer, &leases(view, from, max)?);
        }
        kind => return Err(Refusal::UnknownKind { kind }),
    }
    Ok(())
}

/// Returns the rows that must change before a waiting query has something to report.
pub(super) fn awaited(
    kind: u16,
    body: &[u8],
    view: ShardView<'_>,
) -> Result<Option<Awaited>, Refusal> {
    match kind {
        protocol::LEADER => {
            let (name, seen): (&str, Option<Leader>) = envelope::decode_body(body)?;
            row::check_name(name)?;
            Ok((leader(view, name)? == seen).then(|| Awaited::new(LOCKS, name)))
        }
        protocol::GRANTED => {
            let (name, holder) = envelope::decode_body(body)?;
            row::check_name(name)?;
            if is_granted(view, name, holder)? {
                return Ok(None);
            }
            // A handover removes one entry from the queue, and so wakes only that waiter.
            let (first, last) = row::queue(name);
            for (key, row) in view.range(QUEUE, Bound::Included(&first), Bound::Included(&last)) {
                if envelope::decode_body::<Waiting<'_>>(row.bytes())?.holder == holder {
                    return Ok(Some(Awaited::new(QUEUE, key)));
                }
            }
            // This node may not have applied the waiter's request yet.
            Ok(Some(Awaited::new(LOCKS, name)))
        }
        _ => Ok(None),
    }
}

/// Decodes the row of a lock, unless its lease was revoked.
fn decode_held(row: RowView<'_>) -> Result<Option<(Held<'_>, LogTime)>, Refusal> {
    let (held, expires): (Held<'_>, _) = row::decode(row)?;
    Ok((!held.is_revoked()).then_some((held, expires)))
}

fn held<'a>(view: ShardView<'a>, name: &str) -> Result<Option<(Held<'a>, LogTime)>, Refusal> {
    view.get(LOCKS, name.as_bytes()).map_or(Ok(None), decode_held)
}

fn is_granted(view: ShardView<'_>, name: &str, holder: &str) -> Result<bool, Refusal> {
    Ok(held(view, name)?.is_some_and(|(held, _)| held.holder == holder))
}

fn leader(view: ShardView<'_>, name: &str) -> Result<Option<Leader>, Refusal> {
    Ok(held(view, name)?.map(|(held, _)| Leader {
        holder: held.holder.into(),
        token: held.token,
        value: held.metadata.into(),
    }))
}

fn lock(view: ShardView<'_>, name: &str) -> Result<Option<(Lock, Vec<Waiter>)>, Refusal> {
    let Some((held, expires)) = held(view, name)? else { return Ok(None) };
    let waiters = waiters(view, name)?.into_iter().map(|info| info.waiter).collect();
    Ok(Some((held.to_lock(name.as_bytes(), expires), waiters)))
}

fn waiters(view: ShardView<'_>, name: &str) -> Result<Vec<WaiterInfo>, Refusal> {
    let (first, last) = row::queue(name);
    let rows = view.range(QUEUE, Bound::Included(&first), Bound::Included(&last));
    let waiter = |(key, row): (&[u8], RowView<'_>)| {
        let (waiting, expires): (Waiting<'_>, _) = row::decode(row)?;
        let (holder, metadata) = (waiting.holder.into(), waiting.metadata.into());
        Ok(WaiterInfo {
            waiter: Waiter { holder, priority: row::priority(key), metadata },
            since: waiting.details.map(|details| details.since),
            expires,
            lease: waiting.lease(),
        })
    };
    rows.map(waiter).collect()
}

/// Returns the rows of the locks whose names start with `prefix` and follow `after`.
fn rows<'a>(
    view: ShardView<'a>,
    prefix: &'a str,
    after: Option<&str>,
) -> impl Iterator<Item = (&'a [u8], RowView<'a>)> + use<'a> {
    let from = match after {
        Some(after) if after >= prefix => Bound::Excluded(after.as_bytes()),
        _ => Bound::Included(prefix.as_bytes()),
    };
    let rows = view.range(LOCKS, from, Bound::Unbounded);
    rows.take_while(|(name, _)| name.starts_with(prefix.as_bytes()))
}

fn list(
    view: ShardView<'_>,
    prefix: &str,
    after: Option<&str>,
    max: u32,
) -> Result<Vec<Lock>, Refusal> {
    let lock = |(name, row): (&[u8], RowView<'_>)| -> Result<_, Refusal> {
        Ok(decode_held(row)?.map(|(held, expires)| held.to_lock(name, expires)))
    };
    let locks = rows(view, prefix, after).filter_map(|row| lock(row).transpose());
    locks.take(PAGE_LOCKS_MAX.min(max as usize)).collect()
}

fn find(
    view: ShardView<'_>,
    filter: &LockFilter,
    after: Option<&str>,
    max: u32,
) -> Result<LockPage, Refusal> {
    row::check_metadata(&filter.metadata)?;
    let max = (max as usize).clamp(1, PAGE_LOCKS_MAX);
    let mut rows = rows(view, &filter.prefix, after).peekable();
    let (mut page, mut examined, mut bytes) = (LockPage::default(), 0, 0);
    while let Some((name, row)) = rows.next() {
        if let Some(info) = select(view, filter, name, row)? {
            bytes += size(&info);
            page.locks.push(info);
        }
        examined += 1;
        if page.locks.len() == max || bytes >= PAGE_BYTES_MAX || examined == PAGE_EXAMINED_MAX {
            page.next = rows.peek().map(|_| String::from_utf8_lossy(name).into_owned());
            break;
        }
    }
    Ok(page)
}

/// Returns a lock with its waiters if it matches `filter`.
fn select(
    view: ShardView<'_>,
    filter: &LockFilter,
    name: &[u8],
    row: RowView<'_>,
) -> Result<Option<LockInfo>, Refusal> {
    let Some((held, expires)) = decode_held(row)? else { return Ok(None) };
    let matches = filter.holder.as_deref().is_none_or(|holder| holder == held.holder)
        && filter.lease.is_none_or(|lease| Some(lease) == held.lease())
        && filter.expires_before.is_none_or(|time| expires < time)
        && filter.expires_after.is_none_or(|time| expires > time)
        && held.metadata.contains(&filter.metadata);
    if !matches {
        return Ok(None);
    }
    let lock = held.to_lock(name, expires);
    let waiters = waiters(view, &lock.name)?;
    if filter.contested && waiters.is_empty() {
        return Ok(None);
    }
    let since = held.details.map(|details| details.since);
    Ok(Some(LockInfo { lock, since, lease: held.lease(), waiters }))
}

/// Returns an upper bound for the encoded size of a lock.
fn size(LockInfo { lock, waiters, .. }: &LockInfo) -> usize {
    let item = |holder: &str, metadata: &str| ITEM_BYTES + holder.len() + metadata.len();
    let waiters = waiters.iter().map(|info| item(&info.waiter.holder, &info.waiter.metadata));
    lock.name.len() + item(&lock.holder, &lock.metadata) + waiters.sum::<usize>()
}

fn statistics(view: ShardView<'_>) -> LockStatistics {
    let counters = view.get(COUNTERS, &[]).and_then(|row| Counters::decode(row.bytes()));
    let [held, waiters, leases] = [LOCKS, QUEUE, LEASES].map(|table| view.len(table) as u64);
    counters.unwrap_or_default().to_statistics(held, waiters, leases)
}

fn leases(view: ShardView<'_>, from: u64, max: u32) -> Result<Vec<LeaseInfo>, Refusal> {
    let lease = |(key, row): (&[u8], RowView<'_>)| {
        let id = key.first_chunk().map_or(0, |id| u64::from_be_bytes(*id));
        let (Leased { ttl_ms, metadata }, expires) = row::decode(row)?;
        let (before, after) = row::claims(id);
        let claims = view.range(CLAIMS, Bound::Excluded(&before), Bound::Excluded(&after));
        let claims = claims.count() as u32;
        Ok(LeaseInfo { id, ttl_ms, expires, metadata: metadata.into(), claims })
    };
    let rows = view.range(LEASES, Bound::Included(&from.to_be_bytes()), Bound::Unbounded);
    rows.take(PAGE_LEASES_MAX.min(max as usize)).map(lease).collect()
}
