//! Finds the principal of a request, runs its method, and ends it when it may no longer go on.

use std::collections::BTreeMap;
use std::future::pending;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::future::BoxFuture;
use futures_util::{FutureExt as _, StreamExt as _, stream};
use parking_lot::Mutex;
use quorate::{HttpTls, Kv};
use quorate_client::account::{Holder, Share};
use quorate_http::axum::extract::Request;
use quorate_http::axum::http::header::{AUTHORIZATION, CONTENT_TYPE, HOST};
use quorate_http::axum::http::request::Parts;
use quorate_http::axum::http::{HeaderMap, Method, Version};
use quorate_http::axum::response::Response;
use quorate_http::{Connection, ValidToken};
use tokio::time::{Instant, sleep_until, timeout};
use tonic::Status;

use crate::anonymous_limit::AnonymousLimit;
use crate::errors::{
    DENIED, INVALID_TOKEN, NO_LEADER, NO_PASSWORDS, NO_USER, STOPPED, TIMED_OUT, TOO_MANY_REQUESTS,
    WRONG_PASSWORD,
};
use crate::leader::{FAILOVER_TIME, Leader};
use crate::messages::{Authenticate, Authenticated, Header};
use crate::respond::{Outgoing, Reply, respond};
use crate::routes::{self, Call, Route};
use crate::tenant::{SMALL_BYTES_MAX, Shared, Tenant, WITHIN};
use crate::unsent::Recipient;
use crate::watch::hub::Hubs;
use crate::wire::{self, Encoding, Input, MESSAGE_BYTES_MAX, Messages};
use crate::{compactor, health};

/// The most cached tenants. Each has a session, which its principal's requests share.
const TENANTS_MAX: usize = 1024;

/// The approximate memory use of a running call and of an unsent response, without their messages.
const CALL_BYTES: usize = 16 << 10;
const RESPONSE_BYTES: usize = 4 << 10;

/// A call that waits for memory counts as this many streams, which limits how many calls can wait.
const WAITING_CALL_SEATS: usize = 32;

/// A message up to this size, such as the answer to a keep-alive, never waits behind events.
const TINY_BYTES_MAX: usize = 128;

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
    strangers: AnonymousLimit,
}

impl Front {
    pub(crate) fn new(
        shared: Arc<Shared>,
        http: &quorate::config::HttpConfig,
        kv: Kv,
        client: Option<String>,
    ) -> Self {
        Self {
            shared,
            kv,
            client,
            client_timeout: http.client_timeout,
            has_tokens: !http.tokens_file.as_os_str().is_empty(),
            tenants: Mutex::default(),
            strangers: AnonymousLimit::default(),
        }
    }

    pub(crate) async fn answer(self: Arc<Self>, request: Request, client: Connection) -> Response {
        let is_grpc = request.version() == Version::HTTP_2 && has_grpc_body(request.headers());
        let encoding = if is_grpc { Encoding::Grpc } else { Encoding::Json };
        let path = request.uri().path();
        if health::PATHS.contains(&path) {
            return Box::pin(health::probe(request.uri(), &self.kv, self.shared.node.as_deref()))
                .await;
        }
        let holder = request.extensions().get::<Holder>().cloned().unwrap_or_default();
        let mut recipient = Recipient { holder, transfers: None };
        let reply = self.run(encoding, request, &client, &mut recipient).await;
        if let Err(status) = &reply {
            self.shared.stats.count_failure(status.code());
        }
        respond(encoding, reply, recipient)
    }

    async fn run(
        &self,
        encoding: Encoding,
        request: Request,
        client: &Connection,
        recipient: &mut Recipient,
    ) -> Result<Reply, Status> {
        // No web page can make a browser send gRPC, whose clients put other things in the host.
        if encoding == Encoding::Json {
            client
                .check_origin(&request)
                .map_err(|error| Status::permission_denied(error.to_string()))?;
        }
        let (head, body) = request.into_parts();
        let is_gzip = match head.headers.get("grpc-encoding").map(|name| name.as_bytes()) {
            None | Some(b"identity") => false,
            Some(b"gzip") => true,
            Some(_) => return Err(Status::unimplemented("the only compression is gzip")),
        };
        let (path, input) = (head.uri.path(), Input { encoding, body, is_gzip });
        if let Some(method @ ("Check" | "Watch")) = path.strip_prefix("/grpc.health.v1.Health/") {
            let request = Box::pin(self.strangers.receive(input)).await?;
            return health::check(&request, method == "Watch", client);
        }
        let is_login = path == "/etcdserverpb.Auth/Authenticate"
            || routes::json_method(path) == Some("auth/authenticate");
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
        let tenant = Arc::clone(&hubs.tenant);
        recipient.transfers = Some(tenant.account.of_responses.clone());
        let url = (route.method() == "MemberList").then(|| self.url(&head)).flatten();
        let call = Call { hubs, input, message: Bytes::new(), url };
        let allowed =
            head.headers.get("grpc-timeout").and_then(|it| wire::parse_timeout(it.as_bytes()));
        let deadline = allowed.and_then(|time| Instant::now().checked_add(time));
        let leader = needs_leader(&head.headers).then_some(leader);
        let mut interrupted = interruption(token, leader.clone()).boxed();
        if let Some(status) = (&mut interrupted).now_or_never() {
            return Err(status);
        }
        let seat =
            tenant.account.streams.try_take(route.lasts().into()).ok_or(TOO_MANY_REQUESTS)?;
        if let Some(leader) = leader
            && Box::pin(leader.is_missing()).await
        {
            return Err(NO_LEADER.into());
        }
        let waits = route.waits();
        let executed = pin!(self.execute(route, &tenant, call, &recipient.holder));
        let reply = tokio::select! {
            biased;
            // A client takes these errors to mean that nothing was written, and may repeat a write.
            // They therefore end only streams, and the requests that wait for other clients.
            status = &mut interrupted, if waits => return Err(status),
            () = async { client.closing().await }, if waits => return Err(STOPPED.into()),
            reply = tenant.account.by_turns(executed) => reply?,
            status = expiry(deadline) => return Err(status),
        };
        let Reply::Many(messages) = reply else { return Ok(reply) };
        let closing = client.closing();
        let end = async move {
            let _seat = seat;
            tokio::select! {
                biased;
                status = interrupted => status,
                () = closing => STOPPED.into(),
                status = expiry(deadline) => status,
            }
        };
        Ok(Reply::Many(until(end.boxed(), Arc::clone(&tenant), messages)))
    }

    /// Receives the message of a call, and runs its method within the principal's account.
    async fn execute(
        &self,
        route: &Route,
        tenant: &Tenant,
        mut call: Call,
        holder: &Holder,
    ) -> Result<Reply, Status> {
        let account = &tenant.account;
        if let Some(authorizer) = &tenant.authorizer {
            authorizer.precheck_any(WITHIN).await.map_err(|_| DENIED)?;
        }
        // The call is charged to the memory of its account. If that is used up, the call waits
        // until enough is free for a small message, which is then `covered` while it arrives.
        let (mut request, mut covered) = (Share::default(), 0);
        if !account.requests.try_cover(&mut request, CALL_BYTES) {
            let _seats = account.streams.try_take(WAITING_CALL_SEATS).ok_or(TOO_MANY_REQUESTS)?;
            covered = SMALL_BYTES_MAX;
            let room = account.requests.take(CALL_BYTES + covered, WITHIN);
            request = room.await.ok_or(TOO_MANY_REQUESTS)?;
        }
        if !route.takes_many() {
            // A larger message is charged as it arrives, so that a slow sender holds only what it
            // has sent.
            let (account, mut share) = (Arc::clone(account), Share::default());
            let transfer = account.of_requests.begin(holder);
            let has_room = move |bytes| {
                transfer.advance();
                bytes <= covered || account.requests.try_cover(&mut share, bytes)
            };
            let message = timeout(self.client_timeout, call.input.one(MESSAGE_BYTES_MAX, has_room));
            call.message = message.await.map_err(|_| TIMED_OUT)??;
        }
        if !account.requests.try_cover(&mut request, CALL_BYTES + call.message.len()) {
            return Err(TOO_MANY_REQUESTS.into());
        }
        let mut small = Share::default();
        if route.lasts() {
            // A long-lived call is already counted as a stream, so charge only its message.
            request.shrink_to(call.message.len());
        } else {
            let room = account.calls.take(RESPONSE_BYTES + SMALL_BYTES_MAX, WITHIN);
            small = room.await.ok_or(TOO_MANY_REQUESTS)?;
        }
        let mut reply = (route.handler)(call).await?;
        if let Reply::One(one) = &mut reply {
            // Do not wait for free memory, because the response is already allocated. Report a
            // timeout rather than a refusal, because a write may have been applied.
            if !tenant.try_cover(&mut one.share, one.bytes) {
                return Err(TIMED_OUT.into());
            } else if route.lasts() {
                small = account
                    .calls
                    .take(RESPONSE_BYTES + one.bytes, WITHIN)
                    .await
                    .ok_or(TIMED_OUT)?;
            }
            if one.bytes <= SMALL_BYTES_MAX {
                small.shrink_to(RESPONSE_BYTES + one.bytes);
                one.share = small;
            }
        }
        Ok(reply)
    }

    /// Returns the URL at which the client has reached the gateway.
    fn url(&self, head: &Parts) -> Option<String> {
        let host = head.headers.get(HOST).and_then(|host| host.to_str().ok());
        let host = host.or_else(|| Some(head.uri.authority()?.as_str()))?;
        // With `proxy`, the client uses TLS, too.
        let scheme = if self.shared.config.tls == HttpTls::Off { "http" } else { "https" };
        Some(format!("{scheme}://{host}"))
    }

    /// Returns the state of a principal, if it may use the gateway.
    fn admit(&self, name: &str, client: &Connection) -> Result<Admitted, Status> {
        if self.client.as_ref().is_some_and(|own| own != name) {
            return Err(DENIED.into());
        }
        let mut tenants = self.tenants.lock();
        let (hubs, leader) = match tenants.get(name) {
            Some(known) => known.clone(),
            None => {
                let tenant = Arc::new(self.tenant(name)?);
                if !self.shared.config.compact_after.is_zero() {
                    let age = self.shared.config.compact_after;
                    tokio::spawn(compactor::run(Arc::downgrade(&tenant), age));
                }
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
        let Authenticate { name, password } = self.strangers.receive(input).await?;
        if !self.has_tokens {
            return Err(NO_PASSWORDS.into());
        }
        client.token(password.as_bytes()).filter(|it| it.name() == name).ok_or(WRONG_PASSWORD)?;
        Ok(Reply::one(Authenticated { header: Some(Header::default()), token: password }))
    }
}

/// Forwards `messages` as the principal's account has free memory for them. The stream ends at its
/// first error, or with the status of `end`.
fn until(
    end: BoxFuture<'static, Status>,
    tenant: Arc<Tenant>,
    messages: Messages<Outgoing>,
) -> Messages<Outgoing> {
    let next = async |(mut end, tenant, mut messages): (BoxFuture<'static, _>, Arc<Tenant>, _)| {
        let next = tokio::select! {
            biased;
            status = &mut end => Err(status),
            next = next_covered(&tenant, &mut messages) => next,
        };
        let next = next.inspect_err(|status| tenant.shared.stats.count_failure(status.code()))?;
        Ok(next.map(|message| (message, (end, tenant, messages))))
    };
    stream::try_unfold((end, tenant, messages), next).boxed()
}

/// A waiting event takes little memory, because it shares its value with the other watchers.
async fn next_covered(
    tenant: &Tenant,
    messages: &mut Messages<Outgoing>,
) -> Result<Option<Outgoing>, Status> {
    let account = &tenant.account;
    let Some(mut next) = account.by_turns(messages.next()).await.transpose()? else {
        return Ok(None);
    };
    let budget = match next.bytes {
        ..=TINY_BYTES_MAX if account.messages.try_cover(&mut next.share, next.bytes) => None,
        ..=TINY_BYTES_MAX => Some(&account.calls),
        bytes if bytes <= SMALL_BYTES_MAX => Some(&account.messages),
        bytes => (!tenant.try_cover(&mut next.share, bytes)).then_some(&account.responses),
    };
    if let Some(budget) = budget {
        // After this error, a client opens the stream again.
        next.share = budget.take(next.bytes, WITHIN).await.ok_or(TIMED_OUT)?;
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

/// Completes at the deadline that the client has set.
async fn expiry(deadline: Option<Instant>) -> Status {
    let Some(deadline) = deadline else { return pending().await };
    sleep_until(deadline).await;
    Status::deadline_exceeded("context deadline exceeded")
}

/// Returns whether the request uses gRPC. Other requests use the JSON form of the etcd API.
fn has_grpc_body(headers: &HeaderMap) -> bool {
    headers.get(CONTENT_TYPE).is_some_and(|it| it.as_bytes().starts_with(b"application/grpc"))
}

/// Returns whether the client wants the call to fail while the cluster has no leader, as etcd's
/// `WithRequireLeader` asks. The second header is the JSON form of the first.
fn needs_leader(headers: &HeaderMap) -> bool {
    let names = ["hasleader", "grpc-metadata-hasleader"];
    names.iter().any(|name| headers.get(*name).is_some_and(|value| value == "true"))
}

/// Limits how long a call waits for a node that is not ready, if its client has asked to fail while
/// there is no leader (etcd's `WithRequireLeader`).
///
/// Returns the time to wait, which is enough for an election, and the "no leader" response to send
/// after it. Returns `None` for other calls, which wait as usual.
pub(crate) fn impatience(headers: &HeaderMap) -> Option<(Duration, Response)> {
    let encoding = if has_grpc_body(headers) { Encoding::Grpc } else { Encoding::Json };
    // The client is not authenticated yet, so this short response counts against no limits.
    let recipient = Recipient { holder: Holder::default(), transfers: None };
    needs_leader(headers)
        .then(|| (FAILOVER_TIME, respond(encoding, Err(NO_LEADER.into()), recipient)))
}
