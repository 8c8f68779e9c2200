//! Events and their streams.

use std::collections::BTreeMap;

use quorate::events::{self, Head};
use serde::Serialize;

use crate::json::EncodedValue;

/// An event of a stream.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct Event {
    /// The number of the event in its stream, from 1.
    number: u64,
    /// The revision of the namespace at which the event was appended.
    revision: u64,
    /// The time of its append, in milliseconds since the Unix epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    time_ms: Option<u64>,
    #[serde(rename = "type", skip_serializing_if = "Option::is_none")]
    event_type: Option<String>,
    #[serde(flatten)]
    data: EncodedValue,
}

impl From<&events::Event> for Event {
    fn from(event: &events::Event) -> Self {
        let events::Event { number, revision, time_ms, .. } = *event;
        let (event_type, data) = (event.event_type.clone(), EncodedValue::of(&event.data));
        Self { number, revision, time_ms, event_type, data }
    }
}

/// The metadata of a stream.
#[derive(Debug, Serialize)]
#[cfg_attr(feature = "server", derive(utoipa::ToSchema))]
pub struct StreamHead {
    /// The number of the last event; 0 if there is none.
    last: u64,
    status: Option<String>,
    /// The log time at which the status was set.
    status_log_time_ms: Option<u64>,
    /// The time of the append that set the status, in milliseconds since the Unix epoch.
    #[serde(skip_serializing_if = "Option::is_none")]
    status_time_ms: Option<u64>,
    labels: BTreeMap<String, String>,
    /// The revision at which the stream was closed for the archive.
    #[serde(skip_serializing_if = "Option::is_none")]
    closed_revision: Option<u64>,
}

impl From<Head> for StreamHead {
    fn from(head: Head) -> Self {
        let closed_revision = head.closed_revision();
        let status_time_ms = head.status.as_ref().and_then(|it| it.time_ms);
        let Head { last, status, labels, .. } = head;
        let (status, status_log_time_ms) = status.map(|it| (it.name, it.since.as_ms())).unzip();
        Self { last, status, status_log_time_ms, status_time_ms, labels, closed_revision }
    }
}
