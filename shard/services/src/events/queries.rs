//! Paginated queries over a namespace's streams.

use std::ops::Bound;

use bytes::Bytes;
use quorate_shard::{Refusal, RowView, ShardView, envelope};
use serde_bytes::Bytes as ByteString;

use crate::events::keys::{self, check_name};
use crate::events::limits::{PAGE_BYTES_MAX, PAGE_ITEMS_MAX};
use crate::events::{History, LabelValue, Page, PageToken, Stream};

/// The remaining capacity of a page.
pub(crate) struct PageBudget {
    items: usize,
    bytes: usize,
}

impl PageBudget {
    pub(crate) fn new(items_max: u64) -> Self {
        let items = usize::try_from(items_max).unwrap_or(PAGE_ITEMS_MAX);
        Self { items: items.clamp(1, PAGE_ITEMS_MAX), bytes: PAGE_BYTES_MAX }
    }

    pub(crate) fn is_full(&self) -> bool {
        self.items == 0 || self.bytes == 0
    }

    /// Counts one item. The last item may exceed the byte budget, so every page makes progress.
    pub(crate) fn take(&mut self, bytes: usize) {
        self.items -= 1;
        self.bytes = self.bytes.saturating_sub(bytes);
    }
}

pub(crate) fn load(body: &[u8], view: ShardView<'_>) -> Result<History, Refusal> {
    let (stream, mut after, wants_snapshot): (&str, u64, bool) = envelope::decode_body(body)?;
    check_name(stream)?;
    let mut head = keys::head(view.get(keys::STREAMS, stream.as_bytes()));
    if head.last > 0 {
        // A client must not build on what it read before a jump, which may have undone events.
        head.lifecycle.created = head.lifecycle.created.max(view.revision_floor());
    }
    // A deleted stream has no head, but may still have events.
    let to = keys::event_key(stream, head.last);
    let events_after = |after| {
        let from = keys::event_key(stream, after);
        view.range(keys::EVENTS, Bound::Excluded(&from), Bound::Included(&to)).map(keys::event)
    };
    let next = events_after(after).next();
    let has_gap = after < head.last && next.is_none_or(|event| event.number > after + 1);
    let mut budget = PageBudget::new(u64::MAX);
    let snapshot = view.get(keys::SNAPSHOTS, stream.as_bytes()).map(keys::snapshot);
    let snapshot = snapshot.filter(|found| found.upto > after && (wants_snapshot || has_gap));
    if let Some(snapshot) = &snapshot {
        after = snapshot.upto;
        budget.take(snapshot.data.len());
    }
    let mut events = Vec::new();
    for event in events_after(after) {
        if budget.is_full() {
            break;
        }
        budget.take(event.data.len());
        events.push(event);
    }
    Ok(History { revision: view.revision(), head, snapshot, events })
}

/// The paging arguments of a list query: the page token and the item limit.
type Paging<'a> = (Option<&'a ByteString>, u64);

pub(crate) fn by_prefix(body: &[u8], view: ShardView<'_>) -> Result<Page<Stream>, Refusal> {
    let (prefix, paging): (&str, Paging<'_>) = envelope::decode_body(body)?;
    Ok(page(view, keys::STREAMS, prefix.as_bytes(), paging, |rest, _| {
        stream(view, &[prefix.as_bytes(), rest].concat())
    }))
}

pub(crate) fn by_status(body: &[u8], view: ShardView<'_>) -> Result<Page<Stream>, Refusal> {
    let (status, paging): (&str, Paging<'_>) = envelope::decode_body(body)?;
    check_name(status)?;
    Ok(page(view, keys::BY_STATUS, &keys::named(status, &[]), paging, |rest, _| {
        stream(view, keys::number(rest).1)
    }))
}

pub(crate) fn by_label(body: &[u8], view: ShardView<'_>) -> Result<Page<Stream>, Refusal> {
    let (label, value, paging): (&str, &str, Paging<'_>) = envelope::decode_body(body)?;
    check_name(label)?;
    check_name(value)?;
    let prefix = keys::label_key(label, value, "");
    Ok(page(view, keys::BY_LABEL, &prefix, paging, |rest, _| stream(view, rest)))
}

pub(crate) fn label_values(body: &[u8], view: ShardView<'_>) -> Result<Page<LabelValue>, Refusal> {
    let (label, paging): (&str, Paging<'_>) = envelope::decode_body(body)?;
    check_name(label)?;
    Ok(page(view, keys::LABEL_VALUES, &keys::named(label, &[]), paging, |rest, row| {
        let (streams, _) = keys::number(row.bytes());
        (LabelValue { value: keys::text(rest).into(), streams }, rest.len())
    }))
}

/// Returns a stream's list item and its size in bytes.
fn stream(view: ShardView<'_>, name: &[u8]) -> (Stream, usize) {
    let row = view.get(keys::STREAMS, name);
    let bytes = name.len() + row.map_or(0, |row| row.bytes().len());
    (Stream { name: keys::text(name).into(), head: keys::head(row) }, bytes)
}

/// Returns a page of the rows whose keys start with `prefix`, in key order. `item` receives the key
/// without the prefix.
fn page<T>(
    view: ShardView<'_>,
    table: u8,
    prefix: &[u8],
    (after, items_max): Paging<'_>,
    item: impl Fn(&[u8], RowView<'_>) -> (T, usize),
) -> Page<T> {
    let from = [prefix, after.map_or(&[][..], |after| after)].concat();
    let from =
        if after.is_some() { Bound::Excluded(&from[..]) } else { Bound::Included(&from[..]) };
    let mut budget = PageBudget::new(items_max);
    let (mut items, mut last, mut next) = (Vec::new(), None, None);
    for (key, row) in view.range(table, from, Bound::Unbounded) {
        let Some(rest) = key.strip_prefix(prefix) else { break };
        if budget.is_full() {
            next = last.map(|last| PageToken(Bytes::copy_from_slice(last)));
            break;
        }
        let (item, bytes) = item(rest, row);
        budget.take(bytes);
        items.push(item);
        last = Some(rest);
    }
    Page { revision: view.revision(), items, next }
}
