//! The replicated types of the node's program.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::State;
use serde::Serialize;
use utoipa::ToSchema;

use super::query::Query;
use crate::json::TypeInGroup;
use crate::server::error::ApiError;
use crate::server::state::{AppState, Monitor};

/// The registered types, by name.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct TypeList {
    types: Vec<Type>,
}

#[derive(Debug, Serialize, ToSchema)]
struct Type {
    name: String,
    /// The version that this node's program has.
    program_version: u32,
    /// The names of its queries.
    queries: Vec<String>,
    groups: Vec<TypeInGroup>,
}

/// List the replicated types, as this node sees them
///
/// With access rules, this needs the right `read` on the namespace `quorate/status`.
#[utoipa::path(
    get,
    path = "/v1/types",
    responses((status = 200, description = "The types. It needs no quorum.", body = TypeList))
)]
pub(super) async fn list_types(
    State(state): State<AppState>,
    State(monitor): State<Monitor>,
    query: Query,
) -> Result<Json<TypeList>, ApiError> {
    query.finish()?;
    let mut types = BTreeMap::new();
    for status in monitor.permitted()?.served().types() {
        let queries = state.codecs(&status.name)?.queries.keys();
        let listed = types.entry(status.name.clone()).or_insert_with(|| Type {
            name: status.name.clone(),
            program_version: status.program_version,
            queries: queries.map(|name| (*name).into()).collect(),
            groups: Vec::new(),
        });
        listed.groups.push(status.into());
    }
    Ok(Json(TypeList { types: types.into_values().collect() }))
}
