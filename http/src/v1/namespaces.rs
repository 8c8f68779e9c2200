//! Lists organisations and their namespaces.

use axum::Json;
use axum::extract::State;
use serde::Serialize;
use utoipa::ToSchema;

use super::params::{After, Freshness, Limit, Within, org_read_options, page_token};
use super::path::OrgPath;
use super::query::Query;
use crate::error::ApiError;
use crate::state::AppState;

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
