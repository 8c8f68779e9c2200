//! Appends to event streams, and reads them.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::State;
use axum::response::NoContent;
use quorate::events::limits::{APPEND_EVENTS_MAX, LABELS_MAX};
use quorate::events::{self, Append, Appended, Place, Saved, protocol};
use serde::{Deserialize, Serialize};
use serde_json::json;
use utoipa::ToSchema;

use super::binary::decode_value;
use super::body::{JsonBody, integer};
use super::bounded;
use super::params::{AtLeast, Freshness, Limit, Within, read_options};
use super::path::{NamePath, NamespacePath, OrgPath};
use super::query::{NUMBER_MAX, Query};
use crate::json::{EncodedValue, Event, StreamHead};
use crate::server::error::{ApiError, Code};
use crate::server::state::AppState;

/// An event to append. Give exactly one of `text` and `val`.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
struct NewEvent {
    /// The type, by which subscriptions select the event.
    #[serde(rename = "type")]
    event_type: Option<String>,
    /// The data as UTF-8.
    text: Option<String>,
    /// The data in base64.
    val: Option<String>,
}

#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct AppendRequest {
    /// Append only if this is the number of the stream's last event; 0 for a new stream.
    #[serde(default, deserialize_with = "integer")]
    expected: Option<u64>,
    #[serde(default, deserialize_with = "bounded::list::<APPEND_EVENTS_MAX, _, _>")]
    #[schema(max_items = 1000)]
    events: Vec<NewEvent>,
    /// The time of the events and the status, in milliseconds since the Unix epoch. If an event has
    /// a type, it defaults to the time of the node.
    #[serde(default, deserialize_with = "integer")]
    time_ms: Option<u64>,
    /// The new status of the stream. An empty one removes it.
    status: Option<String>,
    /// At most 32 labels to set. An empty value removes the label.
    #[serde(default, deserialize_with = "bounded::map::<LABELS_MAX, _>")]
    labels: BTreeMap<String, String>,
}

#[derive(Debug, Serialize, ToSchema)]
pub(super) struct EventsAppended {
    /// The number of the stream's last event.
    last: u64,
    /// The revision of the namespace.
    revision: u64,
}

/// Append events, and set the status and labels of the stream, atomically
#[utoipa::path(
    post,
    path = "/v1/ns/{org}/{ns}/streams/{name}",
    params(OrgPath, NamespacePath, NamePath, Within),
    request_body = AppendRequest,
    responses(
        (status = 200, description = "The events were appended.", body = EventsAppended),
        (status = 409, body = ApiError, description = "The last event is `details.last`. \
            `details.missed` has the first events after `expected`."),
    )
)]
pub(super) async fn append_events(
    State(state): State<AppState>,
    NamespacePath { ns }: NamespacePath,
    NamePath { name }: NamePath,
    query: Query,
    JsonBody(request): JsonBody<AppendRequest>,
) -> Result<Json<EventsAppended>, ApiError> {
    let store = state.node().event_store().clone().within(Within::finish(query)?);
    let mut append = Append::default();
    append.time_ms = request.time_ms;
    for NewEvent { event_type, text, val } in request.events {
        let data = decode_value(text, val)?;
        append = match event_type {
            Some(event_type) => append.typed_event(event_type, data),
            None => append.event(data),
        };
    }
    append.status = request.status;
    append.labels.extend(request.labels);
    match store.append(&ns, &name, request.expected, &append).await? {
        Appended::Done { last, revision } => Ok(Json(EventsAppended { last, revision })),
        Appended::Conflict { last, missed } => {
            let message =
                format!("the last event of stream {name:?} is {last}, not the expected one");
            let missed = json!(missed.iter().map(Event::from).collect::<Vec<_>>());
            Err(ApiError::new(Code::Conflict, message).with("last", last).with("missed", missed))
        }
    }
}

/// A part of a stream. More events follow if it ends before `last`.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct StreamPage {
    /// The revision of the namespace.
    revision: u64,
    #[serde(flatten)]
    head: StreamHead,
    /// The snapshot that replaces the events before `events`.
    snapshot: Option<Snapshot>,
    events: Vec<Event>,
}

#[derive(Debug, Serialize, ToSchema)]
struct Snapshot {
    /// The number of the last event that the snapshot covers.
    upto: u64,
    #[serde(flatten)]
    data: EncodedValue,
}

/// Read a stream
#[utoipa::path(
    get,
    path = "/v1/ns/{org}/{ns}/streams/{name}",
    params(
        OrgPath, NamespacePath, NamePath, Freshness, AtLeast, Within,
        ("after" = Option<u64>, Query, description = "The number of the last known event. With it, \
            the page has a snapshot only if the next event was trimmed."),
    ),
    responses((status = 200, body = StreamPage,
        description = "At most 1,000 events, and about 1 MiB. An unknown stream is empty."))
)]
pub(super) async fn read_stream(
    State(state): State<AppState>,
    NamespacePath { ns }: NamespacePath,
    NamePath { name }: NamePath,
    mut query: Query,
) -> Result<Json<StreamPage>, ApiError> {
    let after = query.number("after", 0..=NUMBER_MAX)?;
    // `EventStore::load` would collect all pages of the stream in the node's memory.
    let page = state.node().event_store().page(&ns, &name, after, read_options(query)?).await?;
    Ok(Json(StreamPage {
        revision: page.revision,
        head: page.head.into(),
        snapshot: page
            .snapshot
            .map(|it| Snapshot { upto: it.upto, data: EncodedValue::of(&it.data) }),
        events: page.events.iter().map(Event::from).collect(),
    }))
}

/// A snapshot. Give exactly one of `text` and `val`.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct SnapshotRequest {
    /// The number of the last event that the snapshot covers.
    #[serde(deserialize_with = "integer")]
    upto: u64,
    /// The snapshot as UTF-8.
    text: Option<String>,
    /// The snapshot in base64.
    val: Option<String>,
}

/// Store a snapshot of a stream
#[utoipa::path(
    put,
    path = "/v1/ns/{org}/{ns}/streams/{name}/snapshot",
    params(OrgPath, NamespacePath, NamePath, Within),
    request_body = SnapshotRequest,
    responses(
        (status = 204, description = "The snapshot was stored."),
        (status = 409, body = ApiError, description = "The stored snapshot covers more events, \
            `details.upto`; or the stream has fewer, `details.last`."),
    )
)]
pub(super) async fn save_snapshot(
    State(state): State<AppState>,
    NamespacePath { ns }: NamespacePath,
    NamePath { name }: NamePath,
    query: Query,
    JsonBody(SnapshotRequest { upto, text, val }): JsonBody<SnapshotRequest>,
) -> Result<NoContent, ApiError> {
    let store = state.node().event_store().clone().within(Within::finish(query)?);
    match store.save(&ns, &name, upto, &decode_value(text, val)?).await? {
        Saved::Done => Ok(NoContent),
        Saved::Older { upto } => {
            let message = format!("the stored snapshot is newer: it covers event {upto}");
            Err(ApiError::new(Code::Conflict, message).with("upto", upto))
        }
        Saved::Ahead { last } => {
            let message = format!("stream {name:?} has no event {upto}; its last one is {last}");
            Err(ApiError::new(Code::Conflict, message).with("last", last))
        }
    }
}

#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct TrimRequest {
    /// The `next` of the slowest reader of the feed. Later events are kept.
    #[schema(pattern = r"^[0-9]+\.[0-9]+$")]
    read: Option<String>,
}

#[derive(Debug, Serialize, ToSchema)]
pub(super) struct StreamTrimmed {
    /// The number of removed events.
    removed: u64,
    /// Whether more events can be removed. If so, repeat the request.
    more: bool,
}

/// Remove up to 1,000 events that the snapshot of a stream covers
#[utoipa::path(
    post,
    path = "/v1/ns/{org}/{ns}/streams/{name}/trim",
    params(OrgPath, NamespacePath, NamePath, Within),
    request_body = TrimRequest,
    responses((status = 200, description = "The events were removed.", body = StreamTrimmed))
)]
pub(super) async fn trim_stream(
    State(state): State<AppState>,
    NamespacePath { ns }: NamespacePath,
    NamePath { name }: NamePath,
    query: Query,
    JsonBody(TrimRequest { read }): JsonBody<TrimRequest>,
) -> Result<Json<StreamTrimmed>, ApiError> {
    let within = Within::finish(query)?;
    let read = read.as_deref().map_or(Ok(Place::END), parse_place)?;
    // One operation for each request, so that an error describes all of its effect.
    let trimmed = state.node().kv().call(&ns, protocol::TRIM, &(&name, read), within).await?;
    let (removed, more) = trimmed.answer;
    Ok(Json(StreamTrimmed { removed, more }))
}

/// Events of all streams of a namespace, in the order of their commits.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct FeedPage {
    events: Vec<FeedEvent>,
    /// The `after` of the next request.
    next: String,
    /// Whether more events follow already.
    more: bool,
    /// Whether events after `after` were removed, so that the reader has missed them.
    lost: bool,
}

#[derive(Debug, Serialize, ToSchema)]
pub(super) struct FeedEvent {
    stream: String,
    #[serde(flatten)]
    event: Event,
}

impl From<(String, events::Event)> for FeedEvent {
    fn from((stream, event): (String, events::Event)) -> Self {
        Self { stream, event: (&event).into() }
    }
}

/// Read the events of all streams
#[utoipa::path(
    get,
    path = "/v1/ns/{org}/{ns}/feed",
    params(
        OrgPath, NamespacePath, Limit, Freshness, AtLeast, Within,
        ("after" = Option<String>, Query, pattern = r"^[0-9]+\.[0-9]+$",
            description = "The `next` of the previous request."),
    ),
    responses((status = 200, description = "A page of about 1 MiB at most.", body = FeedPage))
)]
pub(super) async fn read_feed(
    State(state): State<AppState>,
    NamespacePath { ns }: NamespacePath,
    mut query: Query,
) -> Result<Json<FeedPage>, ApiError> {
    let after = query.text("after")?.as_deref().map(parse_place).transpose()?.unwrap_or_default();
    let Limit { limit } = Limit::take(&mut query)?;
    let feed = state.node().event_store().feed(&ns, after, limit, read_options(query)?).await?;
    let events = feed.events.into_iter().map(FeedEvent::from).collect();
    Ok(Json(FeedPage { events, next: place_text(feed.next), more: feed.more, lost: feed.lost }))
}

pub(super) fn place_text(place: Place) -> String {
    format!("{}.{}", place.revision, place.number)
}

pub(super) fn parse_place(text: &str) -> Result<Place, ApiError> {
    let place = text.split_once('.').and_then(|(revision, number)| {
        Some(Place { revision: revision.parse().ok()?, number: number.parse().ok()? })
    });
    place.ok_or_else(|| {
        ApiError::refused(format!("{text:?} is no position in the feed; write REVISION.NUMBER"))
    })
}
