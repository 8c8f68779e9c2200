//! Reads the events of a namespace in commit order.

use std::ops::Bound;

use quorate_replicator::planted;
use quorate_shard::{Awaited, Refusal, ShardView, envelope};

use crate::events::limits::PAGE_EXAMINED_MAX;
use crate::events::protocol::Follow;
use crate::events::queries::PageBudget;
use crate::events::{Feed, Filter, Place, keys, removals};

pub(crate) fn all(body: &[u8], view: ShardView<'_>) -> Result<Feed, Refusal> {
    let (after, max): (Place, u64) = envelope::decode_body(body)?;
    let filter = Filter::default();
    Ok(read(&Follow { after, max, filter, partitions: u32::MAX, since: 0 }, view))
}

pub(crate) fn follow(body: &[u8], view: ShardView<'_>) -> Result<(Feed, u64), Refusal> {
    Ok((read(&decode(body)?, view), view.revision()))
}

/// Returns the rows of the events that a reader waits for, if it has all that exist.
pub(crate) fn awaited(body: &[u8], view: ShardView<'_>) -> Option<Awaited> {
    let request = Follow { max: 1, ..decode(body).ok()? };
    let Feed { events, more, lost, .. } = read(&request, view);
    let Filter { stream, prefix, .. } = request.filter;
    let prefix = stream.map_or_else(|| prefix.into_bytes(), |name| keys::named(&name, &[]));
    planted!(SubscriberNotWoken, prefix = [prefix, vec![0]].concat());
    (events.is_empty() && !more && !lost).then(|| Awaited::new(keys::EVENTS, prefix))
}

fn decode(body: &[u8]) -> Result<Follow, Refusal> {
    let request: Follow = envelope::decode_body(body)?;
    request.filter.check()?;
    Ok(request)
}

fn read(request: &Follow, view: ShardView<'_>) -> Feed {
    let Follow { after, max, ref filter, since, .. } = *request;
    // The reader may have seen events of a lost timeline, or of a removed namespace.
    let is_skipped = view.has_skipped(after.revision);
    let lost = is_skipped && since < view.revision_floor() || removals::is_lost(view, request);
    let end = Place::end_of(view.revision());
    // Never move back from a position that may come from a node that is further ahead.
    if end <= after {
        let next = if is_skipped { end } else { after };
        return Feed { events: Vec::new(), next, more: false, lost };
    }
    let mut budget = PageBudget::new(max);
    let (mut events, mut next, mut examined) = (Vec::new(), after, 0);
    let from = after.revision.to_be_bytes();
    for (key, row) in view.range(keys::FEED, Bound::Included(&from), Bound::Unbounded) {
        let (revision, _) = keys::number(key);
        planted!(
            RestOfAppendSkipped,
            if revision == after.revision {
                continue;
            }
        );
        if Place::end_of(revision) <= after {
            continue;
        }
        if examined >= PAGE_EXAMINED_MAX {
            return Feed { events, next, more: true, lost };
        }
        examined += 1;
        let (first, stream) = keys::number(row.bytes());
        let stream = keys::text(stream);
        if !request.has_stream(stream) || !is_visible(view, stream, filter) {
            next = Place::end_of(revision);
            continue;
        }
        // A revision appends to only one stream, so the range needs no search for its end.
        let from = keys::event_key(stream, first);
        let appended = view.range(keys::EVENTS, Bound::Included(&from), Bound::Unbounded);
        let appended = appended.take_while(|row| keys::event_place(*row).revision == revision);
        for event in appended.filter(|row| keys::event_place(*row) > after).map(keys::event) {
            if budget.is_full() {
                return Feed { events, next, more: true, lost };
            }
            examined += 1;
            next = event.place();
            if filter.has_type(event.event_type.as_deref()) {
                budget.take(stream.len() + event.data.len());
                events.push((stream.into(), event));
            }
        }
    }
    Feed { events, next: end, more: false, lost }
}

/// Returns whether a stream is not deleted, and has the filter's label.
fn is_visible(view: ShardView<'_>, stream: &str, filter: &Filter) -> bool {
    let has_label = |(label, value): &(String, String)| {
        view.get(keys::BY_LABEL, &keys::label_key(label, value, stream)).is_some()
    };
    view.get(keys::PURGES, stream.as_bytes()).is_none()
        && filter.label.as_ref().is_none_or(has_label)
}
