//! Finds the principal of a request, runs its method, and ends it when it may no longer go on.

use std::collections::BTreeMap;
use std::future::pending;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use quorate::{Consistency, HttpTls, Kv, ShardKey};
use quorate_http::axum::extract::Request;
use quorate_http::axum::http::header::{AUTHORIZATION, CONTENT_TYPE, HOST};
use quorate_http::axum::http::{HeaderMap, Method, StatusCode, Version};
use quorate_http::axum::response::{IntoResponse as _, Response};
use quorate_http::{Connection, ValidToken};
use serde_json::json;
use tokio::sync::Semaphore;
use tokio::time::timeout;
use tonic::Status;

use crate::budget::Budget;
use crate::errors::{
    DENIED, INVALID_TOKEN, NO_LEADER, NO_PASSWORDS, NO_USER, STOPPED, TIMED_OUT, TOO_MANY_REQUESTS,
    WRONG_PASSWORD,
};
use crate::leader::Leader;
use crate::maintenance::VERSION;
use crate::messages::{Authenticate, Authenticated, Header};
use crate::respond::{Outgoing, Reply, json_response, respond};
use crate::routes::{self, Call, Route};
use crate::tenant::{Shared, Tenant};
use crate::watch::hub::Hubs;
use crate::wire::{self, Encoding, Input, Messages, SMALL_MESSAGE_BYTES_MAX};

/// The most cached tenants. Each has a session, which its principal's requests share.
const TENANTS_MAX: usize = 1024;

/// The most requests for a token that are being received. Any stranger can send them.
const LOGINS_MAX: usize = 1024;

/// How long such a request may take to arrive.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(5);

/// How long a health check waits for a quorum. Kubernetes waits one second by default.
const HEALTH_TIMEOUT: Duration = Duration::from_millis(800);

/// What the requests of one principal share.
type Admitted = (Arc<Hubs>, Arc<Leader>);

#[derive(Debug)]
pub(crate) struct Front {
    shared: Arc<Shared>,
    /// The keys as the gateway itself reaches them.
    kv: Kv,
    /// Beside a client: its principal, which is the only one that may use the gateway.
    client: Option<String>,
    client_timeout: Duration,
    has_tokens: bool,
    tenants: Mutex<BTreeMap<Box<str>, Admitted>>,
    logins: Semaphore,
}

impl Front {
    pub(crate) fn new(
        shared: Shared,
        http: &quorate::HttpConfig,
        kv: Kv,
        client: Option<String>,
    ) -> Self {
        Self {
            shared: Arc::new(shared),
            kv,
            client,
            client_timeout: http.client_timeout,
            has_tokens: !http.tokens_file.as_os_str().is_empty(),
            tenants: Mutex::default(),
            logins: Semaphore::new(LOGINS_MAX),
        }
    }

    pub(crate) async fn answer(self: Arc<Self>, request: Request, client: Connection) -> Response {
        let content_type = request.headers().get(CONTENT_TYPE).map(|value| value.as_bytes());
        let is_grpc = request.version() == Version::HTTP_2
            && content_type.is_some_and(|it| it.starts_with(b"application/grpc"));
        let encoding = if is_grpc { Encoding::Grpc } else { Encoding::Json };
        let path = request.uri().path();
        if matches!(path, "/version" | "/health" | "/livez" | "/readyz") {
            return Box::pin(self.probe(path)).await;
        }
        let reply = self.run(encoding, request, &client).await;
        if let Err(status) = &reply {
            self.shared.stats.count_failure(status.code());
        }
        respond(encoding, reply)
    }

    /// Answers the paths that need no principal, and reveal no data.
    async fn probe(&self, path: &str) -> Response {
        if path == "/version" {
            let versions = json!({ "etcdserver": VERSION, "etcdcluster": VERSION });
            return json_response(StatusCode::OK, versions.to_string().into());
        }
        let level = if path == "/livez" { Consistency::Local } else { Consistency::Linearizable };
        let shard = ShardKey::new("quorate", "ready").expect("both names are valid");
        let barrier = self.kv.session().replicator().read_barrier(&shard, level, HEALTH_TIMEOUT);
        let is_ready = |node: &Arc<quorate::Node>| {
            path == "/livez" || node.life_cycle().stage().reason().is_none()
        };
        let is_healthy = barrier.await.is_ok() && self.shared.node.as_ref().is_none_or(is_ready);
        let status = if is_healthy { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
        let reason = if is_healthy { "" } else { "RAFT NO LEADER" };
        if path == "/health" {
            let health = json!({ "health": is_healthy.to_string(), "reason": reason });
            return json_response(status, health.to_string().into());
        }
        (status, if is_healthy { "ok\n" } else { "no leader\n" }).into_response()
    }

    async fn run(
        &self,
        encoding: Encoding,
        request: Request,
        client: &Connection,
    ) -> Result<Reply, Status> {
        // No web page can make a browser send gRPC, whose clients put other things in the host.
        if encoding == Encoding::Json {
            client.check_origin(&request).map_err(Status::permission_denied)?;
        }
        let (head, body) = request.into_parts();
        let (path, input) = (head.uri.path(), Input { encoding, body });
        let is_login = matches!(path, "/etcdserverpb.Auth/Authenticate" | "/v3/auth/authenticate");
        let route = Route::find(encoding, path);
        if (is_login || route.is_some()) && head.method != Method::POST {
            return Err(Status::unimplemented("the etcd v3 API has only the method POST"));
        } else if is_login {
            return Box::pin(self.log_in(input, client)).await;
        }
        let route = route.ok_or_else(|| routes::unknown(encoding, path))?;
        self.shared.stats.count_request(route.method());
        let token =
            token(&head.headers).map(|it| client.token(it).ok_or(INVALID_TOKEN)).transpose()?;
        let anonymous = Some(&*self.shared.config.anonymous_principal).filter(|it| !it.is_empty());
        let principal = token.as_ref().map(ValidToken::name).or_else(|| client.certified());
        let (hubs, leader) = self.admit(principal.or(anonymous).ok_or(NO_USER)?, client)?;
        let needs_leader = ["hasleader", "grpc-metadata-hasleader"]
            .iter()
            .any(|name| head.headers.get(*name).is_some_and(|value| value == "true"));
        let url = (route.method() == "MemberList").then(|| {
            let host = head.headers.get(HOST).and_then(|host| host.to_str().ok());
            let host = host.or_else(|| Some(head.uri.authority()?.as_str()))?;
            // With `proxy`, the client uses TLS, too.
            let scheme = if self.shared.config.tls == HttpTls::Off { "http" } else { "https" };
            Some(format!("{scheme}://{host}"))
        });
        let tenant = Arc::clone(&hubs.tenant);
        let call = Call { hubs, input, client_timeout: self.client_timeout, url: url.flatten() };
        let mut interrupted = interruption(token, needs_leader.then_some(leader)).boxed();
        if let Some(status) = (&mut interrupted).now_or_never() {
            return Err(status);
        }
        // A client takes these errors to mean that nothing was written, and may repeat a write.
        // They therefore end only streams, and the requests that wait for other clients.
        let waits = matches!(route.method(), "Lock" | "Campaign");
        let reply = tokio::select! {
            biased;
            status = &mut interrupted, if waits => return Err(status),
            () = async { client.closing().await }, if waits => return Err(STOPPED.into()),
            reply = (route.handler)(call) => reply?,
        };
        let messages = match reply {
            Reply::Many(messages) => messages,
            // The response is in memory already, and a write may have been applied.
            Reply::One(mut one) => {
                let has_room = tenant.budget.try_cover(&mut one.share, one.bytes);
                return if has_room { Ok(Reply::One(one)) } else { Err(TIMED_OUT.into()) };
            }
        };
        let closing = client.closing().map(|()| STOPPED.into()).boxed();
        let end = futures_util::future::select(interrupted, closing).map(|it| it.factor_first().0);
        Ok(Reply::Many(until(end.boxed(), tenant, messages)))
    }

    /// Returns the state of a principal, if it may use the gateway.
    fn admit(&self, name: &str, client: &Connection) -> Result<Admitted, Status> {
        if self.client.as_ref().is_some_and(|own| own != name) {
            return Err(DENIED.into());
        }
        let mut tenants = self.tenants.lock().unwrap_or_else(PoisonError::into_inner);
        let (hubs, leader) = match tenants.get(name) {
            Some(known) => known.clone(),
            None => {
                let tenant = Arc::new(self.tenant(name)?);
                if tenants.len() == TENANTS_MAX {
                    // Requests in flight keep their tenant, whose session ends with them.
                    tenants.pop_first();
                }
                let new = (Arc::new(Hubs::new(Arc::clone(&tenant))), Leader::new(tenant));
                tenants.entry(name.into()).or_insert(new).clone()
            }
        };
        drop(tenants);
        // A principal without rights stays a stranger, and takes no connection from the others.
        let has_rights = hubs.tenant.authorizer.as_ref().is_none_or(|it| it.has_any_right());
        if has_rights && !client.claim(name) {
            return Err(TOO_MANY_REQUESTS.into());
        }
        Ok((hubs, leader))
    }

    fn tenant(&self, principal: &str) -> Result<Tenant, Status> {
        let shard = self.shared.config.namespace_of(principal).map_err(|error| {
            Status::permission_denied(format!("quorate: the principal has no key space: {error}"))
        })?;
        let authorizer = self.shared.node.as_ref().map(|node| node.authorizer(principal));
        let kv = authorizer.as_ref().map_or_else(|| Ok(self.kv.clone()), |it| it.kv())?;
        Ok(Tenant::new(Arc::clone(&self.shared), kv, shard, authorizer))
    }

    /// The password is a token of `http.tokens_file`. The client then sends it with each request.
    async fn log_in(&self, input: Input, client: &Connection) -> Result<Reply, Status> {
        self.shared.stats.count_request("Authenticate");
        let _permit = self.logins.try_acquire().map_err(|_| TOO_MANY_REQUESTS)?;
        let encoding = input.encoding;
        let message = timeout(LOGIN_TIMEOUT, input.one(SMALL_MESSAGE_BYTES_MAX, Arc::default()));
        let message = message.await.map_err(|_| TIMED_OUT)??;
        let Authenticate { name, password } = wire::decode(encoding, message)?;
        if !self.has_tokens {
            return Err(NO_PASSWORDS.into());
        }
        client.token(password.as_bytes()).filter(|it| it.name() == name).ok_or(WRONG_PASSWORD)?;
        Ok(Reply::one(Authenticated { header: Some(Header::default()), token: password }))
    }
}

/// Sends a stream as the budget allows, and ends it with its first error, or with that of `end`.
fn until(
    end: BoxFuture<'static, Status>,
    tenant: Arc<Tenant>,
    messages: Messages<Outgoing>,
) -> Messages<Outgoing> {
    let next = async |(mut end, tenant, mut messages): (BoxFuture<'static, _>, Arc<Tenant>, _)| {
        let next = tokio::select! {
            biased;
            status = &mut end => Err(status),
            next = next_covered(&tenant.budget, &mut messages) => next,
        };
        let next = next.inspect_err(|status| tenant.shared.stats.count_failure(status.code()))?;
        Ok(next.map(|message| (message, (end, tenant, messages))))
    };
    stream::try_unfold((end, tenant, messages), next).boxed()
}

/// A waiting event takes little memory, because it shares its value with the other watchers.
async fn next_covered(
    budget: &Budget,
    messages: &mut Messages<Outgoing>,
) -> Result<Option<Outgoing>, Status> {
    let Some(mut next) = messages.next().await.transpose()? else { return Ok(None) };
    if !budget.try_cover(&mut next.share, next.bytes) {
        next.share = budget.wait(next.bytes).await;
    }
    Ok(Some(next))
}

/// Returns the token of a request. gRPC clients send `token`, and JSON clients `Authorization`.
fn token(headers: &HeaderMap) -> Option<&[u8]> {
    let value = headers.get("token").or_else(|| headers.get(AUTHORIZATION))?.as_bytes();
    Some(value.strip_prefix(b"Bearer ").unwrap_or(value)).filter(|token| !token.is_empty())
}

/// Completes when the token of a request is removed, or its key space loses the required leader.
async fn interruption(token: Option<ValidToken>, leader: Option<Arc<Leader>>) -> Status {
    let removed = async move {
        let Some(mut token) = token else { return pending().await };
        token.removed().await;
    };
    let lost = async move {
        let Some(leader) = leader else { return pending().await };
        leader.lost().await;
    };
    tokio::select! {
        biased;
        () = removed => INVALID_TOKEN.into(),
        () = lost => NO_LEADER.into(),
    }
}
