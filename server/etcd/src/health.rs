//! The health probes, which need no authentication and reveal no data.

use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use quorate::{Consistency, Kv, Node, ShardKey};
use quorate_http::Connection;
use quorate_http::axum::http::{StatusCode, Uri};
use quorate_http::axum::response::{IntoResponse as _, Response};
use serde_json::json;
use tonic::Status;

use crate::maintenance::VERSION;
use crate::messages::{HealthRequest, HealthResponse};
use crate::respond::{Reply, json_response};

/// How long a probe waits for a quorum. Kubernetes waits one second by default.
const TIMEOUT: Duration = Duration::from_millis(800);

/// The paths of the probes.
pub(crate) const PATHS: [&str; 7] = [
    "/version",
    "/health",
    "/livez",
    "/livez/serializable_read",
    "/readyz",
    "/readyz/linearizable_read",
    "/readyz/serializable_read",
];

// The states of gRPC's health service.
const SERVING: u32 = 1;
const NOT_SERVING: u32 = 2;

pub(crate) async fn probe(uri: &Uri, kv: &Kv, node: Option<&Node>) -> Response {
    let (path, mut parameters) = (uri.path(), uri.query().unwrap_or_default().split('&'));
    if path == "/version" {
        let versions = json!({ "etcdserver": VERSION, "etcdcluster": VERSION });
        return json_response(StatusCode::OK, versions.to_string().into());
    }
    let is_liveness = path == "/livez"
        || path.ends_with("/serializable_read")
        || path == "/health" && parameters.any(|it| it == "serializable=true");
    let level = if is_liveness { Consistency::Local } else { Consistency::Linearizable };
    let shard = ShardKey::new("quorate", "ready").expect("both names are valid");
    let is_healthy = kv.session().backend().read_barrier(&shard, level, TIMEOUT).await.is_ok()
        && (is_liveness || node.is_none_or(|node| node.life_cycle().stage().reason().is_none()));
    let status = if is_healthy { StatusCode::OK } else { StatusCode::SERVICE_UNAVAILABLE };
    let reason = if is_healthy { "" } else { "RAFT NO LEADER" };
    if path == "/health" {
        let health = json!({ "health": is_healthy.to_string(), "reason": reason });
        return json_response(status, health.to_string().into());
    }
    (status, if is_healthy { "ok\n" } else { "no leader\n" }).into_response()
}

/// Answers gRPC's health service. As in etcd, a server that takes requests is serving.
pub(crate) fn check(
    request: &HealthRequest,
    is_watch: bool,
    client: &Connection,
) -> Result<Reply, Status> {
    if !request.service.is_empty() {
        return Err(Status::not_found("unknown service"));
    }
    let closing = stream::once(client.closing()).map(|()| NOT_SERVING).take(is_watch.into());
    let states = stream::iter([SERVING]).chain(closing);
    Ok(Reply::many(states.map(|status| Ok(HealthResponse { status })).boxed()))
}
