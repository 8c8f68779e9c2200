//! The specification of one event stream.

use std::collections::BTreeMap;

use bytes::Bytes;
use quorate_services::events::{Filter, Place};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Event {
    pub(super) place: Place,
    pub(super) data: Bytes,
    pub(super) time_ms: Option<u64>,
    pub(super) event_type: Option<String>,
}

impl Event {
    /// Converts an event that a node has returned.
    pub(super) fn of(event: &quorate_services::events::Event) -> Self {
        let (data, event_type) = (event.data.clone(), event.event_type.clone());
        Self { place: event.place(), data, time_ms: event.time_ms, event_type }
    }

    /// Returns the event with all fields, or as the conflict of an append without a time shows it.
    pub(super) fn shown(&self, is_full: bool) -> Self {
        match is_full {
            true => self.clone(),
            false => Self { time_ms: None, event_type: None, ..self.clone() },
        }
    }

    /// Returns whether a filter selects this event of `stream`, leaving labels aside.
    pub(super) fn is_selected(&self, filter: &Filter, stream: &str) -> bool {
        let has_type = self.event_type.as_ref().is_some_and(|it| filter.event_types.contains(it));
        selects_stream(filter, stream) && (filter.event_types.is_empty() || has_type)
    }
}

pub(super) fn selects_stream(filter: &Filter, stream: &str) -> bool {
    stream.starts_with(&filter.prefix) && filter.stream.as_ref().is_none_or(|it| it == stream)
}

/// Returns the position after all events of a revision.
pub(super) const fn end_of(revision: u64) -> Place {
    Place { revision, number: u64::MAX }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Status {
    pub(super) name: String,
    /// The log time at which it was set.
    pub(super) since: u64,
    pub(super) time_ms: Option<u64>,
}

/// The archive job of a closed stream.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Job {
    /// The service chooses the revision, so it is unknown until a reply or a query shows it.
    pub(super) revision: Option<u64>,
    pub(super) leased_until: Option<u64>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Stream {
    pub(super) last: u64,
    /// The revision of its first event.
    pub(super) created: u64,
    /// The events that are not trimmed.
    pub(super) events: Vec<Event>,
    /// The number of the last event in the snapshot, and its data.
    pub(super) snapshot: Option<(u64, Bytes)>,
    pub(super) status: Option<Status>,
    pub(super) labels: BTreeMap<String, String>,
    pub(super) job: Option<Job>,
}

impl Stream {
    pub(super) fn exists(&self) -> bool {
        self.last > 0 || self.status.is_some() || !self.labels.is_empty()
    }

    /// Returns the events after this number, or `None` if some of them are trimmed.
    pub(super) fn events_after(&self, number: u64) -> Option<&[Event]> {
        let count = self.last.saturating_sub(number) as usize;
        self.events.len().checked_sub(count).map(|first| &self.events[first..])
    }
}
