//! Reads the history as events.

use quorate_shard::ShardView;

use crate::head::Head;
use crate::meter::Meter;
use crate::protocol::{Event, Events, Follow, KeyValue, Place};
use crate::read::{live_at, pair};
use crate::rows::Stored;

/// A page ends with the event that reaches this size. Each slow watcher may hold one.
const PAGE_BYTES_MAX: usize = 256 << 10;

pub(crate) fn page(view: ShardView<'_>, head: &Head, follow: &Follow<'_>) -> Events {
    let Follow { keys, from, with_previous, is_live } = *follow;
    // Below the floor, the revisions may be those of a lost timeline.
    let is_intact = from >= head.cursor && from.revision as u64 > head.floor;
    if from.revision < head.compacted && !(is_live && is_intact) {
        return Events::Compacted(head.compacted);
    }
    let (mut events, mut bytes, mut meter) = (Vec::new(), 0, Meter::page());
    for stored in Stored::from(view, from) {
        let place = stored.version.place;
        let completes_revision = from.number > 0 && place.revision > from.revision;
        if meter.is_spent() || bytes >= PAGE_BYTES_MAX || completes_revision {
            return Events::Page { events, next: place };
        }
        meter.count_row();
        if !keys.contains(stored.key()) {
            continue;
        }
        let is_readable = is_live || place.revision > head.compacted;
        let has_previous = with_previous && stored.version.count != 1 && is_readable;
        let previous = has_previous
            .then(|| pair(view, &live_at(view, stored.version, place.revision - 1, &mut meter)?))
            .flatten();
        let pair = stored.pair();
        bytes += pair.bytes() + previous.as_ref().map_or(0, KeyValue::bytes);
        events.push(Event { pair, previous });
    }
    Events::Page { events, next: from.max(Place::first(head.revision + 1)) }
}
