//! Subscriptions to event streams, as server-sent events.

use std::time::Duration;

use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::Response;
use axum::response::sse::{Event, Sse};
use futures_util::{StreamExt as _, stream};
use quorate::events::{Filter, Place, Start, Subscription, SubscriptionError};
use serde::Serialize;
use tokio::time::{Instant, sleep};
use utoipa::ToSchema;

use super::params::Within;
use super::path::{NamespacePath, OrgPath};
use super::query::Query;
use super::sse::{LAST_EVENT_ID, last_event, unbuffered};
use super::streams::{FeedEvent, parse_place, place_text};
use crate::server::error::ApiError;
use crate::server::state::AppState;

/// How often a subscription without events reports its position.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// The pause after the node has failed to confirm that it is up to date.
const STALE_PAUSE: Duration = Duration::from_secs(1);

/// The parameters that select events.
#[derive(Debug, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
pub(super) struct Selection {
    /// Only the events of this stream.
    stream: Option<String>,
    /// Only streams whose names start with this text.
    prefix: Option<String>,
    /// Only events of this type. Can be repeated.
    #[param(rename = "type", value_type = Option<Vec<String>>, max_items = 8)]
    event_types: Vec<String>,
    /// Only streams that have this label.
    label: Option<String>,
    /// The value of that label.
    value: Option<String>,
    /// A position such as `12.3`, or `now`. The default is the oldest event.
    #[param(pattern = r"^(now|[0-9]+\.[0-9]+)$")]
    after: Option<String>,
}

impl Selection {
    pub(super) fn take(query: &mut Query) -> Result<(Filter, Start), ApiError> {
        let mut selection = Self {
            stream: query.text("stream")?,
            prefix: query.text("prefix")?,
            event_types: Vec::new(),
            label: query.text("label")?,
            value: query.text("value")?,
            after: query.text("after")?,
        };
        while let Some(event_type) = query.text("type")? {
            selection.event_types.push(event_type);
        }
        selection.parse()
    }

    fn parse(self) -> Result<(Filter, Start), ApiError> {
        if self.label.is_some() != self.value.is_some() {
            return Err(ApiError::refused("give `label` and `value` together"));
        }
        let mut filter = Filter::default().prefix(self.prefix.unwrap_or_default());
        filter.stream = self.stream;
        filter.event_types = self.event_types;
        filter.label = self.label.zip(self.value);
        let start = match self.after.as_deref() {
            None => Start::Oldest,
            Some("now") => Start::Now,
            Some(place) => Start::After(parse_place(place)?),
        };
        Ok((filter, start))
    }
}

/// The `data` of a server-sent event. Its `kind` is also the name of the event.
#[derive(Debug, Serialize, ToSchema)]
#[serde(tag = "kind", rename_all = "snake_case")]
#[schema(as = SubscriptionMessage)]
enum Message {
    /// An event was committed.
    Event {
        #[serde(flatten)]
        event: FeedEvent,
    },
    /// The position has advanced without events.
    Progress,
    /// The node cannot confirm that it is up to date. Wait, or use another node.
    Stale {
        /// The cause. The wording may change.
        message: String,
    },
    /// Events were removed before they were sent. The subscription continues with the others.
    Lost,
}

impl Message {
    fn at(self, position: Place) -> Result<Event, axum::Error> {
        let name = match self {
            Self::Event { .. } => "event",
            Self::Progress => "progress",
            Self::Stale { .. } => "stale",
            Self::Lost => "lost",
        };
        Event::default().id(place_text(position)).event(name).json_data(self)
    }
}

/// Subscribe to the events of streams
///
/// Every event arrives once and in order. The response ends when the node stops; resume on any node
/// with the last id.
#[utoipa::path(
    get,
    path = "/v1/ns/{org}/{ns}/subscribe",
    params(
        OrgPath, NamespacePath, Selection, Within,
        ("Last-Event-ID" = Option<String>, Header, pattern = r"^([0-9]+\.[0-9]+)?$",
            description = "Like `after`, which it overrides."),
    ),
    responses((status = 200, body = Message, content_type = "text/event-stream",
        description = "Server-sent events. The schema is that of one event."))
)]
pub(super) async fn subscribe(
    State(state): State<AppState>,
    NamespacePath { ns }: NamespacePath,
    headers: HeaderMap,
    mut query: Query,
) -> Result<Response, ApiError> {
    let (filter, mut start) = Selection::take(&mut query)?;
    if let Some(id) = headers.get(LAST_EVENT_ID).filter(|id| !id.is_empty()) {
        start = Start::After(parse_place(&String::from_utf8_lossy(id.as_bytes()))?);
    }
    let store = state.node().event_store().clone().within(Within::finish(query)?);
    let subscription = store.subscribe(&ns, filter, start).await?;
    // The first id lets a client that started now resume without a gap.
    let first = Message::Progress.at(subscription.position());
    let pages = stream::unfold(Some(subscription), async |subscription| {
        let mut subscription = subscription?;
        match next(&mut subscription).await {
            Ok(messages) => Some((messages, Some(subscription))),
            Err(SubscriptionError::Read(error)) => Some((vec![last_event(&error.into())?], None)),
            Err(_) => None,
        }
    });
    let messages = stream::iter([first]).chain(pages.flat_map(stream::iter));
    Ok(unbuffered(Sse::new(messages.take_until(state.closing()))))
}

async fn next(
    subscription: &mut Subscription,
) -> Result<Vec<Result<Event, axum::Error>>, SubscriptionError> {
    let progress_at = Instant::now() + PROGRESS_INTERVAL;
    let message = loop {
        match subscription.poll(progress_at.saturating_duration_since(Instant::now())).await {
            Ok(batch) if !batch.events.is_empty() => {
                let messages = batch.events.into_iter().map(|named| {
                    let position = named.1.place();
                    Message::Event { event: named.into() }.at(position)
                });
                return Ok(messages.collect());
            }
            Ok(_) if Instant::now() < progress_at => {}
            Ok(_) => break Message::Progress,
            Err(SubscriptionError::Lost) => break Message::Lost,
            Err(error) if error.is_transient() => {
                sleep(STALE_PAUSE).await;
                break Message::Stale { message: error.to_string() };
            }
            Err(error) => return Err(error),
        }
    };
    Ok(vec![message.at(subscription.position())])
}
