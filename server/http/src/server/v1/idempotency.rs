//! The header `Idempotency-Key`, for all routes that write.
//!
//! A request with a key runs the usual routes, with services whose writes carry the key. A repeat
//! gets the stored reply from the state machine, and its route builds the same response from that.

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::Request;
use axum::http::header::{IF_MATCH, IF_NONE_MATCH};
use axum::http::{HeaderMap, HeaderName, HeaderValue, Method, Uri};
use axum::response::Response;
use hyper::service::Service as _;
use hyper_util::service::TowerToHyperService;
use quorate::shard::IdempotencyKey;

use super::body;
use crate::server::error::{ApiError, Code};
use crate::server::state::AppState;

const KEY: HeaderName = HeaderName::from_static("idempotency-key");
const REPLAYED: HeaderName = HeaderName::from_static("idempotent-replayed");

pub(crate) fn has_key(headers: &HeaderMap) -> bool {
    headers.contains_key(KEY)
}

/// Returns the router for a write with a key of `principal`, whose state is `state`.
pub(crate) fn router(routes: Router<AppState>, state: AppState, principal: &str) -> Router {
    let principal: Arc<str> = principal.into();
    Router::new().fallback(async move |request| answer(routes, &state, &principal, request).await)
}

async fn answer(
    routes: Router<AppState>,
    state: &AppState,
    principal: &str,
    request: Request,
) -> Result<Response, ApiError> {
    let (method, uri) = (request.method().clone(), request.uri().clone());
    let (headers, bytes) = body::receive(request, state).await?;
    let hash = hash(&method, &uri, &headers, &bytes);
    let ttl = state.config().idempotency_key_ttl;
    let key = key(&headers).and_then(|key| IdempotencyKey::new(principal, key, hash, ttl));
    let key =
        key.ok_or_else(|| ApiError::invalid("give one `Idempotency-Key` of 1 to 255 bytes"))?;
    let state = state.idempotent(key).map_err(|error| {
        ApiError::new(Code::Unavailable, format!("cannot serve the request: {error}"))
    })?;
    let mut request = Request::new(Body::from(bytes));
    (*request.method_mut(), *request.uri_mut(), *request.headers_mut()) = (method, uri, headers);
    let router = TowerToHyperService::new(routes.with_state::<()>(state.clone()));
    let Ok(mut response) = router.call(request).await;
    if state.node().kv().idempotency_key().is_some_and(IdempotencyKey::is_repeat) {
        response.headers_mut().insert(REPLAYED, HeaderValue::from_static("true"));
    }
    Ok(response)
}

/// Returns the only key. The header's specification puts it in quotes, and most clients do not.
fn key(headers: &HeaderMap) -> Option<&[u8]> {
    let mut keys = headers.get_all(KEY).iter().map(HeaderValue::as_bytes);
    let key = keys.next().filter(|_| keys.next().is_none())?;
    Some(key.strip_prefix(b"\"").and_then(|key| key.strip_suffix(b"\"")).unwrap_or(key))
}

/// Hashes all that decides what a request does. A repeat may have less time left.
///
/// Nodes of different versions compare these hashes, so the input must not change.
fn hash(method: &Method, uri: &Uri, headers: &HeaderMap, body: &[u8]) -> [u8; 32] {
    let mut hasher = blake3::Hasher::new();
    let mut add = |tag: u8, part: &[u8]| {
        hasher.update(&[tag]).update(&(part.len() as u64).to_le_bytes()).update(part);
    };
    add(b'm', method.as_str().as_bytes());
    add(b'p', uri.path().as_bytes());
    let parameters = uri.query().unwrap_or_default().split('&');
    for parameter in parameters.filter(|it| !it.is_empty() && !it.starts_with("within_ms=")) {
        add(b'q', parameter.as_bytes());
    }
    for (tag, name) in [(b'i', IF_MATCH), (b'n', IF_NONE_MATCH)] {
        headers.get_all(name).iter().for_each(|value| add(tag, value.as_bytes()));
    }
    add(b'b', body);
    hasher.finalize().into()
}
