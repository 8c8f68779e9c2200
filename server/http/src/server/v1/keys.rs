//! Reads, writes and lists keys.

use axum::Json;
use axum::extract::State;
use axum::http::header::ETAG;
use axum::http::{HeaderName, HeaderValue, StatusCode};
use axum::response::{IntoResponse as _, Response};
use quorate::kv::{DeleteOptions, KvError, PageToken, PutOptions, Scan};
use serde::Serialize;
use utoipa::ToSchema;

use super::body::RawBody;
use super::conditions::{Conditions, entity_tag};
use super::params::{After, AtLeast, Freshness, Limit, Within, page_token, read_options};
use super::path::{KeyPath, NamespacePath, OrgPath};
use super::query::{NUMBER_MAX, Query};
use crate::json::Entry;
use crate::server::error::{ApiError, Code};
use crate::server::state::AppState;

/// The header with the namespace's revision at the time of a read.
const NAMESPACE_REVISION: HeaderName = HeaderName::from_static("quorate-revision");

/// Any bytes. With its key, a value must fit in a frame of 1 MiB.
#[derive(ToSchema)]
#[schema(value_type = String, format = Binary)]
struct Octets(bytes::Bytes);

/// Read a key
#[utoipa::path(
    get,
    path = "/v1/ns/{org}/{ns}/kv/{key}",
    params(
        OrgPath, NamespacePath, KeyPath, Conditions, Freshness, AtLeast, Within,
        ("format" = Option<String>, Query, pattern = "^(raw|json)$",
            description = "`raw` (the default) returns the value alone, and `json` the entry."),
    ),
    responses(
        (status = 200, description = "The key exists.",
            content((Octets = "application/octet-stream"), (Entry = "application/json")),
            headers(
                ("ETag" = String, description = "The revision that modified the key last."),
                ("Quorate-Revision" = u64, description = "The revision of the namespace."),
            )),
        (status = 304, description = "`If-None-Match` has the revision of the key."),
        (status = 404, body = ApiError,
            description = "The key does not exist at `details.namespace_revision`."),
        (status = 412, body = ApiError, description = "The key is at `details.revision`."),
    )
)]
pub(super) async fn get_key(
    State(state): State<AppState>,
    NamespacePath { ns }: NamespacePath,
    KeyPath { key }: KeyPath,
    conditions: Conditions,
    mut query: Query,
) -> Result<Response, ApiError> {
    let as_json = match query.text("format")?.as_deref() {
        None | Some("raw") => false,
        Some("json") => true,
        Some(other) => {
            return Err(ApiError::invalid(format!("unknown format {other:?}; write raw or json")));
        }
    };
    let got = state.node().kv().get(&ns, &key, read_options(query)?).await?;
    let Some(entry) = got.entry else {
        let message = format!("no key {:?} in {ns}", String::from_utf8_lossy(&key));
        return Err(ApiError::new(Code::NotFound, message).with("namespace_revision", got.revision));
    };
    if !conditions.allow_read(entry.modified) {
        return Err(
            KvError::CompareFailed { revision: got.revision, actual: entry.modified }.into()
        );
    }
    let headers =
        [(ETAG, entity_tag(entry.modified)), (NAMESPACE_REVISION, HeaderValue::from(got.revision))];
    Ok(if conditions.is_cached(entry.modified) {
        (StatusCode::NOT_MODIFIED, headers).into_response()
    } else if as_json {
        (headers, Json(Entry::from(&entry))).into_response()
    } else {
        (headers, Octets(entry.value).0).into_response()
    })
}

/// The result of a put.
#[derive(Debug, Serialize, ToSchema)]
struct KeyWritten {
    /// The new revision of the key and of its namespace.
    revision: u64,
    /// The revision that created the key. It equals `revision` for a new key.
    created: u64,
}

/// Set a key to the body of the request
#[utoipa::path(
    put,
    path = "/v1/ns/{org}/{ns}/kv/{key}",
    params(
        OrgPath, NamespacePath, KeyPath, Conditions, Within,
        ("ttl_ms" = Option<u64>, Query, minimum = 1,
            description = "The time to live in milliseconds. Without it, the key never expires."),
    ),
    request_body(content = Octets, content_type = "application/octet-stream"),
    responses(
        (status = 200, description = "The key was set.", body = KeyWritten,
            headers(("ETag" = String, description = "The new revision of the key."))),
        (status = 412, body = ApiError,
            description = "The key is at `details.revision`, which is 0 if it does not exist."),
    )
)]
pub(super) async fn put_key(
    State(state): State<AppState>,
    NamespacePath { ns }: NamespacePath,
    KeyPath { key }: KeyPath,
    conditions: Conditions,
    mut query: Query,
    RawBody(value): RawBody,
) -> Result<Response, ApiError> {
    let mut options = PutOptions::default();
    options.ttl_ms = query.number("ttl_ms", 1..=NUMBER_MAX)?;
    options.within = Within::finish(query)?;
    options.condition = conditions.of_write()?;
    let done = state.node().kv().put(&ns, &key, &value, options).await?;
    let written = KeyWritten { revision: done.revision, created: done.created };
    Ok(([(ETAG, entity_tag(done.revision))], Json(written)).into_response())
}

/// The result of a delete.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct KeyDeleted {
    /// The revision of the namespace.
    revision: u64,
    /// Whether the key existed.
    existed: bool,
}

/// Delete a key
#[utoipa::path(
    delete,
    path = "/v1/ns/{org}/{ns}/kv/{key}",
    params(OrgPath, NamespacePath, KeyPath, Conditions, Within),
    responses(
        (status = 200, description = "The key was deleted, or did not exist.", body = KeyDeleted),
        (status = 412, body = ApiError,
            description = "The key is at `details.revision`, which is 0 if it does not exist."),
    )
)]
pub(super) async fn delete_key(
    State(state): State<AppState>,
    NamespacePath { ns }: NamespacePath,
    KeyPath { key }: KeyPath,
    conditions: Conditions,
    query: Query,
) -> Result<Json<KeyDeleted>, ApiError> {
    let mut options = DeleteOptions::default().within(Within::finish(query)?);
    options.condition = conditions.of_write()?;
    let done = state.node().kv().delete(&ns, &key, options).await?;
    Ok(Json(KeyDeleted { revision: done.revision, existed: done.existed }))
}

/// Keys in byte order, all read at one revision.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct KeyPage {
    /// The revision of the namespace.
    revision: u64,
    entries: Vec<Entry>,
    /// The `after` of the next page, or null if this page is the last.
    next: Option<String>,
}

/// List keys by prefix or range
#[utoipa::path(
    get,
    path = "/v1/ns/{org}/{ns}/kv",
    params(
        OrgPath, NamespacePath, After, Limit, Freshness, AtLeast, Within,
        ("prefix" = Option<String>, Query, description = "Excludes `from` and `to`."),
        ("from" = Option<String>, Query, description = "The first key, inclusive."),
        ("to" = Option<String>, Query, description = "The last key, exclusive."),
    ),
    responses((status = 200, description = "A page of about 1 MiB at most.", body = KeyPage))
)]
pub(super) async fn list_keys(
    State(state): State<AppState>,
    NamespacePath { ns }: NamespacePath,
    mut query: Query,
) -> Result<Json<KeyPage>, ApiError> {
    let mut scan = match (query.bytes("prefix"), query.bytes("from"), query.bytes("to")) {
        (prefix, None, None) => Scan::prefix(&prefix.unwrap_or_default()),
        (None, Some(from), None) => Scan::from(&from),
        (None, from, Some(to)) => Scan::range(&from.unwrap_or_default(), &to),
        (Some(_), ..) => {
            return Err(ApiError::refused("`prefix` cannot be used with `from` or `to`"));
        }
    };
    let After { after } = After::take(&mut query)?;
    let Limit { limit } = Limit::take(&mut query)?;
    if let Some(after) = after {
        scan = scan.after(PageToken::new(after));
    }
    let page = state.node().kv().scan(&ns, &scan.limit(limit), read_options(query)?).await?;
    Ok(Json(KeyPage {
        revision: page.revision,
        entries: page.entries.iter().map(Entry::from).collect(),
        next: page.next.map(|token| page_token(token.as_bytes())),
    }))
}

/// The result of a delete by prefix.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct KeysDeleted {
    /// The revision of the namespace.
    revision: u64,
    /// The number of deleted keys.
    removed: u32,
    /// Whether keys with the prefix remain. If so, repeat the request.
    more: bool,
}

/// Delete up to 10,000 keys with a prefix
#[utoipa::path(
    delete,
    path = "/v1/ns/{org}/{ns}/kv",
    params(
        OrgPath, NamespacePath, Within,
        ("prefix" = String, Query, description = "An empty prefix matches every key."),
    ),
    responses((status = 200, description = "The keys were deleted.", body = KeysDeleted))
)]
pub(super) async fn delete_keys(
    State(state): State<AppState>,
    NamespacePath { ns }: NamespacePath,
    conditions: Conditions,
    mut query: Query,
) -> Result<Json<KeysDeleted>, ApiError> {
    let prefix = query.bytes("prefix");
    let within = Within::finish(query)?;
    let prefix = prefix
        .ok_or_else(|| ApiError::invalid("`prefix` is missing; `?prefix=` deletes every key"))?;
    if conditions.of_write()?.is_some() {
        return Err(ApiError::refused("a delete by prefix cannot have a condition"));
    }
    let done = state.node().kv().delete_prefix(&ns, &prefix, within).await?;
    Ok(Json(KeysDeleted { revision: done.revision, removed: done.removed, more: done.more }))
}
