//! Compares, reads and writes several keys of a namespace atomically.

use axum::Json;
use axum::extract::State;
use quorate::kv::{self, Condition, Transaction, TransactionOp};
use quorate::shard::limits::TRANSACTION_OPS_MAX;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::binary::{decode_key, decode_value};
use super::body::{JsonBody, integer};
use super::bounded;
use super::params::Within;
use super::path::{NamespacePath, OrgPath};
use super::query::Query;
use crate::json::{StepKind, StepResult};
use crate::server::error::ApiError;
use crate::server::state::AppState;

#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub(super) struct TransactionRequest {
    /// The conditions.
    #[serde(
        default,
        rename = "if",
        deserialize_with = "bounded::list::<TRANSACTION_OPS_MAX, _, _>"
    )]
    #[schema(max_items = 128)]
    compare: Vec<Compare>,
    /// The steps if all conditions hold.
    #[serde(default, deserialize_with = "bounded::list::<TRANSACTION_OPS_MAX, _, _>")]
    #[schema(max_items = 128)]
    then: Vec<Step>,
    /// The steps if a condition does not hold.
    #[serde(
        default,
        rename = "else",
        deserialize_with = "bounded::list::<TRANSACTION_OPS_MAX, _, _>"
    )]
    #[schema(max_items = 128)]
    otherwise: Vec<Step>,
}

/// A condition: one of `key` and `key_base64`, and one of the other fields.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(examples(json!({ "key": "colour", "exists": true })))]
struct Compare {
    key: Option<String>,
    key_base64: Option<String>,
    /// The key exists, or does not.
    exists: Option<bool>,
    /// The key was last modified at this revision; 0 if it does not exist.
    #[serde(default, deserialize_with = "integer")]
    revision: Option<u64>,
    /// The key has this value.
    text: Option<String>,
    /// The key has this value, in base64.
    val: Option<String>,
}

/// A step. It has one of `key` and `key_base64`. A put also has one of `text` and `val`.
#[derive(Debug, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(examples(json!({ "op": "put", "key": "colour", "text": "green" })))]
struct Step {
    op: StepKind,
    key: Option<String>,
    key_base64: Option<String>,
    text: Option<String>,
    val: Option<String>,
    /// The time to live of a put.
    #[serde(default, deserialize_with = "integer")]
    #[schema(minimum = 1)]
    ttl_ms: Option<u64>,
}

/// A [`Compare`] that owns the bytes which the library's type borrows.
struct DecodedCompare {
    key: Vec<u8>,
    expected: Expected,
}

enum Expected {
    State(Condition<'static>),
    Value(Vec<u8>),
}

impl Compare {
    fn decode(self) -> Result<DecodedCompare, ApiError> {
        let has_value = self.text.is_some() || self.val.is_some();
        let expected = match (self.exists, self.revision, has_value) {
            (Some(true), None, false) => Expected::State(Condition::Exists),
            (Some(false), None, false) => Expected::State(Condition::Missing),
            (None, Some(revision), false) => Expected::State(Condition::Revision(revision)),
            (None, None, true) => Expected::Value(decode_value(self.text, self.val)?),
            _ => {
                let message =
                    "a condition has exactly one of `exists`, `revision`, `text` and `val`";
                return Err(ApiError::refused(message));
            }
        };
        Ok(DecodedCompare { key: decode_key(self.key, self.key_base64)?, expected })
    }
}

impl DecodedCompare {
    fn borrowed(&self) -> kv::Compare<'_> {
        let condition = match &self.expected {
            Expected::State(condition) => *condition,
            Expected::Value(value) => Condition::Value(value),
        };
        kv::Compare { key: &self.key, condition }
    }
}

/// A [`Step`] that owns the bytes which the library's type borrows.
struct DecodedStep {
    op: StepKind,
    key: Vec<u8>,
    value: Vec<u8>,
    ttl_ms: Option<u64>,
}

impl Step {
    fn decode(self) -> Result<DecodedStep, ApiError> {
        let Self { op, key, key_base64, text, val, ttl_ms } = self;
        let value = match op {
            StepKind::Put => decode_value(text, val)?,
            _ if text.is_none() && val.is_none() && ttl_ms.is_none() => Vec::new(),
            _ => return Err(ApiError::refused("only a put has `text`, `val` or `ttl_ms`")),
        };
        Ok(DecodedStep { op, key: decode_key(key, key_base64)?, value, ttl_ms })
    }
}

impl DecodedStep {
    fn borrowed(&self) -> TransactionOp<'_> {
        let Self { op, key, value, ttl_ms } = self;
        match op {
            StepKind::Put => TransactionOp::Put { key, value, ttl_ms: *ttl_ms },
            StepKind::Del => TransactionOp::Delete { key },
            StepKind::Get => TransactionOp::Get { key },
        }
    }
}

#[derive(Debug, Serialize, ToSchema)]
pub(super) struct TransactionDone {
    /// Whether all conditions held.
    succeeded: bool,
    /// The revision of the namespace. All writes of the transaction share it.
    revision: u64,
    /// One result for each step of the branch that ran.
    results: Vec<StepResult>,
}

/// Execute a transaction
#[utoipa::path(
    post,
    path = "/v1/ns/{org}/{ns}/txn",
    params(OrgPath, NamespacePath, Within),
    request_body = TransactionRequest,
    responses((status = 200, body = TransactionDone,
        description = "One of the branches ran. A failed condition is no error."))
)]
pub(super) async fn transaction(
    State(state): State<AppState>,
    NamespacePath { ns }: NamespacePath,
    query: Query,
    JsonBody(request): JsonBody<TransactionRequest>,
) -> Result<Json<TransactionDone>, ApiError> {
    let within = Within::finish(query)?;
    let decode =
        |steps: Vec<Step>| steps.into_iter().map(Step::decode).collect::<Result<Vec<_>, _>>();
    let compare =
        request.compare.into_iter().map(Compare::decode).collect::<Result<Vec<_>, _>>()?;
    let (then, otherwise) = (decode(request.then)?, decode(request.otherwise)?);
    let transaction = Transaction {
        compare: compare.iter().map(DecodedCompare::borrowed).collect(),
        then: then.iter().map(DecodedStep::borrowed).collect(),
        otherwise: otherwise.iter().map(DecodedStep::borrowed).collect(),
    };
    let reply = state.node().kv().transaction(&ns, transaction, within).await?.reply;
    let steps = if reply.succeeded { &then } else { &otherwise };
    let results = steps
        .iter()
        .zip(&reply.results)
        .map(|(step, result)| StepResult::of(&step.borrowed(), result));
    let results = results.collect();
    Ok(Json(TransactionDone { succeeded: reply.succeeded, revision: reply.revision, results }))
}
