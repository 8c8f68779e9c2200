//! The headers of server-sent events, and how a stream reports an error.

use std::convert::Infallible;

use axum::body::{Body, to_bytes};
use axum::http::header::{ACCEPT, CACHE_CONTROL, CONNECTION};
use axum::http::{HeaderMap, HeaderName};
use axum::response::sse::{Event, Sse};
use axum::response::{IntoResponse, Response};
use futures_util::{StreamExt as _, stream};

use crate::server::error::{ApiError, RETRY_DELAY};

/// The header with which a client of server-sent events resumes.
pub(super) const LAST_EVENT_ID: &str = "Last-Event-ID";

/// Asks a proxy such as nginx to pass each event on at once.
const PROXY_BUFFERING: HeaderName = HeaderName::from_static("x-accel-buffering");

/// The name of the event whose data is an [`ApiError`].
const ERROR: &str = "error";

/// Returns a stream of events that caches and proxies do not store. `Sse` alone would let them.
pub(super) fn unbuffered(events: impl IntoResponse) -> Response {
    ([(CACHE_CONTROL, "no-store"), (PROXY_BUFFERING, "no")], events).into_response()
}

/// Returns the last event of a stream that has failed, unless its client only needs to resume it.
pub(super) fn last_event(error: &ApiError) -> Option<Result<Event, axum::Error>> {
    (!error.is_transient()).then(|| Event::default().event(ERROR).json_data(error))
}

/// Ends a stream with an error as soon as `cause` completes.
pub(crate) fn interrupt(
    response: Response,
    cause: impl Future<Output = ApiError> + Send + 'static,
) -> Response {
    response.map(|body| {
        let running = (body.into_data_stream(), Box::pin(cause));
        // Each chunk is a whole event.
        let chunks = stream::unfold(Some(running), async |running| {
            let (mut events, mut cause) = running?;
            tokio::select! {
                biased;
                error = &mut cause => {
                    let last = Sse::new(stream::iter(last_event(&error))).into_response();
                    Some((to_bytes(last.into_body(), usize::MAX).await, None))
                }
                event = events.next() => Some((event?, Some((events, cause)))),
            }
        });
        Body::from_stream(chunks)
    })
}

/// Returns whether a client accepts nothing but events, as an `EventSource` does.
pub(crate) fn is_event_source(headers: &HeaderMap) -> bool {
    headers.get(ACCEPT).is_some_and(|accepted| accepted == "text/event-stream")
}

/// Turns an error response into a stream with only that error. An `EventSource` reconnects when a
/// stream ends, but stops permanently at any status other than 200.
pub(crate) async fn ask_to_reconnect(error: Response) -> Response {
    let json = to_bytes(error.into_body(), usize::MAX).await.expect("an error is in memory");
    let event = Event::default().retry(RETRY_DELAY).event(ERROR);
    let events = stream::iter([Ok::<_, Infallible>(event.data(String::from_utf8_lossy(&json)))]);
    // On a new connection, a load balancer can choose another node.
    unbuffered(([(CONNECTION, "close")], Sse::new(events)))
}
