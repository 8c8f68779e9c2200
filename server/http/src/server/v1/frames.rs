//! Proposes a frame in the format of `quorate import`, and returns the decision.

use std::time::Duration;

use axum::Json;
use axum::extract::State;
use quorate::kv::{DeleteOptions, KvError, PutOptions};
use quorate::ndjson::{self, Line};
use quorate::{Kv, Position};
use serde::Serialize;
use utoipa::ToSchema;
use utoipa::openapi::{RefOr, Schema};

use super::body::ObjectBody;
use super::params::Within;
use super::query::Query;
use crate::server::error::{ApiError, Outcome};
use crate::server::state::AppState;

/// Describes what [`ndjson::parse`] reads. That type is private to a crate without schemas.
struct Frame;

impl ToSchema for Frame {}

impl utoipa::PartialSchema for Frame {
    fn schema() -> RefOr<Schema> {
        let schema = serde_json::json!({
            "type": "object",
            "description": "A put has one of `text` and `val`. With `seq`, it may have neither.",
            "required": ["org", "ns", "op", "key"],
            "additionalProperties": false,
            "properties": {
                "org": { "type": "string", "description": "With `seq`, empty means `_`." },
                "ns": { "type": "string" },
                "seq": { "type": ["number", "null"], "description": "Not stored." },
                "op": { "type": "string", "enum": ["put", "del"] },
                "key": { "type": "string" },
                "text": { "type": ["string", "null"], "description": "The value as UTF-8." },
                "val": { "type": ["string", "null"], "description": "The value in base64." },
            },
            "examples": [{ "org": "acme", "ns": "users", "op": "put", "key": "7", "text": "Ada" }],
        });
        serde_json::from_value(schema).expect("the schema is valid")
    }
}

/// An accepted frame.
#[derive(Debug, Serialize, ToSchema)]
pub(super) struct FrameAccepted {
    /// Always `accept`. An error has `reject` or `timeout` in `details.decision`.
    decision: &'static str,
    /// The revision of the namespace.
    revision: u64,
    position: FramePosition,
}

/// The position of a frame in the order of its group.
#[derive(Debug, Serialize, ToSchema)]
struct FramePosition {
    group: u32,
    /// Increases at each driver switch.
    epoch: u32,
    /// The index of the batch.
    index: u64,
    /// The index of the frame in its batch.
    slot: u32,
}

/// Propose a frame
#[utoipa::path(
    post,
    path = "/v1/frames",
    params(Within),
    request_body = Frame,
    responses((status = 200, body = FrameAccepted,
        description = "The frame is durable, and this node has applied it."))
)]
pub(super) async fn propose_frame(
    State(state): State<AppState>,
    query: Query,
    body: Result<ObjectBody, ApiError>,
) -> Result<Json<FrameAccepted>, ApiError> {
    let within = Within::finish(query)?;
    let ObjectBody(body) = body.map_err(|error| match error.is_forbidden() {
        true => error.with("decision", "reject"),
        false => error,
    })?;
    let line = ndjson::parse(&body, 1).map_err(|bad| match bad.column {
        Some(_) => ApiError::invalid(format!("invalid body: {}", bad.reason)),
        None => ApiError::refused(format!("invalid frame: {}", bad.reason)),
    })?;
    let proposed = propose(state.node().kv(), &line, within).await.map_err(ApiError::from);
    let (Position { group, epoch, index, slot }, revision) = proposed.map_err(|error| {
        let decision = match error.outcome() {
            Outcome::NotApplied => "reject",
            Outcome::Unknown => "timeout",
            Outcome::Applied => "accept",
        };
        error.with("decision", decision)
    })?;
    let position = FramePosition { group: group.number(), epoch, index, slot };
    Ok(Json(FrameAccepted { decision: "accept", revision, position }))
}

async fn propose(kv: &Kv, line: &Line, within: Duration) -> Result<(Position, u64), KvError> {
    let Line { shard, key, value } = line;
    Ok(if let Some(value) = value {
        let done =
            kv.put(shard, key.as_bytes(), value, PutOptions::default().within(within)).await?;
        (done.position, done.revision)
    } else {
        let done =
            kv.delete(shard, key.as_bytes(), DeleteOptions::default().within(within)).await?;
        (done.position, done.revision)
    })
}
