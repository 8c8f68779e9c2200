//! The replicated types of the node's program.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::State;
use quorate::state::TypeStatus;
use serde::Serialize;
use utoipa::ToSchema;

use super::query::Query;
use crate::error::ApiError;
use crate::state::{AppState, Monitor};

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

/// The node's view of a type in one group.
#[derive(Debug, Serialize, ToSchema)]
struct TypeInGroup {
    group: u32,
    /// The version that the group uses, or null if it accepts no commands yet.
    active_version: Option<u32>,
    /// Whether the group uses the version and all commands of this node's program.
    is_current: bool,
    /// The members that have not announced that version and those commands.
    waits_for: Vec<u64>,
    /// The number of namespaces with a value.
    values: u64,
    /// The size of these values in this node's last checkpoint.
    stored_bytes: u64,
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

impl From<TypeStatus> for TypeInGroup {
    fn from(status: TypeStatus) -> Self {
        Self {
            group: status.group.number(),
            active_version: status.active_version,
            is_current: status.is_current,
            waits_for: status.waits_for.iter().map(|node| node.number()).collect(),
            values: status.values,
            stored_bytes: status.stored_bytes,
        }
    }
}
