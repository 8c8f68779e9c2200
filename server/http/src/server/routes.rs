//! The table of all routes.
//!
//! A request reaches a route only after the [gate](crate::server::gate) has checked it. Unless its
//! path is [public](is_public), it goes to the router of its principal, whose [`AppState`] has only
//! that principal's rights. The server sets no deadline for a response, so a route may stream until
//! [`AppState::closing`] completes.
//!
//! A node with a custom state machine has only the routes that [monitor](monitoring) it.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::Router;
use axum::extract::{FromRef, RawQuery, State};
use axum::http::{Method, Uri};
use axum::routing::get;
use parking_lot::Mutex;

use crate::server::error::{ApiError, Code};
use crate::server::state::{AppState, Monitor, ServerState};
use crate::server::{health, metrics, page, v1};

/// Maximum number of cached routers. Each has a session, which its principal's requests share.
const PRINCIPALS_MAX: usize = 1024;

/// The routers of a server.
#[derive(Debug)]
pub(crate) struct Routers {
    server: ServerState,
    public: Router,
    routes: Router<AppState>,
    /// The routes of a custom state machine.
    monitoring_only: Router<Monitor>,
    by_principal: Mutex<BTreeMap<Box<str>, (Router, AppState)>>,
}

impl Routers {
    /// Builds the routes. This runs in the server's runtime, so a part may spawn its tasks here.
    pub(crate) fn new(server: ServerState) -> Self {
        let public = health::routes().method_not_allowed_fallback(unknown_method);
        let history = page::record_history(&server);
        let routes = monitoring(Arc::clone(&history))
            .merge(v1::routes())
            .fallback(unknown_route)
            .method_not_allowed_fallback(unknown_method);
        let monitoring_only =
            monitoring(history).fallback(no_namespaces).method_not_allowed_fallback(unknown_method);
        let public = public.with_state(server.clone());
        Self { server, public, routes, monitoring_only, by_principal: Mutex::default() }
    }

    pub(crate) fn public(&self) -> Router {
        self.public.clone()
    }

    pub(crate) fn life(&self) -> &quorate_client::LifeCycle {
        self.server.node().life_cycle()
    }

    /// Returns the routes of principals, for a request that needs a state of its own.
    pub(crate) fn routes(&self) -> Router<AppState> {
        self.routes.clone()
    }

    /// Returns the router of a principal, and its state if the node has namespaces.
    pub(crate) fn of(&self, principal: &str) -> Result<(Router, Option<AppState>), ApiError> {
        let Some(node) = &self.server.served().standard else {
            let monitor = Monitor::of_custom_machine(self.server.clone(), principal);
            return Ok((self.monitoring_only.clone().with_state(monitor), None));
        };
        let mut routers = self.by_principal.lock();
        if let Some((router, state)) = routers.get(principal) {
            return Ok((router.clone(), Some(state.clone())));
        }
        let state = AppState::new(self.server.clone(), node, principal).map_err(|error| {
            ApiError::new(Code::Unavailable, format!("cannot create a session: {error}"))
        })?;
        if routers.len() == PRINCIPALS_MAX {
            // Requests in flight keep their router, and the group ends the idle session.
            routers.pop_first();
        }
        let router = self.routes.clone().with_state(state.clone());
        routers.insert(principal.into(), (router.clone(), state.clone()));
        Ok((router, Some(state)))
    }
}

/// Returns the routes that show the node itself.
fn monitoring<S>(history: Arc<page::History>) -> Router<S>
where
    S: Clone + Send + Sync + 'static,
    Monitor: FromRef<S>,
{
    let page = move |State(monitor), RawQuery(query), mounted| {
        page::show(monitor, history, query, mounted)
    };
    Router::new()
        .route("/", get(page))
        .route("/metrics", get(|State(monitor)| metrics::scrape(monitor)))
        .merge(v1::monitoring())
}

/// Returns whether a path needs no authentication. Probes of an orchestrator have no credentials.
pub(crate) fn is_public(path: &str) -> bool {
    matches!(path, "/healthz" | "/readyz")
}

/// Returns whether an operator needs a path to find and stop a client that holds all connections.
pub(crate) fn is_for_operators(path: &str) -> bool {
    matches!(path, "/" | "/metrics") || path.starts_with("/v1/access")
}

/// Returns whether a request asks for server-sent events.
pub(crate) fn is_stream(method: &Method, path: &str) -> bool {
    // The parts after `/v1/ns/ORG/NS`.
    let mut parts = path.split('/').skip(5);
    method == Method::GET
        && matches!(
            (parts.next(), parts.next(), parts.next()),
            (Some("watch" | "subscribe"), None, None) | (Some("locks"), Some(_), Some("observe"))
        )
}

async fn unknown_route(uri: Uri) -> ApiError {
    let message = format!("no route matches {}; /openapi.json lists the routes", uri.path());
    ApiError::new(Code::UnknownRoute, message)
}

async fn no_namespaces(uri: Uri) -> ApiError {
    let message = format!(
        "no route matches {}; this node runs a custom state machine, and serves only /, /metrics, \
         /healthz, /readyz and /v1/status",
        uri.path()
    );
    ApiError::new(Code::UnknownRoute, message)
}

async fn unknown_method(method: Method) -> ApiError {
    let message =
        format!("this route has no method {method}; the header `Allow` lists its methods");
    ApiError::new(Code::MethodNotAllowed, message)
}
