//! Locks for clients that renew and release them by hand.
//!
//! The node keeps nothing for a holder, so each request may go to another node.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::response::NoContent;
use quorate::lock::LockError;
use quorate::lock::limits::MS_MAX;
use quorate::lock::protocol::{self, Acquired};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout_at};
use utoipa::ToSchema;

use super::body::{JsonBody, integer};
use super::leases;
use super::params::Within;
use super::path::{NamePath, NamespacePath, OrgPath};
use super::query::{Query, in_range};
use crate::server::error::{ApiError, Code};
use crate::server::state::AppState;

/// The shortest time for which a waiter keeps its position without repeating its request.
const QUEUE_MS_MIN: u64 = 3000;

#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct AcquireRequest {
    /// A name that no other client uses. A request of the current holder renews the lock.
    #[schema(min_length = 1, example = "worker-7")]
    holder: String,
    /// How long the lock lasts without a renewal. Give either this or `lease`.
    #[serde(default, deserialize_with = "integer")]
    #[schema(minimum = 1, maximum = 86_400_000, example = 10_000)]
    ttl_ms: Option<u64>,
    /// The id of a lease. The lock, or the position in the queue, lasts as long as the lease.
    #[serde(default, deserialize_with = "integer")]
    lease: Option<u64>,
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
        (status = 404, description = "The lease has ended.", body = ApiError),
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
    let AcquireRequest { holder, ttl_ms, lease, wait_ms, priority, metadata } = &request;
    if ttl_ms.is_some() == lease.is_some() {
        return Err(ApiError::refused("give either `ttl_ms` or `lease`"));
    }
    // A waiter without a lease whose client is gone leaves the queue after this time.
    let queue_ms = in_range("ttl_ms", ttl_ms.unwrap_or(1), 1..=MS_MAX)?.max(QUEUE_MS_MIN);
    let began = Instant::now();
    let deadline = began + Duration::from_millis(in_range("wait_ms", *wait_ms, 0..=MS_MAX)?);
    let kv = state.node().kv();
    let mut is_queued = false;
    loop {
        let sent_at = Instant::now();
        // A request that does not wait either gets the lock or leaves the queue.
        let waits = sent_at < deadline;
        let result = if let Some(id) = *lease {
            let body = (&name, holder, id, waits, priority, metadata);
            let result = kv.call(&ns, protocol::ACQUIRE_IN_LEASE, &body, within).await;
            result.map(|answered| answered.answer).transpose().ok_or_else(|| leases::ended(id))?
        } else {
            let body =
                (&name, holder, ttl_ms, if waits { queue_ms } else { 0 }, priority, metadata);
            kv.call(&ns, protocol::ACQUIRE, &body, within).await.map(|answered| answered.answer)
        };
        let answer = match result {
            Ok(answer) => answer,
            Err(_) if is_queued => return Err(still_queued("a repeated request failed")),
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
            // The stored reply of an attempt that did not finish may be out of date.
            _ if kv.idempotency_key().is_some_and(|key| key.is_repeat()) => continue,
            Acquired::Waiting { .. } => is_queued = true,
            _ => return Err(ApiError::new(Code::Overloaded, LockError::QueueFull.to_string())),
        }
        let repeat_at = deadline.min(sent_at + Duration::from_millis(queue_ms / 3));
        tokio::select! {
            _ = timeout_at(repeat_at, state.node().locks().granted(&ns, &name, holder)) => {}
            () = state.closing() => return Err(still_queued("the node shuts down")),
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

#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct LeaveRequest {
    /// The name of the holder or waiter.
    holder: String,
}

/// Leave the queue of a lock, or release it by the holder's name
#[utoipa::path(
    post,
    path = "/v1/ns/{org}/{ns}/locks/{name}/leave",
    params(OrgPath, NamespacePath, NamePath, Within),
    request_body = LeaveRequest,
    responses((status = 204, description = "The holder neither has the lock nor waits for it."))
)]
pub(super) async fn leave_lock(
    State(state): State<AppState>,
    NamespacePath { ns }: NamespacePath,
    NamePath { name }: NamePath,
    query: Query,
    JsonBody(LeaveRequest { holder }): JsonBody<LeaveRequest>,
) -> Result<NoContent, ApiError> {
    let within = Within::finish(query)?;
    state.node().kv().call::<bool>(&ns, protocol::LEAVE, &(name, holder), within).await?;
    Ok(NoContent)
}

#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct ProclaimRequest {
    /// The token of the grant.
    #[serde(deserialize_with = "integer")]
    token: u64,
    /// Text that other clients see. Observers get it as the leader's `value`.
    metadata: String,
}

/// Replace the metadata of a lock
#[utoipa::path(
    post,
    path = "/v1/ns/{org}/{ns}/locks/{name}/proclaim",
    params(OrgPath, NamespacePath, NamePath, Within),
    request_body = ProclaimRequest,
    responses(
        (status = 204, description = "The metadata was replaced."),
        (status = 409, description = "The token does not hold the lock.", body = ApiError),
    )
)]
pub(super) async fn proclaim_lock(
    State(state): State<AppState>,
    NamespacePath { ns }: NamespacePath,
    NamePath { name }: NamePath,
    query: Query,
    JsonBody(ProclaimRequest { token, metadata }): JsonBody<ProclaimRequest>,
) -> Result<NoContent, ApiError> {
    let (body, within) = ((&name, token, metadata), Within::finish(query)?);
    let replaced = state.node().kv().call(&ns, protocol::SET_METADATA, &body, within).await?;
    if_held(replaced.answer, &name, token)
}
