//! Removes events from a stream and the feed, and remembers that for the readers who missed them.
//!
//! The *feed* lists the appends to all streams of a namespace, in order. A `Place` is the position
//! of one event: the revision of its append, and its number in its stream.

use std::ops::Bound;

use quorate_shard::{Refusal, ShardContext, ShardView, Update};

use crate::events::limits::{PARTITIONS, REMOVALS_KEPT, TRIM_EVENTS_MAX};
use crate::events::protocol::{Follow, partition};
use crate::events::{Place, keys, legacy};

/// Removes a stream's oldest events while `is_covered` holds, as many as one operation may. Returns
/// their positions, and whether more are covered.
pub(crate) fn remove_events(
    context: &mut ShardContext<'_>,
    stream: &str,
    is_covered: impl Fn(&Place) -> bool,
) -> (Vec<Place>, bool) {
    let events_max = TRIM_EVENTS_MAX.min(context.removals_left());
    let (from, to) = (keys::event_key(stream, 0), keys::event_key(stream, u64::MAX));
    let (from, to) = (Bound::Included(&from[..]), Bound::Included(&to[..]));
    let places = context.range(keys::EVENTS, from, to).map(keys::event_place);
    let mut removed: Vec<_> = places.take_while(is_covered).take(events_max + 1).collect();
    let more = removed.len() > events_max;
    removed.truncate(events_max);
    context.count_removals(removed.len());
    for place in &removed {
        context.remove(keys::EVENTS, &keys::event_key(stream, place.number));
    }

    // An append keeps its feed row while any of its events remain.
    let kept =
        context.range(keys::EVENTS, from, to).next().map(|row| keys::event_place(row).revision);
    for append in removed.chunk_by(|a, b| a.revision == b.revision) {
        if Some(append[0].revision) != kept {
            context.remove(keys::FEED, &append[0].revision.to_be_bytes());
        }
    }
    (removed, more)
}

/// Returns the position of a stream's last event, or the default if it has none left.
pub(crate) fn last_place(context: &ShardContext<'_>, stream: &str) -> Place {
    let (from, to) = (keys::event_key(stream, 0), keys::event_key(stream, u64::MAX));
    let mut events = context.range(keys::EVENTS, Bound::Included(&from), Bound::Included(&to));
    events.next_back().map(keys::event_place).unwrap_or_default()
}

/// Records that the events of `stream` up to `latest` are removed.
///
/// Readers use the records to detect that they have missed events. To bound the table, only the
/// last `REMOVALS_KEPT` records are kept.
///
/// Streams are divided into *partitions* by a hash of their names. Each partition has a
/// *watermark*: the latest position among its evicted records. A reader that is behind the
/// watermark may have missed events.
pub(crate) fn record(
    context: &mut ShardContext<'_>,
    stream: &str,
    latest: Place,
) -> Result<(), Refusal> {
    let newest = context.range(keys::REMOVALS, Bound::Unbounded, Bound::Unbounded).next_back();
    // The key of a record is its sequence number.
    let sequence = newest.map_or(0, |(key, _)| keys::number(key).0 + 1);
    // If the table is full, evict the oldest record, and raise the watermark instead.
    if let Some(oldest) = sequence.checked_sub(REMOVALS_KEPT).map(u64::to_be_bytes)
        && let Some(row) = context.get(keys::REMOVALS, &oldest)
    {
        let (forgotten, its_stream) = keys::place(keys::number(row.bytes()).1);
        let partition = [partition(keys::text(its_stream))];
        context.remove(keys::REMOVALS, &oldest);
        // Raise the watermark of that stream's partition, so that readers of other partitions see
        // no false loss. Under an old protocol version, raise `LATEST` instead, the watermark that
        // applies to all partitions. All nodes must apply an old log in the same way.
        let key = if legacy::forgets_removals_everywhere(context.protocol()) {
            keys::LATEST
        } else {
            &partition
        };
        raise_trimmed(context, key, forgotten)?;
    }
    // The new record holds the revision of this removal, `latest`, and the stream's name.
    let [at, revision, number] =
        [context.revision(), latest.revision, latest.number].map(u64::to_be_bytes);
    let row: [&[u8]; 4] = [&at, &revision, &number, stream.as_bytes()];
    context.put(keys::REMOVALS, &sequence.to_be_bytes(), None, &row)
}

/// Records that events up to `latest` are removed from any stream.
pub(crate) fn record_unnamed(context: &mut ShardContext<'_>, latest: Place) -> Result<(), Refusal> {
    raise_trimmed(context, keys::LATEST, latest)
}

fn raise_trimmed(context: &mut ShardContext<'_>, key: &[u8], latest: Place) -> Result<(), Refusal> {
    context.update(keys::TRIMMED, key, |row, new| {
        if row.is_some_and(|row| keys::place(row.bytes()).0 > latest) {
            return Ok(Update::Keep);
        }
        new.append(&latest.revision.to_be_bytes());
        new.append(&latest.number.to_be_bytes());
        Ok(Update::Put)
    })
}

/// Returns whether a removal was ever [recorded](record) in the namespace.
pub(crate) fn has_any(context: &ShardContext<'_>) -> bool {
    context.range(keys::REMOVALS, Bound::Unbounded, Bound::Unbounded).next().is_some()
}

/// Returns whether the reader may have lost an event, by a removal later than its revision `since`.
pub(crate) fn is_lost(view: ShardView<'_>, request: &Follow) -> bool {
    let Follow { after, since, partitions, .. } = *request;
    let is_read = |key: &[u8]| match *key {
        [number] if usize::from(number) < PARTITIONS => partitions & (1 << number) != 0,
        _ => true,
    };
    let trimmed = view.range(keys::TRIMMED, Bound::Unbounded, Bound::Unbounded);
    let unnamed =
        trimmed.filter(|(key, _)| is_read(key)).map(|(_, row)| keys::place(row.bytes()).0).max();
    // The oldest record bounds the revisions of the forgotten removals.
    let oldest = view.range(keys::REMOVALS, Bound::Unbounded, Bound::Unbounded).next();
    let has_forgotten = oldest
        .is_some_and(|(key, row)| keys::number(key).0 > 0 && keys::number(row.bytes()).0 > since);
    if unnamed.is_some_and(|latest| latest > after && (has_forgotten || latest.revision > since)) {
        return true;
    }
    let newest_first = view.range(keys::REMOVALS, Bound::Unbounded, Bound::Unbounded).rev();
    newest_first
        .map(|(_, row)| keys::number(row.bytes()))
        // An event is removed at a later revision than its own.
        .take_while(|(at, _)| *at > since.max(after.revision))
        .map(|(_, row)| keys::place(row))
        .any(|(latest, stream)| latest > after && request.has_stream(keys::text(stream)))
}
