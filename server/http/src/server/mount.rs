//! The routes of a node, inside the server of an application.

use std::fmt::Debug;
use std::sync::Arc;

use axum::Router;
use axum::extract::Request;
use axum::response::{IntoResponse as _, Response};
use axum::routing::any;
use quorate::{Config, Node};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::server::connection::Handshake;
use crate::server::credentials::Credentials;
use crate::server::error::{ApiError, Code};
use crate::server::gate::{self, Gate};
use crate::server::location::Location;
use crate::server::origin::AllowedHosts;
use crate::server::routes::{self, Routers};
use crate::server::served::Served;
use crate::server::slots::Slots;
use crate::server::state::ServerState;
use crate::server::v1::{path, sse};
use crate::server::{Principal, ServerError};

/// All routes of a node, for an application that has an [`axum`] server of its own.
///
/// The routes check tokens, `Host`, `Origin`, access rules and sizes, as those of a
/// [`Server`](crate::server::Server) do. `http.connections_max` bounds the requests in flight. The
/// application's server must provide **TLS**, and limits on connections, on the head of a request,
/// and on clients that stop reading.
///
/// Middleware that authenticates users inserts a [`Principal`] into the extensions of the request.
/// Any other request needs a token of `http.tokens_file`.
///
/// ```
/// use quorate_http::Mount;
/// use quorate_http::axum::{Router, routing::get};
///
/// fn app(mount: &Mount) -> Router {
///     Router::new().route("/hello", get(async || "hi")).nest_service("/quorate", mount.router())
/// }
/// ```
#[derive(Clone, Debug)]
pub struct Mount(Arc<Mounted>);

#[derive(Debug)]
struct Mounted {
    state: ServerState,
    gate: Gate,
    closing: watch::Sender<bool>,
    _reloads: JoinSet<()>,
}

impl Mount {
    /// Loads `http.tokens_file`, and prepares the routes of `node`.
    ///
    /// The settings for the address, the certificate and the threads have no effect.
    ///
    /// # Errors
    ///
    /// A setting is invalid, or the tokens file is unusable.
    ///
    /// # Panics
    ///
    /// Outside of a tokio runtime, which records the history for the status page.
    pub fn new<S: Debug + Send + Sync + 'static>(
        node: Arc<Node<S>>,
        config: &Config,
    ) -> Result<Self, ServerError> {
        config.check()?;
        let (hosts, credentials) = (AllowedHosts::of(config)?, Credentials::load_tokens(config)?);
        node.report_service("http.listen");
        let (closing, is_closing) = watch::channel(false);
        // The connections belong to the application, so a slot holds no descriptor.
        let slots = Slots::new("HTTP", config.http.connections_max as usize, usize::MAX);
        let state = ServerState::new(Served::new(node), config.http.clone(), slots, is_closing);
        let (credentials, mut reloads) = (Arc::new(credentials), JoinSet::new());
        reloads.spawn(
            Arc::clone(&credentials).follow_files(Some(Arc::downgrade(&state.served().node))),
        );
        let gate = Gate::new(Routers::new(state.clone()), hosts, credentials);
        Ok(Self(Arc::new(Mounted { state, gate, closing, _reloads: reloads })))
    }

    /// Returns the routes, which work under any prefix, and also after this handle is dropped.
    ///
    /// [`Router::nest_service`] serves the status page at `/prefix` and `/prefix/`, and
    /// [`Router::nest`] only at the first.
    pub fn router<S: Clone + Send + Sync + 'static>(&self) -> Router<S> {
        let mount = self.clone();
        let handler = any(async move |request| mount.answer(request).await);
        Router::new().route("/", handler.clone()).route("/{*path}", handler)
    }

    /// Reads the tokens now, instead of within seconds. The requests of a removed token end.
    ///
    /// # Errors
    ///
    /// The file is unusable, and its previous contents stay in use. With only a wrong mode, it
    /// still removes tokens.
    pub fn reload(&self) -> Result<(), ServerError> {
        self.0.gate.credentials().reload_and_report(Some(self.0.state.node()))
    }

    /// Ends all streams and long polls, which a graceful shutdown would otherwise wait for.
    ///
    /// Other requests are still answered.
    pub fn close(&self) {
        self.0.closing.send_replace(true);
    }

    /// The application owns the connections, so each request takes a slot of its own.
    async fn answer(&self, mut request: Request) -> Response {
        let slot = self.0.state.slots().admit();
        let (method, path) = (request.method(), request.uri().path());
        let (is_read, is_stream) = (path::is_read(method, path), routes::is_stream(method, path));
        let handshake = Handshake::Mounted(request.extensions().get::<Principal>().cloned());
        let location = Location::of(&request);
        request.extensions_mut().insert(location);
        let response = tokio::select! {
            biased;
            response = self.0.gate.answer(request, &handshake, &slot) => response,
            () = slot.evicted() => return gate::protect(evicted(is_read).into_response()),
        };
        if !(is_stream && response.status().is_success()) {
            return response;
        }
        sse::interrupt(response, async move {
            slot.evicted().await;
            evicted(true)
        })
    }
}

fn evicted(is_read: bool) -> ApiError {
    let cause = "another request needed the slot of this one; raise http.connections_max";
    ApiError::interrupted(is_read, Code::Overloaded, cause)
}
