//! Reads the history as events.

use quorate_shard::ShardView;

use crate::etcd::head::Head;
use crate::etcd::meter::Meter;
use crate::etcd::protocol::{Event, Events, Follow, KeyRange, KeyValue, Place};
use crate::etcd::read::{live_at, newest_of, pair};
use crate::etcd::rows::{Stored, VERSIONS};

/// A page ends with the event that reaches this size. Each slow watcher may hold one.
const PAGE_BYTES_MAX: usize = 256 << 10;

/// A reader that is more revisions behind than this first tries to find its events by looking up
/// its keys, instead of scanning the history.
const SCANNED_REVISIONS_MAX: i64 = 64;

/// The lookup by keys falls back to scanning the history if it hits more keys and events than
/// this.
const LOOKUPS_MAX: usize = 2048;

pub(crate) fn page(view: ShardView<'_>, head: &Head, follow: &Follow<'_>) -> Events {
    let Follow { keys, mut from, with_previous, is_live } = *follow;
    // The first revision of an unused key space rises whenever any namespace is removed.
    let has_whole_history =
        || view.changes(VERSIONS, 1).is_some() && head.compacted as u64 == head.floor + 1;
    if is_live && from.revision == 0 && head.floor > 0 && has_whole_history() {
        from = Place::first(head.compacted);
    }
    // Below the floor, the revisions may be those of a lost timeline.
    let is_intact = from >= head.cursor && from.revision as u64 > head.floor;
    if from.revision < head.compacted && !(is_live && is_intact) {
        return Events::Compacted(head.compacted);
    }
    let (mut events, mut bytes, mut meter) = (Vec::new(), 0, Meter::page());
    // A lookup by keys would miss the deletes of the compacted revision, so exclude that revision.
    let is_far_behind =
        (head.compacted + 1..head.revision - SCANNED_REVISIONS_MAX).contains(&from.revision);
    let found = (is_far_behind && !is_live && from.number == 0)
        .then(|| through_keys(view, keys, from))
        .flatten();
    let all = found.is_none().then(|| Stored::from(view, from));
    for stored in found.into_iter().flatten().chain(all.into_iter().flatten()) {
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

/// Returns the versions of `keys` from a place on, in order, if there are few.
fn through_keys<'a>(
    view: ShardView<'a>,
    keys: KeyRange<'_>,
    from: Place,
) -> Option<Vec<Stored<'a>>> {
    let (mut found, mut lookups) = (Vec::new(), 0..LOOKUPS_MAX);
    for (_, newest) in newest_of(view, keys) {
        lookups.next()?;
        let mut place = newest.place;
        while place >= from {
            lookups.next()?;
            let stored = Stored::at(view, place)?;
            place = stored.version.previous;
            found.push(stored);
        }
    }
    found.sort_unstable_by_key(|stored| stored.version.place);
    Some(found)
}
