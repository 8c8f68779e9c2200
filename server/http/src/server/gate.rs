//! The checks that every request passes before it reaches a route.

use std::convert::Infallible;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::{Body, HttpBody as _};
use axum::extract::Request;
use axum::http::header::{
    AUTHORIZATION, CACHE_CONTROL, CONNECTION, CONTENT_SECURITY_POLICY, X_CONTENT_TYPE_OPTIONS,
};
use axum::http::{HeaderMap, HeaderValue, StatusCode};
use axum::response::{IntoResponse as _, Response};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use quorate::access::ROOT;
use quorate::tls::Subject;
use quorate_client::Stage;
use quorate_client::account::{Account, Holder};

use crate::server::auth::{self, Principal};
use crate::server::connection::{Accepted, HEAD_BYTES_MAX, Handshake, Socket, USE_TLS};
use crate::server::credentials::{Credentials, ValidToken};
use crate::server::error::{ApiError, Code};
use crate::server::origin::AllowedHosts;
use crate::server::routes::{self, Routers};
use crate::server::slots::{Activity, Entitlement, Slot};
use crate::server::state::AppState;
use crate::server::upload::Upload;
use crate::server::v1::body::BODY_BYTES_MAX;
use crate::server::v1::{conditions, idempotency, path, sse};

/// Lets a browser run nothing from a response. A page sets its own policy.
const DEFAULT_POLICY: &str = "default-src 'none'; frame-ancestors 'none'";

/// How long a request waits for free capacity in the account of its principal.
const ACCOUNT_TIMEOUT: Duration = Duration::from_secs(10);

/// The router, the token and the account of a request.
type Admitted = (Router, Option<ValidToken>, Option<Arc<Account>>);

#[derive(Debug)]
pub(crate) struct Gate {
    routers: Routers,
    hosts: AllowedHosts,
    credentials: Arc<Credentials>,
}

impl Gate {
    pub(crate) fn new(
        routers: Routers,
        hosts: AllowedHosts,
        credentials: Arc<Credentials>,
    ) -> Self {
        Self { routers, hosts, credentials }
    }

    pub(crate) fn credentials(&self) -> &Credentials {
        &self.credentials
    }

    /// Speaks HTTP/1.1 on a connection.
    pub(crate) async fn serve(
        self: Arc<Self>,
        socket: Box<dyn Socket>,
        accepted: Arc<Accepted>,
    ) -> io::Result<()> {
        let (gate, Accepted { acceptor, handshake, slot }) = (&*self, &*accepted);
        let service = service_fn(|request: Request<Incoming>| async move {
            Ok::<_, Infallible>(gate.answer(request.map(Body::new), handshake, slot).await)
        });
        let connection = http1::Builder::new()
            .timer(TokioTimer::new())
            // This also ends a connection that is idle between requests.
            .header_read_timeout(acceptor.client_timeout)
            .max_buf_size(HEAD_BYTES_MAX)
            .serve_connection(TokioIo::new(socket), service);
        let mut connection = pin!(connection);
        tokio::select! {
            biased;
            () = acceptor.closing() => connection.as_mut().graceful_shutdown(),
            ended = &mut connection => return ended.map_err(io::Error::other),
        }
        connection.await.map_err(io::Error::other)
    }

    pub(crate) async fn answer(
        &self,
        request: Request,
        handshake: &Handshake,
        slot: &Slot,
    ) -> Response {
        let is_stream = routes::is_stream(request.method(), request.uri().path());
        let is_event_source = is_stream && sse::is_event_source(request.headers());
        let (life, path) = (self.routers.life(), request.uri().path());
        let is_write = !path::is_read(request.method(), path);
        let in_stage = match routes::is_public(path) {
            true => Ok(()),
            false => handshake.admit(life, &self.credentials, is_write).await,
        };
        let admitted = in_stage
            .map_err(|reason| ApiError::new(Code::Unavailable, reason))
            .and_then(|()| self.admit(&request, handshake, slot));
        let mut response = match admitted {
            Ok(admitted) => route(admitted, request, is_stream).await,
            Err(error) => ([(CONNECTION, "close")], error).into_response(),
        };
        if is_stream && response.status().is_success() {
            let ended = life.until(Stage::has_ended);
            response = sse::interrupt(response, async move {
                ended.await;
                ApiError::new(Code::Unavailable, "this node is no member any more; use another one")
            });
        } else {
            slot.finish();
        }
        if is_event_source && response.status() == StatusCode::SERVICE_UNAVAILABLE {
            response = sse::ask_to_reconnect(response).await;
        }
        protect(response)
    }

    /// Checks a request, and returns the router of its principal.
    fn admit(
        &self,
        request: &Request,
        handshake: &Handshake,
        slot: &Slot,
    ) -> Result<Admitted, ApiError> {
        if matches!(handshake, Handshake::Omitted) {
            return Err(ApiError::invalid(USE_TLS));
        }
        let (method, path, headers) = (request.method(), request.uri().path(), request.headers());
        // Load balancers probe with names of their own in `Host`, and these routes have no secret.
        if routes::is_public(path) {
            return Ok((self.routers.public(), None, None));
        }
        self.hosts
            .check(request)
            .map_err(|error| ApiError::new(Code::Forbidden, error.to_string()))?;
        let (principal, token) = self
            .authenticate(headers, handshake)
            .map_err(|error| ApiError::new(Code::Unauthenticated, error.to_string()))?;
        let (router, state) = self.routers.of(principal.name())?;
        let is_read = path::is_read(method, path);
        let activity = if is_read { Activity::Reading } else { Activity::Writing };
        if !slot.begin(principal.name(), entitlement(state.as_ref(), path), activity) {
            let message = "too many connections; close one, or raise http.connections_max, and if \
                           necessary the node's limit on open files";
            return Err(ApiError::new(Code::Overloaded, message));
        }
        let account = state.as_ref().map(|state| Arc::clone(state.authorizer().account()));
        if is_read {
            return Ok((router, token, account));
        }
        conditions::refuse_unsupported(method, path, headers)?;
        if let Some(state) = state.filter(|_| idempotency::has_key(headers)) {
            return Ok((
                idempotency::router(self.routers.routes(), state, principal.name()),
                token,
                account,
            ));
        }
        Ok((router, token, account))
    }

    /// Returns the principal of a request (its sender's name in the access rules), and its token if
    /// it has used one. `handshake` is what the connection has shown about the client.
    ///
    /// A token takes precedence over a certificate, because a proxy may send many users' requests.
    fn authenticate(
        &self,
        headers: &HeaderMap,
        handshake: &Handshake,
    ) -> Result<(Principal, Option<ValidToken>), AuthenticationError> {
        // A development server does not authenticate.
        if !self.credentials.are_required() {
            return Ok((Principal::Developer, None));
        }
        // The routes are mounted in an application's server, which has authenticated the user.
        // Ignore the header `Authorization`: it may hold the application's own credentials.
        if let Handshake::Mounted(Some(principal)) = handshake {
            return check_vouched(principal).map(|()| (principal.clone(), None));
        }
        if let Some(header) = headers.get(AUTHORIZATION) {
            let token = auth::token(header).and_then(|token| self.credentials.check_token(token));
            let token = token.ok_or(AuthenticationError::UnknownToken)?;
            return Ok((Principal::Token(Arc::clone(&token.name)), Some(token)));
        }
        match handshake {
            Handshake::Certified { subject: Some(Subject::Client { name, .. }), .. } => {
                Ok((Principal::Certificate(name.as_str().into()), None))
            }
            // Refuse the certificate of a node: a malicious validator could otherwise use it to
            // write through an honest one.
            Handshake::Certified { .. } => Err(AuthenticationError::NodeCertificate),
            Handshake::Mounted(_) => Err(AuthenticationError::NoToken),
            _ => Err(AuthenticationError::NoCredentials),
        }
    }
}

/// Why the server cannot name the sender of a request (its principal).
#[derive(Debug, thiserror::Error)]
enum AuthenticationError {
    #[error("send `Authorization: Bearer TOKEN`, or a client's TLS certificate")]
    NoCredentials,
    /// Like `NoCredentials`, for routes mounted in an application's server, which cannot see TLS
    /// certificates.
    #[error("send `Authorization: Bearer TOKEN`")]
    NoToken,
    #[error("unknown token; check http.tokens_file")]
    UnknownToken,
    /// The certificate is trusted, but does not name a client.
    #[error("the TLS certificate is that of a node; use that of a client")]
    NodeCertificate,
    /// The application that mounts the routes has given a user the administrator's name.
    #[error("the name {ROOT} is reserved")]
    ReservedName,
    /// The application has given a user a name that access rules do not allow.
    #[error("invalid principal: {0}")]
    InvalidName(auth::InvalidName),
}

/// Checks the name of a user that the embedding application has authenticated.
///
/// Users may have chosen their own names, so refuse `ROOT`, which would give them the
/// administrator's rights. Only `Principal::Developer` may have that name.
fn check_vouched(principal: &Principal) -> Result<(), AuthenticationError> {
    if *principal != Principal::Developer && principal.name() == ROOT {
        return Err(AuthenticationError::ReservedName);
    }
    auth::check_name(principal.name()).map_err(AuthenticationError::InvalidName)
}

/// Adds the headers that keep browsers from running a response, and caches from storing it.
pub(crate) fn protect(mut response: Response) -> Response {
    let headers = response.headers_mut();
    headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
    headers.entry(CACHE_CONTROL).or_insert(const { HeaderValue::from_static("no-store") });
    headers
        .entry(CONTENT_SECURITY_POLICY)
        .or_insert(const { HeaderValue::from_static(DEFAULT_POLICY) });
    response
}

fn entitlement(state: Option<&AppState>, path: &str) -> Entitlement {
    let rules = state.map(AppState::authorizer);
    if rules.is_some_and(|it| !it.has_any_right()) {
        Entitlement::Nothing
    } else if routes::is_for_operators(path) && rules.is_none_or(|it| it.check_monitor().is_ok()) {
        Entitlement::FreeSlot
    } else {
        Entitlement::FairShare
    }
}

/// Runs a request and its stream for as long as its token stays valid.
async fn route((router, token, account): Admitted, request: Request, is_stream: bool) -> Response {
    let is_read = path::is_read(request.method(), request.uri().path());
    let routed = async {
        let call = async |request| {
            let Ok(response) = TowerToHyperService::new(router).call(request).await;
            response
        };
        let Some(account) = &account else { return call(request).await };
        let bytes =
            request.body().size_hint().upper().unwrap_or(u64::MAX).min(BODY_BYTES_MAX as u64);
        let Some(_share) = account.requests.take(bytes as usize, ACCOUNT_TIMEOUT).await else {
            return ApiError::new(
                Code::Overloaded,
                "this principal has too many requests in flight",
            )
            .into_response();
        };
        let holder = Holder::default();
        let call = pin!(call(request.map(|it| Upload::wrap(it, &account.of_requests, &holder))));
        let stalled = || ApiError::interrupted(is_read, Code::Overloaded, "the body has stalled");
        tokio::select! {
            biased;
            response = account.by_turns(call) => response,
            () = holder.evicted() => stalled().into_response(),
        }
    };
    let Some(mut token) = token else { return routed.await };
    let response = tokio::select! {
        biased;
        () = token.removed() => return token_removed(is_read).into_response(),
        response = routed => response,
    };
    if !(is_stream && response.status().is_success()) {
        return response;
    }
    sse::interrupt(response, async move {
        token.removed().await;
        token_removed(true)
    })
}

fn token_removed(is_read: bool) -> ApiError {
    let cause = "the token was removed from http.tokens_file";
    ApiError::interrupted(is_read, Code::Unauthenticated, cause)
}
