//! Compares a node's answers to the queries about events with the model.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_services::events::limits::PAGE_ITEMS_MAX;
use quorate_services::events::protocol::{self, Follow};
use quorate_services::events::{ArchiveQueue, Feed, Group, Head, History, LabelValue, Page};
use quorate_shard::{Shards, envelope};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::clients::{self, GROUP, LABEL, PREFIX, STATUSES, STREAMS, VALUES, pick};
use super::model::EventModel;
use super::stream::{Event, Status, Stream, end_of, selects_stream};
use crate::services::wire::{ask, check_equal};
use crate::violation::{Checked, violation};

/// The paging arguments for a whole list.
const ALL: (Option<Bytes>, u64) = (None, 1000);

/// Sends a query, either bare or inside of [`protocol::FULL`].
pub(super) fn ask_as<T: DeserializeOwned>(
    node: &Shards,
    is_full: bool,
    kind: u16,
    body: &impl Serialize,
) -> Checked<T> {
    if !is_full {
        return ask(node, kind, body);
    }
    let mut encoded = Vec::new();
    envelope::write_body(&mut encoded, body);
    ask(node, protocol::FULL, &(kind, Bytes::from(encoded)))
}

pub(super) fn compare(model: &EventModel, node: &Shards, rng: &mut fastrand::Rng) -> Checked {
    compare_stream(model, node, rng)?;
    compare_list(model, node, rng)?;
    compare_feed(model, node, rng)?;
    compare_consumers(model, node)
}

fn compare_head(found: &Head, stream: &Stream) -> Checked {
    let status = found.status.as_ref().map(|it| Status {
        name: it.name.clone(),
        since: it.since.as_ms(),
        time_ms: it.time_ms,
    });
    let closed = stream.job.and_then(|job| job.revision);
    check_equal(
        "the head",
        (found.last, status, &found.labels, found.closed_revision()),
        (stream.last, stream.status.clone(), &stream.labels, closed),
    )
}

fn compare_stream(model: &EventModel, node: &Shards, rng: &mut fastrand::Rng) -> Checked {
    let (name, wants_snapshot, is_full) = (pick(rng, &STREAMS), rng.bool(), rng.u8(..4) > 0);
    let stream = model.stream(name);
    let after = match rng.u8(..8) {
        0 => 0,
        _ => stream.last.saturating_sub(rng.u64(..20)),
    };
    let found: History = ask_as(node, is_full, protocol::LOAD, &(name, after, wants_snapshot))?;
    check_equal("the revision", found.revision, model.revision)?;
    compare_head(&found.head, &stream)?;
    let needs_snapshot = wants_snapshot || stream.events_after(after).is_none();
    let snapshot = stream.snapshot.clone().filter(|(upto, _)| needs_snapshot && *upto > after);
    check_equal("the snapshot", &found.snapshot.map(|it| (it.upto, it.data)), &snapshot)?;
    let after = snapshot.as_ref().map_or(after, |(upto, _)| *upto);
    let events = stream.events_after(after).expect("a snapshot covers all trimmed events");
    let page = events.iter().take(PAGE_ITEMS_MAX - usize::from(snapshot.is_some()));
    let expected: Vec<_> = page.cloned().collect();
    check_equal(name, found.events.iter().map(Event::of).collect(), expected)
}

fn compare_list(model: &EventModel, node: &Shards, rng: &mut fastrand::Rng) -> Checked {
    let mut expected: Vec<_> = model.streams.iter().filter(|(_, it)| it.exists()).collect();
    let found: Page<quorate_services::events::Stream> = match rng.u8(..4) {
        0 => {
            expected.retain(|(name, _)| name.starts_with(PREFIX));
            ask_as(node, true, protocol::BY_PREFIX, &(PREFIX, ALL))?
        }
        1 => {
            let status = STATUSES[0];
            expected.retain(|(_, it)| it.status.as_ref().is_some_and(|it| it.name == status));
            expected.sort_by_key(|(_, it)| it.status.as_ref().map(|status| status.since));
            ask_as(node, true, protocol::BY_STATUS, &(status, ALL))?
        }
        2 => {
            expected.retain(|(_, it)| has_label(it));
            ask_as(node, true, protocol::BY_LABEL, &(LABEL, VALUES[0], ALL))?
        }
        _ => return compare_label_values(model, node),
    };
    let names: Vec<_> = found.items.iter().map(|it| &it.name).collect();
    check_equal("the list of streams", names, expected.iter().map(|(name, _)| *name).collect())?;
    let mut heads = found.items.iter().zip(expected);
    heads.try_for_each(|(found, (_, stream))| compare_head(&found.head, stream))
}

fn has_label(stream: &Stream) -> bool {
    stream.labels.get(LABEL).is_some_and(|value| value == VALUES[0])
}

fn compare_label_values(model: &EventModel, node: &Shards) -> Checked {
    let mut expected = BTreeMap::new();
    for value in model.streams.values().filter_map(|stream| stream.labels.get(LABEL)) {
        *expected.entry(value).or_default() += 1;
    }
    let page: Page<LabelValue> = ask(node, protocol::LABEL_VALUES, &(LABEL, ALL))?;
    let found = page.items.iter().map(|it| (&it.value, it.streams)).collect();
    check_equal::<Vec<_>>("the list of values", found, expected.into_iter().collect())
}

fn compare_feed(model: &EventModel, node: &Shards, rng: &mut fastrand::Rng) -> Checked {
    let (after, max, mut filter) =
        (clients::place(model, rng), rng.u64(1..20), clients::filter(rng));
    if rng.u8(..8) == 0 {
        filter = filter.label(LABEL, VALUES[0]);
    }
    let mut expected = Vec::new();
    for (name, stream) in
        model.streams.iter().filter(|(_, it)| filter.label.is_none() || has_label(it))
    {
        let events =
            stream.events.iter().filter(|it| it.place > after && it.is_selected(&filter, name));
        expected.extend(events.take(max as usize + 1).map(|event| (name, event.clone())));
    }
    expected.sort_by_key(|(_, event)| event.place);
    let unread = expected.get(max as usize).map(|(_, event)| event.place);
    expected.truncate(max as usize);

    let request = Follow { after, max, filter, partitions: u32::MAX, since: 0 };
    let (feed, _): (Feed, u64) = ask(node, protocol::FOLLOW, &request)?;
    let found: Vec<_> = feed.events.iter().map(|(name, event)| (name, Event::of(event))).collect();
    check_equal("the feed", &found, &expected)?;
    let is_in_range = match feed.more {
        true => {
            found.last().is_some_and(|(_, it)| it.place <= feed.next)
                && unread.is_none_or(|it| it > feed.next)
        }
        false => unread.is_none() && feed.next == end_of(model.revision),
    };
    if !is_in_range {
        return violation(format!("the feed continues at {:?}, with {unread:?} unread", feed.next));
    }
    // The service may also report the loss of an event that the filter excludes.
    let mut missed = model.newest_removed.iter().filter(|(_, place)| **place > after);
    let is_right = match feed.lost {
        true => missed.next().is_some(),
        false => !missed.any(|(name, _)| selects_stream(&request.filter, name)),
    };
    if is_right { Ok(()) } else { violation(format!("`lost` is {} after {after:?}", feed.lost)) }
}

fn compare_consumers(model: &EventModel, node: &Shards) -> Checked {
    let queue: ArchiveQueue = ask(node, protocol::ARCHIVE_QUEUE, &())?;
    let jobs = || model.streams.values().filter_map(|stream| stream.job);
    let leased = jobs().filter(|job| job.leased_until.is_some()).count() as u64;
    let is_ready = model.streams.keys().any(|name| model.is_ready(name));
    let found = (queue.streams, queue.leased, queue.is_ready);
    check_equal("the archive queue", found, (jobs().count() as u64, leased, is_ready))?;

    let groups: Vec<Group> = ask(node, protocol::GROUPS, &())?;
    let found = groups.iter().map(|it| (it.name.as_str(), it.members as usize, Some(&it.position)));
    let expected = model.group.iter().map(|it| (GROUP, it.members.len(), it.handled.iter().min()));
    check_equal("the list of groups", found.collect::<Vec<_>>(), expected.collect())
}
