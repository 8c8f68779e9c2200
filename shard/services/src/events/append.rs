//! Appends to a stream and updates the indexes.

use std::ops::Bound;
use std::time::SystemTime;

use bytes::Bytes;
use quorate_shard::envelope::{self, Bounded};
use quorate_shard::{Refusal, ShardContext, Update};
use serde_bytes::Bytes as ByteString;

use crate::events::keys::{self, check_name};
use crate::events::limits::{APPEND_EVENTS_MAX, LABELS_MAX, MISSED_BYTES_MAX, TIME_MS_MAX};
use crate::events::{Appended, Event, Head, Status, heads, removals};

/// The events, status and labels of one atomic append.
///
/// ```
/// use quorate_services::events::Append;
///
/// let paid = Append::default().event("paid").status("to be sent").label("customer", "ann");
/// ```
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Append {
    /// The events to append, in order. May be empty.
    pub events: Vec<Bytes>,
    /// The stream's new status. Setting the same status again resets its timestamp, and an empty
    /// status removes it.
    pub status: Option<String>,
    /// The labels to set, with their values. An empty value removes the label. Other labels are
    /// unchanged.
    pub labels: Vec<(String, String)>,
    /// The [time](Self::at) of the events and the status, in milliseconds since the Unix epoch.
    pub time_ms: Option<u64>,
    /// The types of the first events. An empty one stands for none.
    types: Vec<String>,
}

impl Append {
    /// Adds an event.
    #[must_use]
    pub fn event(mut self, data: impl Into<Bytes>) -> Self {
        self.events.push(data.into());
        self
    }

    /// Adds an event with a type, by which subscriptions can select it. An empty type means none.
    ///
    /// The append gets the current time, unless it has one.
    #[must_use]
    pub fn typed_event(mut self, event_type: impl Into<String>, data: impl Into<Bytes>) -> Self {
        self.types.resize(self.events.len(), String::new());
        self.types.push(event_type.into());
        self.time_ms.get_or_insert_with(|| unix_ms(SystemTime::now()));
        self.event(data)
    }

    /// Sets the calendar time of the events and the status. A time before 1970 is raised to 1970.
    ///
    /// The time is part of the operation, so all nodes store the same. It does not order events.
    #[must_use]
    pub fn at(mut self, time: SystemTime) -> Self {
        self.time_ms = Some(unix_ms(time));
        self
    }

    /// Sets the status.
    #[must_use]
    pub fn status(mut self, status: impl Into<String>) -> Self {
        self.status = Some(status.into());
        self
    }

    /// Sets a label.
    #[must_use]
    pub fn label(mut self, label: impl Into<String>, value: impl Into<String>) -> Self {
        self.labels.push((label.into(), value.into()));
        self
    }

    /// Returns whether the append has no events, status or labels.
    pub fn is_empty(&self) -> bool {
        self.events.is_empty() && self.status.is_none() && self.labels.is_empty()
    }

    /// Returns the type and the data of each event.
    pub(crate) fn typed_events(&self) -> impl Iterator<Item = (&str, &Bytes)> {
        let types = self.types.iter().map(String::as_str).chain(std::iter::repeat(""));
        types.zip(&self.events)
    }

    /// Returns the events as a stream has them, if they follow number `after` at `revision`.
    pub(crate) fn stored(&self, after: u64, revision: u64) -> impl Iterator<Item = Event> {
        self.typed_events().zip(after + 1..).map(move |((event_type, data), number)| Event {
            number,
            revision,
            data: data.clone(),
            time_ms: self.time_ms,
            event_type: self.time_ms.filter(|_| !event_type.is_empty()).map(|_| event_type.into()),
        })
    }

    /// Checks the limits on events and labels per append.
    pub(crate) fn check(&self) -> Result<(), Refusal> {
        let (events, labels) = (self.events.len() as u64, self.labels.len() as u64);
        Refusal::at_most("number of events", events, APPEND_EVENTS_MAX as u64)?;
        Refusal::at_most("number of labels", labels, LABELS_MAX as u64)
    }
}

fn unix_ms(time: SystemTime) -> u64 {
    let since_epoch = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since_epoch.as_millis()).unwrap_or(u64::MAX)
}

type Labels<'a> = Bounded<(&'a str, &'a str), LABELS_MAX>;

type Events<T> = Bounded<T, APPEND_EVENTS_MAX>;

/// The body of an append without its events, with names borrowed from the frame.
struct Request<'a> {
    stream: &'a str,
    expected: Option<u64>,
    as_of: Option<u64>,
    time_ms: Option<u64>,
    status: Option<&'a str>,
    labels: Labels<'a>,
}

pub(crate) fn append(body: &[u8], context: &mut ShardContext<'_>) -> Result<Appended, Refusal> {
    let (stream, expected, events, status, labels): (_, _, Events<&ByteString>, _, _) =
        envelope::decode_body(body)?;
    let request = Request { stream, expected, as_of: None, time_ms: None, status, labels };
    apply(request, events.0.into_iter().map(|data| ("", data)), context)
}

pub(crate) fn append_timed(
    body: &[u8],
    context: &mut ShardContext<'_>,
) -> Result<Appended, Refusal> {
    let (stream, expected, as_of, time_ms, events, status, labels): (_, _, _, _, Events<_>, _, _) =
        envelope::decode_body(body)?;
    // This text is hashed into the history and must not change.
    Refusal::at_most("time in milliseconds since 1970", time_ms, TIME_MS_MAX)?;
    let request = Request { stream, expected, as_of, time_ms: Some(time_ms), status, labels };
    apply(request, events.0.into_iter(), context)
}

fn apply<'a>(
    Request { stream, expected, as_of, time_ms, status, labels }: Request<'_>,
    events: impl ExactSizeIterator<Item = (&'a str, &'a ByteString)>,
    context: &mut ShardContext<'_>,
) -> Result<Appended, Refusal> {
    let mut head = heads::read_open(context, stream)?;
    if let Some(expected) = expected {
        if expected > 0 && as_of.is_some_and(|at| heads::is_replaced(context, &head, at)) {
            return Ok(Appended::Conflict { last: head.last, missed: Vec::new() });
        }
        if expected != head.last {
            let missed = missed(context, stream, expected, time_ms.is_some());
            return Ok(Appended::Conflict { last: head.last, missed });
        }
    }

    let revision = context.revision();
    if events.len() > 0 {
        if head.last == 0 && removals::has_any(context) {
            head.lifecycle.created = revision;
        }
        let first = (head.last + 1).to_be_bytes();
        context.put(keys::FEED, &revision.to_be_bytes(), None, &[&first, stream.as_bytes()])?;
    }
    for (event_type, data) in events {
        head.last += 1;
        let key = keys::event_key(stream, head.last);
        let Some(time_ms) = time_ms else {
            context.put(keys::EVENTS, &key, None, &[&revision.to_be_bytes(), data])?;
            continue;
        };
        if !event_type.is_empty() {
            check_name(event_type)?;
        }
        let (revision, time) = ((revision | keys::TIMED).to_be_bytes(), time_ms.to_be_bytes());
        context.put(
            keys::EVENTS,
            &key,
            None,
            &[&revision, &time, event_type.as_bytes(), &[0], data],
        )?;
    }
    if let Some(status) = status {
        set_status(context, stream, &mut head, status, time_ms)?;
    }
    for (label, value) in labels.0 {
        set_label(context, stream, &mut head, label, value)?;
    }
    let labels = head.labels.len() as u64;
    // This text is hashed into the history and must not change.
    Refusal::at_most("number of labels of the stream", labels, LABELS_MAX as u64)?;
    heads::write(context, stream, &head)?;
    Ok(Appended::Done { last: head.last, revision: context.revision_reached() })
}

/// Returns the events after `expected`, as many as fit in a reply that a session retains.
fn missed(context: &ShardContext<'_>, stream: &str, expected: u64, is_timed: bool) -> Vec<Event> {
    /// Maximum encoded size of an event without its time, type and data.
    const EVENT_BYTES: usize = 24;
    /// Maximum encoded size of a time and of the length of a type.
    const TIMED_BYTES: usize = 12;
    let from = keys::event_key(stream, expected);
    let to = keys::event_key(stream, u64::MAX);
    let mut budget = MISSED_BYTES_MAX;
    let rows = context.range(keys::EVENTS, Bound::Excluded(&from), Bound::Included(&to));
    let events = rows.map(keys::event).map(|mut event| {
        // An append without a time gets events without times and types. The reply is part of the
        // history hash, so it must keep the encoding that old logs were hashed with.
        if !is_timed {
            (event.time_ms, event.event_type) = (None, None);
        }
        event
    });
    let fits = |event: &Event| {
        let timed = event.time_ms.map_or(0, |_| TIMED_BYTES);
        let event_type = event.event_type.as_ref().map_or(0, String::len);
        let left = budget.checked_sub(EVENT_BYTES + timed + event_type + event.data.len());
        budget = left.unwrap_or(0);
        left.is_some()
    };
    let missed: Vec<_> = events.take_while(fits).collect();
    // Trimming removes the oldest events, so a gap can only precede the first event.
    let follows = missed.first().is_some_and(|event| event.number == expected + 1);
    if follows { missed } else { Vec::new() }
}

/// Sets a stream's status. Removes the old index row first, to free space for the new one.
pub(crate) fn set_status(
    context: &mut ShardContext<'_>,
    stream: &str,
    head: &mut Head,
    name: &str,
    time_ms: Option<u64>,
) -> Result<(), Refusal> {
    if let Some(Status { name, since, .. }) = head.status.take() {
        context.remove(keys::BY_STATUS, &keys::status_key(&name, since, stream));
    }
    if !name.is_empty() {
        check_name(name)?;
        let since = context.log_time();
        context.put(keys::BY_STATUS, &keys::status_key(name, since, stream), None, &[])?;
        head.status = Some(Status { name: name.into(), since, time_ms });
    }
    Ok(())
}

pub(crate) fn set_label(
    context: &mut ShardContext<'_>,
    stream: &str,
    head: &mut Head,
    label: &str,
    value: &str,
) -> Result<(), Refusal> {
    check_name(label)?;
    if head.labels.get(label).map_or("", String::as_str) == value {
        return Ok(());
    }
    if let Some(before) = head.labels.remove(label) {
        context.remove(keys::BY_LABEL, &keys::label_key(label, &before, stream));
        count(context, label, &before, -1)?;
    }
    if !value.is_empty() {
        check_name(value)?;
        context.put(keys::BY_LABEL, &keys::label_key(label, value, stream), None, &[])?;
        count(context, label, value, 1)?;
        head.labels.insert(label.into(), value.into());
    }
    Ok(())
}

/// Adjusts the number of streams that have a label value.
fn count(
    context: &mut ShardContext<'_>,
    label: &str,
    value: &str,
    change: i64,
) -> Result<(), Refusal> {
    let key = keys::named(label, value.as_bytes());
    context.update(keys::LABEL_VALUES, &key, |row, new| {
        let count = row.map_or(0, |row| keys::number(row.bytes()).0);
        match count.saturating_add_signed(change) {
            0 => Ok(Update::Remove),
            count => {
                new.append(&count.to_be_bytes());
                Ok(Update::Put)
            }
        }
    })
}
