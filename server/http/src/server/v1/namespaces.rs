//! Lists organisations and their namespaces, and removes empty ones.

use axum::Json;
use axum::extract::State;
use axum::response::NoContent;
use serde::Serialize;
use utoipa::ToSchema;

use super::params::{After, Freshness, Limit, Within, org_read_options, page_token};
use super::path::{NamespacePath, OrgPath};
use super::query::Query;
use crate::server::error::{ApiError, Code};
use crate::server::state::AppState;

/// Organisations in byte order.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct OrgPage {
    orgs: Vec<String>,
    /// The `after` of the next page, or null if this page is the last.
    next: Option<String>,
}

/// List the organisations that have a namespace
#[utoipa::path(
    get,
    path = "/v1/ns",
    params(After, Limit, Freshness, Within),
    responses((status = 200, description = "A page.", body = OrgPage))
)]
pub(super) async fn list_orgs(
    State(state): State<AppState>,
    mut query: Query,
) -> Result<Json<OrgPage>, ApiError> {
    let after = After::take_name(&mut query)?;
    let Limit { limit } = Limit::take(&mut query)?;
    let options = org_read_options(query)?;
    let orgs = state.node().kv().orgs(after.as_deref(), limit, options).await?;
    let next = orgs.last().filter(|_| orgs.len() == limit).map(page_token);
    Ok(Json(OrgPage { orgs, next }))
}

/// Namespaces in byte order.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct NamespacePage {
    namespaces: Vec<Namespace>,
    /// The `after` of the next page, or null if this page is the last.
    next: Option<String>,
}

#[derive(Debug, Serialize, ToSchema)]
struct Namespace {
    ns: String,
    revision: u64,
    /// The number of keys.
    keys: Option<u64>,
    /// The bytes that count against the limit of the state.
    state_bytes: u64,
}

/// List the namespaces of an organisation
#[utoipa::path(
    get,
    path = "/v1/ns/{org}",
    params(OrgPath, After, Limit, Freshness, Within),
    responses((status = 200, description = "A page.", body = NamespacePage))
)]
pub(super) async fn list_namespaces(
    State(state): State<AppState>,
    OrgPath { org }: OrgPath,
    mut query: Query,
) -> Result<Json<NamespacePage>, ApiError> {
    let after = After::take_name(&mut query)?;
    let Limit { limit } = Limit::take(&mut query)?;
    let (after, options) = (after.as_deref(), org_read_options(query)?);
    let page = state.node().kv().namespaces(&org, after, limit, options).await?;
    let namespaces = page.namespaces.iter().map(|namespace| Namespace {
        ns: namespace.shard.namespace().into(),
        revision: namespace.revision,
        keys: namespace.keys,
        state_bytes: namespace.state_bytes,
    });
    Ok(Json(NamespacePage { namespaces: namespaces.collect(), next: page.next.map(page_token) }))
}

/// Remove an empty namespace
///
/// A later write creates it again, above every revision that it had.
#[utoipa::path(
    delete,
    path = "/v1/ns/{org}/{ns}",
    params(OrgPath, NamespacePath, Within),
    responses(
        (status = 204, description = "The namespace was removed."),
        (status = 404, description = "The namespace does not exist.", body = ApiError),
        (status = 422, description = "It is not empty, or has moved.", body = ApiError),
    )
)]
pub(super) async fn remove_namespace(
    State(state): State<AppState>,
    NamespacePath { ns }: NamespacePath,
    query: Query,
) -> Result<NoContent, ApiError> {
    match state.node().kv().remove_namespace(&ns, Within::finish(query)?).await? {
        true => Ok(NoContent),
        false => Err(ApiError::new(Code::NotFound, format!("no namespace {ns}"))),
    }
}
