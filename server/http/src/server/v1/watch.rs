//! Watches, as server-sent events.

use std::time::Duration;

use axum::extract::State;
use axum::http::HeaderMap;
use axum::response::Response;
use axum::response::sse::{Event, Sse};
use futures_util::{StreamExt as _, stream};
use quorate::access::Right;
use quorate::watch::{Watch, WatchCursor, WatchError, WatchOptions};

use super::params::Within;
use super::path::{NamespacePath, OrgPath};
use super::query::Query;
use super::sse::{LAST_EVENT_ID, last_event, unbuffered};
use crate::json::{WatchEvent, WatchEventKind as Kind};
use crate::server::error::{ApiError, Code};
use crate::server::state::AppState;

/// How long a watch may take to catch up when the server closes. Connections get two seconds.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

/// Watch the changes of keys
///
/// Every change arrives once and in order. The stream ends when the node stops; resume on any node
/// with the id of the last event.
#[utoipa::path(
    get,
    path = "/v1/ns/{org}/{ns}/watch",
    params(
        OrgPath, NamespacePath, Within,
        ("prefix" = Option<String>, Query, description = "Only keys that start with these bytes."),
        ("from" = Option<u64>, Query,
            description = "The revision of the first changes. Without it, the watch starts now."),
        ("after" = Option<String>, Query, pattern = "^[0-9]{1,18}(\\.[1-9][0-9]{0,8})?$",
            description = "A cursor from a watch with the same prefix. It overrides `from`."),
        ("Last-Event-ID" = Option<String>, Header,
            pattern = "^([0-9]{1,18}(\\.[1-9][0-9]{0,8})?)?$",
            description = "Like `after`, which it overrides."),
        ("progress_ms" = Option<u64>, Query, minimum = 100, maximum = 60_000,
            description = "How often to check that the watch is up to date; 5,000 by default."),
        ("follow" = Option<bool>, Query,
            description = "With `false`, the stream ends with the first `progress` event."),
    ),
    responses(
        (status = 200, body = WatchEvent, content_type = "text/event-stream",
            description = "Server-sent events. The schema is that of one event."),
        (status = 410, body = ApiError,
            description = "The history of this node begins at revision `details.oldest`."),
    )
)]
pub(super) async fn watch_keys(
    State(state): State<AppState>,
    NamespacePath { ns }: NamespacePath,
    headers: HeaderMap,
    mut query: Query,
) -> Result<Response, ApiError> {
    let follows = query.boolean("follow")?.unwrap_or(true);
    let options = options(&headers, query)?;
    // A watch that starts now reads only the revision at first, for which `read` is enough.
    state.authorizer().precheck(Right::Watch, Some(&ns), options.within).await?;
    let watch = state.node().watch(&ns, options).await.map_err(api_error)?;
    let closing = state.closing();
    let events = stream::unfold(Some((watch, state, false)), move |running| async move {
        let (mut watch, state, mut is_closing) = running?;
        let kind = tokio::select! {
            biased;
            // A restart shortens the history, so the client needs the newest cursor to resume.
            () = state.closing(), if !is_closing => {
                is_closing = true;
                watch.request_progress();
                next(&mut watch).await
            }
            kind = next(&mut watch) => kind,
        };
        let kind = match kind {
            // Another node may be able to continue.
            Ok(Kind::Stale { .. } | Kind::Compacted { .. }) if is_closing => return None,
            Ok(kind) => kind,
            Err(error) => return Some((last_event(&api_error(error))?, None)),
        };
        let is_last = match kind {
            Kind::Progress => !follows || is_closing,
            Kind::Compacted { .. } => true,
            _ => false,
        };
        let cursor = watch.cursor().to_string();
        let event = Event::default().id(&cursor).event(kind.name());
        Some((
            event.json_data(WatchEvent { kind, cursor }),
            (!is_last).then_some((watch, state, is_closing)),
        ))
    });
    let closed = async move {
        closing.await;
        tokio::time::sleep(CATCH_UP_TIMEOUT).await;
    };
    Ok(unbuffered(Sse::new(events.take_until(closed))))
}

fn options(headers: &HeaderMap, mut query: Query) -> Result<WatchOptions, ApiError> {
    let mut options = WatchOptions::default().prefix(&query.bytes("prefix").unwrap_or_default());
    if let Some(revision) = query.number("from", 0..=u64::MAX)? {
        options = options.from_revision(revision);
    }
    if let Some(after) = query.bytes("after") {
        options = options.after(cursor("after", &after)?);
    }
    // A browser reconnects with the original URL, so the header has the last word.
    if let Some(id) = headers.get(LAST_EVENT_ID).filter(|id| !id.is_empty()) {
        options = options.after(cursor(LAST_EVENT_ID, id.as_bytes())?);
    }
    let [min, max] =
        [WatchOptions::INTERVAL_MIN, WatchOptions::INTERVAL_MAX].map(|it| it.as_millis() as u64);
    if let Some(ms) = query.number("progress_ms", min..=max)? {
        options = options.progress_interval(Duration::from_millis(ms));
    }
    Ok(options.within(Within::finish(query)?))
}

fn cursor(name: &str, bytes: &[u8]) -> Result<WatchCursor, ApiError> {
    let text = String::from_utf8_lossy(bytes);
    text.parse().map_err(|error| ApiError::refused(format!("`{name}` is {text:?}; {error}")))
}

async fn next(watch: &mut Watch) -> Result<Kind, WatchError> {
    loop {
        match watch.next().await.map(|event| Kind::of(&event)) {
            Ok(Some(kind)) => return Ok(kind),
            Ok(None) => {}
            Err(WatchError::Compacted { oldest, .. }) => return Ok(Kind::Compacted { oldest }),
            Err(error) => return Err(error),
        }
    }
}

fn api_error(error: WatchError) -> ApiError {
    match error {
        WatchError::Compacted { oldest, .. } => {
            ApiError::new(Code::Compacted, error.to_string()).with("oldest", oldest)
        }
        WatchError::Read(error) => error.into(),
        error => ApiError::refused(error.to_string()),
    }
}
