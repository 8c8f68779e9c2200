//! The table of all routes.
//!
//! A request reaches a route only after the [gate](crate::gate) has checked it. Unless its path is
//! [public](is_public), it then has a [`Principal`](crate::Principal) among its extensions. The
//! server sets no deadline for a response, so a route may stream until
//! [`AppState::closing`] completes.

use axum::Router;
use axum::http::{Method, Uri};

use crate::error::{ApiError, Code};
use crate::state::AppState;
use crate::{health, metrics, page, v1};

/// Builds the router. It runs in the server's runtime, so a part may spawn its tasks here.
pub(crate) fn router(state: AppState) -> Router {
    Router::new()
        .merge(v1::routes())
        .merge(health::routes())
        .merge(metrics::routes())
        .merge(page::routes(&state))
        .fallback(unknown_route)
        .method_not_allowed_fallback(unknown_method)
        .with_state(state)
}

/// Returns whether a path needs no authentication. Probes of an orchestrator have no credentials.
pub(crate) fn is_public(path: &str) -> bool {
    matches!(path, "/healthz" | "/readyz")
}

async fn unknown_route(uri: Uri) -> ApiError {
    let message = format!("no route matches {}; /openapi.json lists the routes", uri.path());
    ApiError::new(Code::UnknownRoute, message)
}

async fn unknown_method(method: Method) -> ApiError {
    let message =
        format!("this route has no method {method}; the header `Allow` lists its methods");
    ApiError::new(Code::MethodNotAllowed, message)
}
