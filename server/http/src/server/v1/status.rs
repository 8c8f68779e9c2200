//! The cluster as one node sees it.

use axum::Json;
use axum::extract::State;

use super::query::Query;
use crate::json::Status;
use crate::server::error::ApiError;
use crate::server::state::Monitor;

/// Show the cluster as this node sees it
///
/// With access rules, this needs the right `read` on the namespace `quorate/status`.
#[utoipa::path(
    get,
    path = "/v1/status",
    responses((status = 200, description = "The status. It needs no quorum.", body = Status))
)]
pub(super) async fn get_status(
    State(monitor): State<Monitor>,
    query: Query,
) -> Result<Json<Status>, ApiError> {
    query.finish()?;
    let status = monitor.permitted()?.node().status();
    Ok(Json(status.into()))
}
