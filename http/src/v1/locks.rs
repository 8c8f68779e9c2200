//! Locks for clients that renew and release them by hand.
//!
//! The node keeps nothing for a holder, so each request may go to another node.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::response::NoContent;
use quorate::kv::ReadOptions;
use quorate::lock::limits::{MS_MAX, PAGE_LOCKS_MAX};
use quorate::lock::protocol::{self, Acquired};
use quorate::lock::{self, LockError};
use quorate::{Kv, ShardKey};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep, timeout_at};
use utoipa::ToSchema;

use super::body::{JsonBody, integer};
use super::params::{After, AtLeast, Freshness, Limit, Within, page_token, read_options};
use super::path::{NamePath, NamespacePath, OrgPath};
use super::query::{Query, in_range};
use crate::error::{ApiError, Code};
use crate::state::AppState;

/// How often a waiting request looks for its grant in the node's own state.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The shortest time for which a waiter keeps its position without repeating its request.
const QUEUE_MS_MIN: u64 = 3000;

#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct AcquireRequest {
    /// A name that no other client uses. A request of the current holder renews the lock.
    #[schema(min_length = 1, example = "worker-7")]
    holder: String,
    /// How long the lock lasts without a renewal.
    #[serde(deserialize_with = "integer")]
    #[schema(minimum = 1, maximum = 86_400_000, example = 10_000)]
    ttl_ms: u64,
    /// How long to wait in the queue if another client holds the lock.
    #[serde(default, deserialize_with = "integer")]
    #[schema(maximum = 86_400_000)]
    wait_ms: u64,
    /// Waiters with a higher priority are served first.
    #[serde(default, deserialize_with = "integer")]
    priority: i32,
    /// Text that other clients see.
    #[serde(default)]
    metadata: String,
}

#[derive(Debug, Serialize, ToSchema)]
pub(super) struct LockGranted {
    /// The fencing token. It is greater than that of every earlier grant in the namespace.
    token: u64,
    /// How long the request waited. The time to live began at least this long after it was sent.
    waited_ms: u64,
}

/// Acquire a lock
#[utoipa::path(
    post,
    path = "/v1/ns/{org}/{ns}/locks/{name}/acquire",
    params(OrgPath, NamespacePath, NamePath, Within),
    request_body = AcquireRequest,
    responses(
        (status = 200, description = "The client holds the lock.", body = LockGranted),
        (status = 409, body = ApiError,
            description = "`details.holder` has the lock, for `details.left_ms` unless renewed."),
    )
)]
pub(super) async fn acquire_lock(
    State(state): State<AppState>,
    NamespacePath { ns }: NamespacePath,
    NamePath { name }: NamePath,
    query: Query,
    JsonBody(request): JsonBody<AcquireRequest>,
) -> Result<Json<LockGranted>, ApiError> {
    let within = Within::finish(query)?;
    let AcquireRequest { holder, ttl_ms, wait_ms, priority, metadata } = &request;
    // A waiter whose client is gone leaves the queue after this time.
    let queue_ms = in_range("ttl_ms", *ttl_ms, 1..=MS_MAX)?.max(QUEUE_MS_MIN);
    let began = Instant::now();
    let deadline = began + Duration::from_millis(in_range("wait_ms", *wait_ms, 0..=MS_MAX)?);
    let kv = state.node().kv();
    let mut is_queued = false;
    loop {
        let sent_at = Instant::now();
        // With zero, the request either gets the lock or leaves the queue.
        let stay_ms = if sent_at < deadline { queue_ms } else { 0 };
        let body = (&name, holder, ttl_ms, stay_ms, priority, metadata);
        let answer = match kv.call(&ns, protocol::ACQUIRE, &body, within).await {
            Ok(answered) => answered.answer,
            Err(_) if is_queued => return Err(still_queued("the cluster did not answer")),
            Err(error) => return Err(error.into()),
        };
        match answer {
            Acquired::Granted { token, .. } => {
                let waited_ms = (sent_at - began).as_millis() as u64;
                return Ok(Json(LockGranted { token, waited_ms }));
            }
            Acquired::Held { by, left_ms } => {
                let held = LockError::Held { by: by.clone(), left: Duration::from_millis(left_ms) };
                let error = ApiError::new(Code::Conflict, held.to_string());
                return Err(error.with("holder", by).with("left_ms", left_ms));
            }
            Acquired::Waiting { .. } => is_queued = true,
            _ => return Err(ApiError::new(Code::Overloaded, LockError::QueueFull.to_string())),
        }
        let repeat_at = deadline.min(sent_at + Duration::from_millis(queue_ms / 3));
        tokio::select! {
            _ = timeout_at(repeat_at, granted(kv, &ns, &name, holder)) => {}
            () = state.closing() => return Err(still_queued("the node shuts down")),
        }
    }
}

/// Completes when this node's state shows that `holder` has the lock.
async fn granted(kv: &Kv, shard: &ShardKey, name: &str, holder: &str) {
    loop {
        sleep(POLL_INTERVAL).await;
        let current = kv.ask(shard, protocol::HOLDER, &name, ReadOptions::local()).await;
        // The next request for the lock reports any error.
        let current: Option<(String, u64)> = current.unwrap_or_default();
        if current.is_some_and(|(current, _)| current == holder) {
            return;
        }
    }
}

fn still_queued(cause: &str) -> ApiError {
    let message = format!("{cause}, and the holder may still get the lock; repeat the request");
    ApiError::new(Code::OutcomeUnknown, message)
}

#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct RenewRequest {
    /// The token of the grant.
    #[serde(deserialize_with = "integer")]
    token: u64,
    /// The lock lasts at least this long from now.
    #[serde(deserialize_with = "integer")]
    #[schema(minimum = 1, maximum = 86_400_000, example = 10_000)]
    ttl_ms: u64,
}

/// Renew a lock
#[utoipa::path(
    post,
    path = "/v1/ns/{org}/{ns}/locks/{name}/renew",
    params(OrgPath, NamespacePath, NamePath, Within),
    request_body = RenewRequest,
    responses(
        (status = 204, description = "The lock was renewed."),
        (status = 409, description = "The token does not hold the lock.", body = ApiError),
    )
)]
pub(super) async fn renew_lock(
    State(state): State<AppState>,
    NamespacePath { ns }: NamespacePath,
    NamePath { name }: NamePath,
    query: Query,
    JsonBody(RenewRequest { token, ttl_ms }): JsonBody<RenewRequest>,
) -> Result<NoContent, ApiError> {
    let body = (&name, token, in_range("ttl_ms", ttl_ms, 1..=MS_MAX)?);
    let renewed =
        state.node().kv().call(&ns, protocol::RENEW, &body, Within::finish(query)?).await?;
    if_held(renewed.answer, &name, token)
}

#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ReleaseRequest {
    /// The token of the grant.
    #[serde(deserialize_with = "integer")]
    token: u64,
}

/// Release a lock
#[utoipa::path(
    post,
    path = "/v1/ns/{org}/{ns}/locks/{name}/release",
    params(OrgPath, NamespacePath, NamePath, Within),
    request_body = ReleaseRequest,
    responses(
        (status = 204, description = "The lock was released."),
        (status = 409, description = "The token does not hold the lock.", body = ApiError),
    )
)]
pub(super) async fn release_lock(
    State(state): State<AppState>,
    NamespacePath { ns }: NamespacePath,
    NamePath { name }: NamePath,
    query: Query,
    JsonBody(ReleaseRequest { token }): JsonBody<ReleaseRequest>,
) -> Result<NoContent, ApiError> {
    let within = Within::finish(query)?;
    let released = state.node().kv().call(&ns, protocol::RELEASE, &(&name, token), within).await?;
    if_held(released.answer, &name, token)
}

fn if_held(is_held: bool, name: &str, token: u64) -> Result<NoContent, ApiError> {
    is_held.then_some(NoContent).ok_or_else(|| {
        let message =
            format!("token {token} does not hold lock {name:?}; it expired or was released");
        ApiError::new(Code::Conflict, message)
    })
}

/// A lock that is held.
#[derive(Debug, Serialize, ToSchema)]
struct Lock {
    name: String,
    holder: String,
    /// The fencing token.
    token: u64,
    /// The log time at which the lock expires unless it is renewed.
    expires_log_time_ms: u64,
    metadata: String,
}

impl From<lock::Lock> for Lock {
    fn from(lock: lock::Lock) -> Self {
        let lock::Lock { name, holder, token, expires, metadata, .. } = lock;
        Self { name, holder, token, expires_log_time_ms: expires.as_ms(), metadata }
    }
}

#[derive(Debug, Serialize, ToSchema)]
struct Waiter {
    holder: String,
    priority: i32,
    metadata: String,
}

#[derive(Debug, Serialize, ToSchema)]
pub(super) struct LockWithWaiters {
    #[serde(flatten)]
    lock: Lock,
    /// The queue, beginning with the next holder.
    waiters: Vec<Waiter>,
}

/// Show a lock and its waiters
#[utoipa::path(
    get,
    path = "/v1/ns/{org}/{ns}/locks/{name}",
    params(OrgPath, NamespacePath, NamePath, Freshness, AtLeast, Within),
    responses(
        (status = 200, description = "The lock is held.", body = LockWithWaiters),
        (status = 404, description = "The lock is free.", body = ApiError),
    )
)]
pub(super) async fn get_lock(
    State(state): State<AppState>,
    NamespacePath { ns }: NamespacePath,
    NamePath { name }: NamePath,
    query: Query,
) -> Result<Json<LockWithWaiters>, ApiError> {
    let found = state.node().locks().get(&ns, &name, read_options(query)?).await?;
    let (lock, waiters) =
        found.ok_or_else(|| ApiError::new(Code::NotFound, format!("lock {name:?} is free")))?;
    let waiters = waiters.into_iter().map(|waiter| {
        let lock::Waiter { holder, priority, metadata, .. } = waiter;
        Waiter { holder, priority, metadata }
    });
    Ok(Json(LockWithWaiters { lock: lock.into(), waiters: waiters.collect() }))
}

/// Locks in the order of their names.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct LockPage {
    locks: Vec<Lock>,
    /// The `after` of the next page, or null if this page is the last.
    next: Option<String>,
}

/// List the locks that are held
#[utoipa::path(
    get,
    path = "/v1/ns/{org}/{ns}/locks",
    params(
        OrgPath, NamespacePath, After, Limit, Freshness, AtLeast, Within,
        ("prefix" = Option<String>, Query, description = "The beginning of the names."),
    ),
    responses((status = 200, description = "A page of at most 500 locks.", body = LockPage))
)]
pub(super) async fn list_locks(
    State(state): State<AppState>,
    NamespacePath { ns }: NamespacePath,
    mut query: Query,
) -> Result<Json<LockPage>, ApiError> {
    let prefix = query.text("prefix")?.unwrap_or_default();
    let after = After::take_name(&mut query)?;
    let Limit { limit } = Limit::take(&mut query)?;
    let (after, limit) = (after.as_deref(), limit.min(PAGE_LOCKS_MAX));
    let options = read_options(query)?;
    let locks = state.node().locks().list(&ns, &prefix, after, limit as u32, options).await?;
    let next = locks.last().filter(|_| locks.len() == limit).map(|lock| page_token(&lock.name));
    Ok(Json(LockPage { locks: locks.into_iter().map(Lock::from).collect(), next }))
}
