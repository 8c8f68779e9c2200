//! The reads of locks: one lock, searches, statistics, and the leader of an election.

use axum::Json;
use axum::extract::State;
use axum::response::Response;
use axum::response::sse::{Event, KeepAlive, Sse};
use futures_util::{StreamExt as _, stream};
use quorate::LogTime;
use quorate::lock::LockFilter;
use serde::Serialize;
use utoipa::ToSchema;

use super::params::{After, AtLeast, Freshness, Limit, Within, page_token, read_options};
use super::path::{NamePath, NamespacePath, OrgPath};
use super::query::{NUMBER_MAX, Query};
use super::sse::{last_event, unbuffered};
use crate::json::{Lock, LockStatistics, Observed};
use crate::server::error::{ApiError, Code};
use crate::server::state::AppState;

/// Show a lock and its waiters
#[utoipa::path(
    get,
    path = "/v1/ns/{org}/{ns}/locks/{name}",
    params(OrgPath, NamespacePath, NamePath, Freshness, AtLeast, Within),
    responses(
        (status = 200, description = "The lock is held.", body = Lock),
        (status = 404, description = "The lock is free.", body = ApiError),
    )
)]
pub(super) async fn get_lock(
    State(state): State<AppState>,
    NamespacePath { ns }: NamespacePath,
    NamePath { name }: NamePath,
    query: Query,
) -> Result<Json<Lock>, ApiError> {
    let found = state.node().locks().inspect(&ns, &name, read_options(query)?).await?;
    let free = || ApiError::new(Code::NotFound, format!("lock {name:?} is free"));
    Ok(Json(found.ok_or_else(free)?.into()))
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
        ("holder" = Option<String>, Query, description = "Only the locks of this holder."),
        ("lease" = Option<u64>, Query, description = "Only the locks in this lease."),
        ("metadata" = Option<String>, Query, description = "Text that the metadata contains."),
        ("contested" = Option<bool>, Query, description = "With `true`, only locks with waiters."),
        ("expires_before" = Option<u64>, Query, description = "A log time in milliseconds."),
        ("expires_after" = Option<u64>, Query, description = "A log time in milliseconds."),
    ),
    responses((status = 200, description = "A page of at most 500 locks.", body = LockPage))
)]
pub(super) async fn list_locks(
    State(state): State<AppState>,
    NamespacePath { ns }: NamespacePath,
    mut query: Query,
) -> Result<Json<LockPage>, ApiError> {
    let mut filter = LockFilter::default();
    filter.prefix = query.text("prefix")?.unwrap_or_default();
    filter.holder = query.text("holder")?;
    filter.lease = query.number("lease", 0..=NUMBER_MAX)?;
    filter.metadata = query.text("metadata")?.unwrap_or_default();
    filter.contested = query.boolean("contested")?.unwrap_or(false);
    filter.expires_before = query.number("expires_before", 0..=NUMBER_MAX)?.map(LogTime::from_ms);
    filter.expires_after = query.number("expires_after", 0..=NUMBER_MAX)?.map(LogTime::from_ms);
    let after = After::take_name(&mut query)?;
    let Limit { limit } = Limit::take(&mut query)?;
    let (after, options) = (after.as_deref(), read_options(query)?);
    let page = state.node().locks().find(&ns, &filter, after, limit as u32, options).await?;
    let locks = page.locks.into_iter().map(Lock::from).collect();
    Ok(Json(LockPage { locks, next: page.next.map(page_token) }))
}

/// Show the statistics of locks
#[utoipa::path(
    get,
    path = "/v1/ns/{org}/{ns}/lock-stats",
    params(OrgPath, NamespacePath, Freshness, AtLeast, Within),
    responses((status = 200, description = "The statistics.", body = LockStatistics))
)]
pub(super) async fn get_lock_statistics(
    State(state): State<AppState>,
    NamespacePath { ns }: NamespacePath,
    query: Query,
) -> Result<Json<LockStatistics>, ApiError> {
    let all = state.node().locks().statistics(&ns, read_options(query)?).await?;
    Ok(Json(all.into()))
}

/// Observe the leader of an election
///
/// The leader is the holder of the lock. The first event has the present one, and each further
/// event a change. The stream ends when the node stops or loses the cluster; continue on any node.
#[utoipa::path(
    get,
    path = "/v1/ns/{org}/{ns}/locks/{name}/observe",
    params(OrgPath, NamespacePath, NamePath, Within),
    responses((status = 200, body = Observed, content_type = "text/event-stream",
        description = "Server-sent events. The schema is that of one event."))
)]
pub(super) async fn observe_lock(
    State(state): State<AppState>,
    NamespacePath { ns }: NamespacePath,
    NamePath { name }: NamePath,
    query: Query,
) -> Result<Response, ApiError> {
    let locks = state.node().locks().clone().within(Within::finish(query)?);
    let mut observer = locks.election(&ns, &name).observe();
    let first = observer.next().await?;
    let event = |leader| Event::default().json_data(Observed::from(leader));
    let changes = stream::unfold(Some(observer), move |observer| async move {
        let mut observer = observer?;
        Some(match observer.next().await {
            Ok(leader) => (event(leader), Some(observer)),
            Err(error) => (last_event(&error.into())?, None),
        })
    });
    let events = stream::iter([event(first)]).chain(changes);
    // A leader may last for weeks, and only a write reveals that the client is gone.
    Ok(unbuffered(Sse::new(events.take_until(state.closing())).keep_alive(KeepAlive::default())))
}
