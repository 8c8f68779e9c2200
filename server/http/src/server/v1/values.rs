//! Commands, queries and whole values of replicated types, as JSON.
//!
//! Each route checks its right first, because its other errors name types, queries and fields.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::http::header::ETAG;
use axum::response::{IntoResponse as _, Response};
use quorate::ShardKey;
use quorate::access::Right;
use quorate_services::state::Untyped;
use quorate_shard::state::wire::{DecodeError, Request};
use quorate_shard::state::{Codec, Codecs};
use serde::Serialize;
use serde_json::value::{RawValue, to_raw_value};
use tokio::time::timeout;
use utoipa::ToSchema;

use super::body::ValueBody;
use super::conditions::{Conditions, entity_tag};
use super::params::{Freshness, Within};
use super::path::{NamespacePath, OrgPath, QueryPath, TypePath};
use super::query::Query;
use crate::server::error::{ApiError, Code};
use crate::server::state::AppState;

/// The maximum of `wait_ms`, as for consumer groups.
const WAIT_MS_MAX: u64 = 60_000;

/// No value has this revision, so a wait for another one returns at once.
const NO_REVISION: u64 = u64::MAX;

/// The result of a command that was applied.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct CommandApplied {
    /// The type's reply. It may be the type's own refusal, such as `{"Err": "Overdrawn"}`.
    #[schema(value_type = Value)]
    reply: Box<RawValue>,
}

/// Propose a command to the value of a type
#[utoipa::path(
    post,
    path = "/v1/ns/{org}/{ns}/state/{type}",
    params(OrgPath, NamespacePath, TypePath, Within),
    request_body(content = Value, description = "The command, as serde writes it."),
    responses(
        (status = 200, description = "The command was applied.", body = CommandApplied),
        (status = 404, description = "The program has no such type.", body = ApiError),
    )
)]
pub(super) async fn propose_command(
    State(state): State<AppState>,
    NamespacePath { ns }: NamespacePath,
    TypePath { type_name }: TypePath,
    query: Query,
    ValueBody(body): ValueBody,
) -> Result<Json<CommandApplied>, ApiError> {
    let (handle, codecs) = open(&state, Right::Read, &ns, &type_name, query).await?;
    let command = from_json(codecs.command, &body, "command")?;
    if state.is_being_upgraded(&type_name)
        && let Some(field) = super::ignored_fields::find(codecs.command, &body, command.bytes())
    {
        let message =
            format!("this node lacks the field `{field:.128}`; wait for the end of the upgrade");
        return Err(ApiError::new(Code::Unavailable, message));
    }
    let reply = to_json(codecs.reply, &handle.propose(command).await?).map_err(|problem| {
        let message = format!("the command was applied, but its reply {problem}");
        ApiError::new(Code::ReplyLost, message)
    })?;
    Ok(Json(CommandApplied { reply }))
}

/// The result of a query.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct QueryAnswered {
    #[schema(value_type = Value)]
    answer: Box<RawValue>,
}

/// Run a query on the value of a type
///
/// This is a read: it needs only the right `read`, and is safe to repeat.
#[utoipa::path(
    post,
    path = "/v1/ns/{org}/{ns}/state/{type}/queries/{query}",
    params(OrgPath, NamespacePath, TypePath, QueryPath, Freshness, Within),
    request_body(content = Option<Value>, description = "The query, as serde writes it."),
    responses(
        (status = 200, description = "The answer.", body = QueryAnswered),
        (status = 404, description = "The program has no such type or query.", body = ApiError),
    )
)]
pub(super) async fn run_query(
    State(state): State<AppState>,
    NamespacePath { ns }: NamespacePath,
    TypePath { type_name }: TypePath,
    QueryPath { query_name }: QueryPath,
    query: Query,
    ValueBody(body): ValueBody,
) -> Result<Json<QueryAnswered>, ApiError> {
    let (handle, codecs) = open_for_read(&state, &ns, &type_name, query).await?;
    let Some((request, answer)) = codecs.queries.get(&*query_name).copied() else {
        return Err(ApiError::unknown("query", &query_name, codecs.queries.keys().copied()));
    };
    let encoded = handle.query(&query_name, from_json(request, &body, "query")?).await?;
    let answer = to_json(answer, &encoded)
        .map_err(|problem| ApiError::refused(format!("the answer {problem}")))?;
    Ok(Json(QueryAnswered { answer }))
}

/// The value of a type in a namespace.
#[derive(Debug, Serialize, ToSchema)]
struct WholeValue {
    /// The revision that changed the value last, or 0 if it is the default.
    revision: u64,
    #[schema(value_type = Value)]
    value: Box<RawValue>,
}

/// Read the whole value of a type, or wait for its next change
#[utoipa::path(
    get,
    path = "/v1/ns/{org}/{ns}/state/{type}",
    params(OrgPath, NamespacePath, TypePath, Conditions, Wait, Freshness, Within),
    responses(
        (status = 200, description = "The value, of at most 1 MiB.", body = WholeValue,
            headers(("ETag" = String, description = "The revision of the value."))),
        (status = 304, description = "`If-None-Match` has the revision of the value."),
        (status = 404, description = "The program has no such type.", body = ApiError),
        (status = 412, description = "The value is at `details.revision`.", body = ApiError),
    )
)]
pub(super) async fn get_value(
    State(state): State<AppState>,
    NamespacePath { ns }: NamespacePath,
    TypePath { type_name }: TypePath,
    conditions: Conditions,
    mut query: Query,
) -> Result<Response, ApiError> {
    let wait = Wait::take(&mut query)?;
    let (handle, codecs) = open_for_read(&state, &ns, &type_name, query).await?;
    if wait.wait_ms > 0 {
        let revision = wait.for_unseen_revision(&state, &handle, &conditions).await?;
        if conditions.is_cached(revision) {
            return respond(&conditions, revision, ());
        }
    }
    let (revision, encoded) = handle.value().await?;
    let value = to_json(codecs.value, &encoded).map_err(|problem| {
        ApiError::refused(format!("the value {problem}; read its parts with queries"))
    })?;
    respond(&conditions, revision, WholeValue { revision, value })
}

/// The revision of a value.
#[derive(Debug, Serialize, ToSchema)]
struct ValueRevision {
    /// The revision that changed the value last, or 0 if it is the default.
    revision: u64,
}

/// Read the revision of a value of any size, or wait for its next change
#[utoipa::path(
    get,
    path = "/v1/ns/{org}/{ns}/state/{type}/revision",
    params(OrgPath, NamespacePath, TypePath, Conditions, Wait, Within),
    responses(
        (status = 200, description = "The revision.", body = ValueRevision,
            headers(("ETag" = String, description = "The revision of the value."))),
        (status = 304, description = "`If-None-Match` has the revision of the value."),
        (status = 404, description = "The program has no such type.", body = ApiError),
        (status = 412, description = "The value is at `details.revision`.", body = ApiError),
    )
)]
pub(super) async fn get_value_revision(
    State(state): State<AppState>,
    NamespacePath { ns }: NamespacePath,
    TypePath { type_name }: TypePath,
    conditions: Conditions,
    mut query: Query,
) -> Result<Response, ApiError> {
    let wait = Wait::take(&mut query)?;
    let (handle, _) = open(&state, Right::Read, &ns, &type_name, query).await?;
    let revision = wait.for_unseen_revision(&state, &handle, &conditions).await?;
    respond(&conditions, revision, ValueRevision { revision })
}

/// The result of a removal.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct ValueRemoved {
    /// Whether the namespace had a value.
    existed: bool,
}

/// Remove the value of a type, so that it is the default again
///
/// With access rules, this needs the right `admin` on the namespace.
#[utoipa::path(
    delete,
    path = "/v1/ns/{org}/{ns}/state/{type}",
    params(OrgPath, NamespacePath, TypePath, Within),
    responses(
        (status = 200, description = "The value is removed.", body = ValueRemoved),
        (status = 404, description = "The program has no such type.", body = ApiError),
    )
)]
pub(super) async fn remove_value(
    State(state): State<AppState>,
    NamespacePath { ns }: NamespacePath,
    TypePath { type_name }: TypePath,
    query: Query,
) -> Result<Json<ValueRemoved>, ApiError> {
    let (handle, _) = open(&state, Right::Admin, &ns, &type_name, query).await?;
    Ok(Json(ValueRemoved { existed: handle.remove().await? }))
}

#[derive(Debug, utoipa::IntoParams)]
#[into_params(parameter_in = Query)]
struct Wait {
    /// How long to wait for a change while `If-None-Match` has the revision, in milliseconds. A
    /// wait is linearizable.
    #[param(required = false, maximum = 60_000, default = 0)]
    wait_ms: u64,
}

impl Wait {
    fn take(query: &mut Query) -> Result<Self, ApiError> {
        Ok(Self { wait_ms: query.number("wait_ms", 0..=WAIT_MS_MAX)?.unwrap_or(0) })
    }

    /// Returns the revision as soon as the client lacks it, or when the wait ends.
    async fn for_unseen_revision(
        self,
        state: &AppState,
        handle: &Untyped,
        conditions: &Conditions,
    ) -> Result<u64, ApiError> {
        let revision = handle.changed(NO_REVISION).await?;
        if self.wait_ms == 0 || !conditions.is_cached(revision) {
            return Ok(revision);
        }
        tokio::select! {
            changed = timeout(Duration::from_millis(self.wait_ms), handle.changed(revision)) => {
                Ok(changed.unwrap_or(Ok(revision))?)
            }
            () = state.closing() => Ok(revision),
        }
    }
}

/// Takes the last parameter, checks `right`, and only then looks for the type.
async fn open<'a>(
    state: &'a AppState,
    right: Right,
    ns: &ShardKey,
    type_name: &str,
    query: Query,
) -> Result<(Untyped, &'a Codecs), ApiError> {
    let within = Within::finish(query)?;
    state.authorizer().precheck(right, Some(ns), within).await?;
    let codecs = state.codecs(type_name)?;
    let handle = Untyped::new(state.node().kv().clone(), ns, type_name);
    Ok((handle.within(within), codecs))
}

async fn open_for_read<'a>(
    state: &'a AppState,
    ns: &ShardKey,
    type_name: &str,
    mut query: Query,
) -> Result<(Untyped, &'a Codecs), ApiError> {
    let Freshness { consistency } = Freshness::take(&mut query)?;
    let (handle, codecs) = open(state, Right::Read, ns, type_name, query).await?;
    Ok((handle.consistency(consistency), codecs))
}

/// Answers a read of a value at `revision`.
fn respond(
    conditions: &Conditions,
    revision: u64,
    body: impl Serialize,
) -> Result<Response, ApiError> {
    if !conditions.allow_read(revision) {
        let message = format!("condition does not hold: the value is at revision {revision}");
        return Err(ApiError::new(Code::ConditionFailed, message).with("revision", revision));
    }
    let tag = [(ETAG, entity_tag(revision))];
    Ok(if conditions.is_cached(revision) {
        (StatusCode::NOT_MODIFIED, tag).into_response()
    } else {
        (tag, Json(body)).into_response()
    })
}

/// Converts a request to the nodes' encoding. The parser stops at a depth of 128.
fn from_json(codec: Codec, body: &[u8], noun: &str) -> Result<Request, ApiError> {
    // The type's own message may quote all of the body.
    let invalid = |problem: String| ApiError::invalid(format!("invalid {noun}: {problem:.1000}"));
    let mut json = serde_json::Deserializer::from_slice(body);
    let encoded = codec.encode(&mut json).map_err(|error| invalid(error.to_string()))?;
    json.end().map_err(|error| invalid(error.to_string()))?;
    Ok(Request::encoded(codec, encoded)?)
}

/// Why an encoded value from a node cannot be converted to JSON. Each message lacks its subject,
/// which the caller puts in front, as in "the reply cannot be decoded".
#[derive(Debug, thiserror::Error)]
enum ToJsonError {
    #[error("cannot be decoded: {0}")]
    Decode(#[from] DecodeError),
    #[error("cannot be written as JSON: {0}")]
    Write(#[from] serde_json::Error),
}

/// Decodes a value from a node with `codec`, and returns it as JSON.
fn to_json(codec: Codec, encoded: &[u8]) -> Result<Box<RawValue>, ToJsonError> {
    Ok(to_raw_value(&codec.decode(encoded)?)?)
}
