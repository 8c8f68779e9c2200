//! Deletes event streams, and hands them to archivers.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use quorate::events::limits::{LEASE_MS_MAX, LEASE_MS_MIN};
use quorate::events::{ArchiveJob, Removed};
use serde::Serialize;
use utoipa::ToSchema;

use super::params::Within;
use super::path::{NamePath, NamespacePath, OrgPath};
use super::query::{NUMBER_MAX, Query};
use crate::server::error::{ApiError, Code};
use crate::server::state::AppState;

/// The default of `lease_ms`.
const LEASE_MS: u64 = 30_000;

#[derive(Debug, Serialize, ToSchema)]
pub(super) struct StreamRemoved {
    /// The number of the stream's last event.
    last: u64,
}

/// Delete a stream for good
#[utoipa::path(
    delete,
    path = "/v1/ns/{org}/{ns}/streams/{name}",
    params(
        OrgPath, NamespacePath, NamePath, Within,
        ("expected" = Option<u64>, Query, description = "The number of the stream's last event."),
        ("closed_revision" = Option<u64>, Query, description = "Completes an archive job: deletes \
            only the stream that was closed at this revision."),
    ),
    responses(
        (status = 200, description = "The stream was deleted.", body = StreamRemoved),
        (status = 404, description = "The stream does not exist.", body = ApiError),
        (status = 409, description = "The last event is `details.last`.", body = ApiError),
    )
)]
pub(super) async fn delete_stream(
    State(state): State<AppState>,
    NamespacePath { ns }: NamespacePath,
    NamePath { name }: NamePath,
    mut query: Query,
) -> Result<Json<StreamRemoved>, ApiError> {
    let expected = query.number("expected", 0..=NUMBER_MAX)?;
    let closed = query.number("closed_revision", 0..=NUMBER_MAX)?;
    let store = state.node().event_store().clone().within(Within::finish(query)?);
    let removed = match (closed, expected) {
        (None, _) => store.delete(&ns, &name, expected).await?,
        (Some(revision), None) => {
            store.complete_job(&ns, &ArchiveJob { stream: name.clone(), revision }).await?
        }
        (Some(_), Some(_)) => {
            return Err(ApiError::refused("give `expected` or `closed_revision`, not both"));
        }
    };
    answer(&name, removed)
}

/// Close a stream, and queue it for the archive
#[utoipa::path(
    post,
    path = "/v1/ns/{org}/{ns}/streams/{name}/archive",
    params(
        OrgPath, NamespacePath, NamePath, Within,
        ("expected" = Option<u64>, Query, description = "The number of the stream's last event."),
    ),
    responses(
        (status = 200, description = "The stream is closed.", body = StreamRemoved),
        (status = 404, description = "The stream does not exist.", body = ApiError),
        (status = 409, description = "The last event is `details.last`.", body = ApiError),
    )
)]
pub(super) async fn archive_stream(
    State(state): State<AppState>,
    NamespacePath { ns }: NamespacePath,
    NamePath { name }: NamePath,
    mut query: Query,
) -> Result<Json<StreamRemoved>, ApiError> {
    let expected = query.number("expected", 0..=NUMBER_MAX)?;
    let store = state.node().event_store().clone().within(Within::finish(query)?);
    answer(&name, store.archive(&ns, &name, expected).await?)
}

fn answer(name: &str, removed: Removed) -> Result<Json<StreamRemoved>, ApiError> {
    match removed {
        Removed::Done { last } => Ok(Json(StreamRemoved { last })),
        Removed::Missing => Err(ApiError::new(Code::NotFound, format!("no stream {name:?}"))),
        Removed::Conflict { last } => {
            let message =
                format!("the last event of stream {name:?} is {last}, not the expected one");
            Err(ApiError::new(Code::Conflict, message).with("last", last))
        }
    }
}

#[derive(Debug, Serialize, ToSchema)]
pub(super) struct LeasedStream {
    stream: String,
    /// Every page of the stream must have this value, and its deletion takes it.
    closed_revision: u64,
}

/// Lease a closed stream, in order to store it elsewhere and then delete it
#[utoipa::path(
    post,
    path = "/v1/ns/{org}/{ns}/archive/lease",
    params(
        OrgPath, NamespacePath, Within,
        ("lease_ms" = Option<u64>, Query, minimum = 1000, maximum = 86_400_000,
            description = "When other archivers may take the stream over; 30,000 by default."),
    ),
    responses(
        (status = 200, description = "The stream is leased.", body = LeasedStream),
        (status = 404, description = "No closed stream is ready.", body = ApiError),
    )
)]
pub(super) async fn lease_stream(
    State(state): State<AppState>,
    NamespacePath { ns }: NamespacePath,
    mut query: Query,
) -> Result<Json<LeasedStream>, ApiError> {
    let lease_ms = query.number("lease_ms", LEASE_MS_MIN..=LEASE_MS_MAX)?.unwrap_or(LEASE_MS);
    let store = state.node().event_store().clone().within(Within::finish(query)?);
    let job = store.lease_job(&ns, Duration::from_millis(lease_ms)).await?;
    let ArchiveJob { stream, revision } =
        job.ok_or_else(|| ApiError::new(Code::NotFound, "no closed stream is ready"))?;
    Ok(Json(LeasedStream { stream, closed_revision: revision }))
}
