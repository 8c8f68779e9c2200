//! Lists event streams by name, status or label.

use axum::Json;
use axum::extract::State;
use quorate::events::{PageToken, Streams};
use serde::Serialize;
use utoipa::ToSchema;

use super::params::{After, AtLeast, Freshness, Limit, Within, page_token, read_options};
use super::path::{NamePath, NamespacePath, OrgPath};
use super::query::Query;
use crate::json::StreamHead;
use crate::server::error::ApiError;
use crate::server::state::AppState;

#[derive(Debug, Serialize, ToSchema)]
struct Stream {
    name: String,
    #[serde(flatten)]
    head: StreamHead,
}

/// Streams in the order of their names. By status, the one that has had it longest comes first.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct StreamList {
    /// The revision of the namespace.
    revision: u64,
    streams: Vec<Stream>,
    /// The `after` of the next page, or null if this page is the last.
    next: Option<String>,
}

/// List streams by prefix, by status, or by label and value
#[utoipa::path(
    get,
    path = "/v1/ns/{org}/{ns}/streams",
    params(
        OrgPath, NamespacePath, After, Limit, Freshness, AtLeast, Within,
        ("prefix" = Option<String>, Query, description = "The beginning of the names."),
        ("status" = Option<String>, Query, description = "The status of the streams."),
        ("label" = Option<String>, Query, description = "A label of the streams."),
        ("value" = Option<String>, Query, description = "The value of that label."),
    ),
    responses((status = 200, description = "A page.", body = StreamList))
)]
pub(super) async fn list_streams(
    State(state): State<AppState>,
    NamespacePath { ns }: NamespacePath,
    mut query: Query,
) -> Result<Json<StreamList>, ApiError> {
    let (prefix, status) = (query.text("prefix")?, query.text("status")?);
    let (label, value) = (query.text("label")?, query.text("value")?);
    let which = match (&prefix, &status, &label, &value) {
        (prefix, None, None, None) => Streams::Prefix(prefix.as_deref().unwrap_or_default()),
        (None, Some(status), None, None) => Streams::Status(status),
        (None, None, Some(label), Some(value)) => Streams::Label(label, value),
        _ => return Err(ApiError::refused("give `prefix`, or `status`, or `label` and `value`")),
    };
    let After { after } = After::take(&mut query)?;
    let Limit { limit } = Limit::take(&mut query)?;
    let (after, options) = (after.map(PageToken::new), read_options(query)?);
    let page =
        state.node().event_store().streams(&ns, which, after.as_ref(), limit, options).await?;
    let streams = page.items.into_iter().map(|it| Stream { name: it.name, head: it.head.into() });
    let next = page.next.map(|token| page_token(token.as_bytes()));
    Ok(Json(StreamList { revision: page.revision, streams: streams.collect(), next }))
}

#[derive(Debug, Serialize, ToSchema)]
struct LabelValue {
    value: String,
    /// The number of streams with this value.
    streams: u64,
}

/// The values of a label, in order.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct LabelValueList {
    /// The revision of the namespace.
    revision: u64,
    values: Vec<LabelValue>,
    /// The `after` of the next page, or null if this page is the last.
    next: Option<String>,
}

/// List the values of a label
#[utoipa::path(
    get,
    path = "/v1/ns/{org}/{ns}/labels/{name}",
    params(OrgPath, NamespacePath, NamePath, After, Limit, Freshness, AtLeast, Within),
    responses((status = 200, description = "A page.", body = LabelValueList))
)]
pub(super) async fn list_label_values(
    State(state): State<AppState>,
    NamespacePath { ns }: NamespacePath,
    NamePath { name }: NamePath,
    mut query: Query,
) -> Result<Json<LabelValueList>, ApiError> {
    let After { after } = After::take(&mut query)?;
    let Limit { limit } = Limit::take(&mut query)?;
    let (after, options) = (after.map(PageToken::new), read_options(query)?);
    let store = state.node().event_store();
    let page = store.label_values(&ns, &name, after.as_ref(), limit, options).await?;
    let values =
        page.items.into_iter().map(|it| LabelValue { value: it.value, streams: it.streams });
    let next = page.next.map(|token| page_token(token.as_bytes()));
    Ok(Json(LabelValueList { revision: page.revision, values: values.collect(), next }))
}
