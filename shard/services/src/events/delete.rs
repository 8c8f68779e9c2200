//! Deletes a stream. It disappears at once; deadlines then remove a long stream's other events.

use quorate_replicator::planted;
use quorate_shard::{Refusal, ShardContext, envelope};

use crate::events::append::{set_label, set_status};
use crate::events::{Head, Removed, archive_queue, heads, keys, removals};

pub(crate) fn delete(body: &[u8], context: &mut ShardContext<'_>) -> Result<Removed, Refusal> {
    let (stream, expected, closed): (&str, Option<u64>, Option<u64>) = envelope::decode_body(body)?;
    let mut head = heads::read(context, stream)?;
    if head == Head::default() || closed.is_some() && closed != head.closed_revision() {
        return Ok(Removed::Missing);
    }
    let last = head.last;
    if expected.is_some_and(|expected| expected != last) {
        return Ok(Removed::Conflict { last });
    }
    let latest = removals::last_place(context, stream);
    context.remove(keys::ARCHIVE_QUEUE, &archive_queue::key(latest, stream));
    set_status(context, stream, &mut head, "", None)?;
    for label in Vec::from_iter(head.labels.keys().cloned()) {
        set_label(context, stream, &mut head, &label, "")?;
    }
    context.remove(keys::STREAMS, stream.as_bytes());
    context.remove(keys::SNAPSHOTS, stream.as_bytes());
    // Write the new rows after the removals, which free space for them in a full state.
    purge(context, stream)?;
    planted!(DeletionUnreported, latest = crate::events::Place::default());
    if last > 0 {
        removals::record(context, stream, latest)?;
    }
    Ok(Removed::Done { last })
}

/// Removes events of a deleted stream, and schedules the next call if some remain.
pub(crate) fn purge(context: &mut ShardContext<'_>, stream: &str) -> Result<(), Refusal> {
    let (_, more) = removals::remove_events(context, stream, |_| true);
    if more {
        let next = context.log_time().plus_ms(1);
        context.put(keys::PURGES, stream.as_bytes(), Some(next), &[])?;
    }
    Ok(())
}
