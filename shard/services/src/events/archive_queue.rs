//! The queue of closed streams, from which archivers lease their jobs.
//!
//! A closed stream cannot change, so every copy of it is the same. A lease therefore only avoids
//! duplicate work, and an archiver may complete its job after the lease has ended.

use std::ops::Bound;

use quorate_replicator::{LogTime, planted};
use quorate_shard::{Refusal, RowView, ShardContext, ShardView, envelope};

use crate::events::groups::{self, GroupRow};
use crate::events::keys::{self, ARCHIVE_QUEUE};
use crate::events::limits::JOBS_EXAMINED_MAX;
use crate::events::{ArchiveJob, ArchiveQueue, Head, Place, Removed, heads, removals};

/// Returns the key of a stream whose last event is at `latest`. Consumer groups finish the streams
/// in the order of these keys.
pub(crate) fn key(latest: Place, stream: &str) -> Vec<u8> {
    [&latest.revision.to_be_bytes(), stream.as_bytes()].concat()
}

pub(crate) fn close(body: &[u8], context: &mut ShardContext<'_>) -> Result<Removed, Refusal> {
    let (stream, expected): (&str, Option<u64>) = envelope::decode_body(body)?;
    let mut head = heads::read(context, stream)?;
    if head == Head::default() {
        return Ok(Removed::Missing);
    }
    if expected.is_some_and(|expected| expected != head.last) {
        return Ok(Removed::Conflict { last: head.last });
    }
    if head.closed_revision().is_none() {
        let revision = context.revision();
        head.lifecycle.closed = Some(revision);
        heads::write(context, stream, &head)?;
        let key = key(removals::last_place(context, stream), stream);
        context.put(ARCHIVE_QUEUE, &key, None, &[&revision.to_be_bytes()])?;
    }
    Ok(Removed::Done { last: head.last })
}

pub(crate) fn lease(
    body: &[u8],
    context: &mut ShardContext<'_>,
) -> Result<Option<ArchiveJob>, Refusal> {
    let (wanted, lease_ms): (Option<ArchiveJob>, u64) = envelope::decode_body(body)?;
    keys::check_lease(lease_ms)?;
    let key = if let Some(ArchiveJob { stream, revision }) = wanted {
        let is_current = heads::read(context, &stream)?.closed_revision() == Some(revision);
        is_current.then(|| key(removals::last_place(context, &stream), &stream))
    } else {
        let groups = groups::all(context);
        let jobs = context.range(ARCHIVE_QUEUE, Bound::Unbounded, Bound::Unbounded);
        let ready = jobs.take(JOBS_EXAMINED_MAX).find(|job| is_ready(*job, &groups));
        ready.map(|(key, _)| key.to_vec())
    };
    let until = context.log_time().plus_ms(lease_ms);
    key.map_or(Ok(None), |key| set_lease(context, &key, Some(until)))
}

/// Sets or ends the lease of a job, and returns the job if it exists.
pub(crate) fn set_lease(
    context: &mut ShardContext<'_>,
    key: &[u8],
    until: Option<LogTime>,
) -> Result<Option<ArchiveJob>, Refusal> {
    let Some(row) = context.get(ARCHIVE_QUEUE, key) else { return Ok(None) };
    let (revision, _) = keys::number(row.bytes());
    context.put(ARCHIVE_QUEUE, key, until, &[&revision.to_be_bytes()])?;
    Ok(Some(ArchiveJob { stream: keys::text(keys::number(key).1).into(), revision }))
}

pub(crate) fn describe(view: ShardView<'_>) -> ArchiveQueue {
    let groups = groups::all_in(view);
    let jobs =
        || view.range(ARCHIVE_QUEUE, Bound::Unbounded, Bound::Unbounded).take(JOBS_EXAMINED_MAX);
    ArchiveQueue {
        streams: view.len(ARCHIVE_QUEUE) as u64,
        leased: jobs().filter(|(_, row)| row.deadline().is_some()).count() as u64,
        is_ready: jobs().any(|job| is_ready(job, &groups)),
    }
}

/// Returns whether a job has no lease, and all consumer groups have handled its stream.
fn is_ready((key, row): (&[u8], RowView<'_>), groups: &[GroupRow]) -> bool {
    let (revision, stream) = keys::number(key);
    planted!(ArchivedUnread, return row.deadline().is_none());
    row.deadline().is_none()
        && groups::handled_by_all(groups, keys::text(stream)) >= Place::end_of(revision)
}
