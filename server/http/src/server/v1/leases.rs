//! Leases, which give several locks one lifetime.

use axum::Json;
use axum::extract::State;
use axum::response::NoContent;
use quorate::lock::limits::{MS_MAX, PAGE_LEASES_MAX};
use quorate::lock::protocol;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::body::{JsonBody, integer};
use super::params::{AtLeast, Freshness, Limit, Within, read_options};
use super::path::{LeasePath, NamespacePath, OrgPath};
use super::query::{NUMBER_MAX, Query, in_range};
use crate::json::Lease;
use crate::server::error::{ApiError, Code};
use crate::server::state::AppState;

#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct GrantRequest {
    /// How long the lease lasts after each keep-alive.
    #[serde(deserialize_with = "integer")]
    #[schema(minimum = 1, maximum = 86_400_000, example = 10_000)]
    ttl_ms: u64,
    /// Text that other clients see.
    #[serde(default)]
    metadata: String,
}

#[derive(Debug, Serialize, ToSchema)]
pub(super) struct LeaseAlive {
    id: u64,
    /// The lease lasts at least this long from when the request was sent.
    ttl_ms: u64,
}

/// Create a lease
#[utoipa::path(
    post,
    path = "/v1/ns/{org}/{ns}/leases",
    params(OrgPath, NamespacePath, Within),
    request_body = GrantRequest,
    responses((status = 200, description = "The lease was created.", body = LeaseAlive))
)]
pub(super) async fn grant_lease(
    State(state): State<AppState>,
    NamespacePath { ns }: NamespacePath,
    query: Query,
    JsonBody(GrantRequest { ttl_ms, metadata }): JsonBody<GrantRequest>,
) -> Result<Json<LeaseAlive>, ApiError> {
    let body = (in_range("ttl_ms", ttl_ms, 1..=MS_MAX)?, metadata);
    let within = Within::finish(query)?;
    let granted = state.node().kv().call(&ns, protocol::GRANT_LEASE, &body, within).await?;
    Ok(Json(LeaseAlive { id: granted.answer, ttl_ms }))
}

/// Keep a lease and its locks alive
#[utoipa::path(
    post,
    path = "/v1/ns/{org}/{ns}/leases/{id}/keep-alive",
    params(OrgPath, NamespacePath, LeasePath, Within),
    responses(
        (status = 200, description = "The lease was extended.", body = LeaseAlive),
        (status = 404, description = "The lease has ended.", body = ApiError),
    )
)]
pub(super) async fn keep_lease_alive(
    State(state): State<AppState>,
    NamespacePath { ns }: NamespacePath,
    LeasePath { id }: LeasePath,
    query: Query,
) -> Result<Json<LeaseAlive>, ApiError> {
    let within = Within::finish(query)?;
    let ttl_ms: Option<u64> =
        state.node().kv().call(&ns, protocol::KEEP_ALIVE, &id, within).await?.answer;
    Ok(Json(LeaseAlive { id, ttl_ms: ttl_ms.ok_or_else(|| ended(id))? }))
}

/// End a lease and release its locks
#[utoipa::path(
    post,
    path = "/v1/ns/{org}/{ns}/leases/{id}/revoke",
    params(OrgPath, NamespacePath, LeasePath, Within),
    responses(
        (status = 204, description = "The lease was revoked."),
        (status = 404, description = "The lease had ended before.", body = ApiError),
    )
)]
pub(super) async fn revoke_lease(
    State(state): State<AppState>,
    NamespacePath { ns }: NamespacePath,
    LeasePath { id }: LeasePath,
    query: Query,
) -> Result<NoContent, ApiError> {
    let within = Within::finish(query)?;
    let was_alive: bool =
        state.node().kv().call(&ns, protocol::REVOKE_LEASE, &id, within).await?.answer;
    was_alive.then_some(NoContent).ok_or_else(|| ended(id))
}

pub(super) fn ended(id: u64) -> ApiError {
    let message = format!("lease {id} has expired, was revoked, or is of another namespace");
    ApiError::new(Code::NotFound, message)
}

/// Leases in the order of their ids.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct LeasePage {
    leases: Vec<Lease>,
    /// The `from` of the next page, or null if this page is the last.
    next: Option<u64>,
}

/// List the leases that are alive
#[utoipa::path(
    get,
    path = "/v1/ns/{org}/{ns}/leases",
    params(
        OrgPath, NamespacePath, Limit, Freshness, AtLeast, Within,
        ("from" = Option<u64>, Query, description = "The lowest id."),
    ),
    responses((status = 200, description = "A page of at most 500 leases.", body = LeasePage))
)]
pub(super) async fn list_leases(
    State(state): State<AppState>,
    NamespacePath { ns }: NamespacePath,
    mut query: Query,
) -> Result<Json<LeasePage>, ApiError> {
    let from = query.number("from", 0..=NUMBER_MAX)?.unwrap_or(0);
    let limit = Limit::take(&mut query)?.limit.min(PAGE_LEASES_MAX);
    let leases = state.node().locks().leases(&ns, from, limit as u32, read_options(query)?).await?;
    let next = leases.last().filter(|_| leases.len() == limit).map(|lease| lease.id + 1);
    let leases = leases.into_iter().map(Lease::from);
    Ok(Json(LeasePage { leases: leases.collect(), next }))
}
