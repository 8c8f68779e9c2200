//! No principal takes all connections from the others.

use std::time::Duration;

use axum::body::Body;
use futures_util::StreamExt as _;
use quorate::access::Right;
use serde_json::{Value, json};

use crate::harness::{Answer, Connection, Served, TOKEN, request, rest_of, write_secret};
use crate::rules::ANN;

const WATCH: &str = "/v1/ns/org/ns/watch?within_ms=600000";
const KEY: &str = "/v1/ns/org/ns/kv/key?within_ms=600000";

/// Starts a node on which no connection is open yet. `tester` administers it.
async fn start(connections_max: u32, rights_of_ann: &[Right]) -> Served {
    let served = Served::with(|config| config.http.connections_max = connections_max).await;
    write_secret(&served.dir.path().join("tokens"), &format!("tester {TOKEN}\nann {ANN}\n"));
    served.server.reload().unwrap();
    let (access, within) = (served.node.access(), Duration::from_secs(600));
    for (name, rights) in [("tester", &[Right::Admin][..]), ("ann", rights_of_ann)] {
        if !rights.is_empty() {
            access.grant(name, "*".parse().unwrap(), rights, within).await.unwrap();
        }
    }
    served
}

/// Sends a request on a new connection, which stays open.
async fn hold(served: &Served, token: &str, method: &str, path: &str) -> (Connection, Answer) {
    let (mut connection, authorization) = (served.connect().await, format!("Bearer {token}"));
    let answer = connection.send(request(method, path, &[("authorization", &authorization)], ""));
    let answer = answer.await.unwrap();
    (connection, answer)
}

#[tokio::test]
async fn principal_without_rights_holds_no_slot() {
    let served = start(1, &[]).await;
    let (_connection, answer) = hold(&served, ANN, "GET", KEY).await;
    answer.error(403, "forbidden");
    hold(&served, TOKEN, "PUT", KEY).await.1.json();
}

#[tokio::test]
async fn largest_holder_yields_its_idle_connection_and_then_its_oldest_stream() {
    let served = start(4, &[Right::Watch]).await;
    let oldest = served.stream(WATCH, ANN).await;
    let others = [served.stream(WATCH, ANN).await, served.stream(WATCH, ANN).await];
    let (_idle, _) = hold(&served, ANN, "GET", KEY).await;
    hold(&served, ANN, "GET", WATCH).await.1.error(503, "overloaded");

    let (mut first, answer) = hold(&served, TOKEN, "PUT", KEY).await;
    answer.json();
    let mut oldest = oldest.into_data_stream();
    while !String::from_utf8_lossy(&oldest.next().await.unwrap().unwrap()).contains("put") {}
    let (_second, answer) = hold(&served, TOKEN, "DELETE", KEY).await;
    answer.json();
    assert_eq!(rest_of(Body::from_stream(oldest)).await, None);

    // The shares are even now.
    hold(&served, TOKEN, "GET", KEY).await.1.error(503, "overloaded");
    let mut others = others.map(Body::into_data_stream);
    for stream in &mut others {
        while !String::from_utf8_lossy(&stream.next().await.unwrap().unwrap()).contains("del") {}
    }
    let metrics = first.send(request("GET", "/metrics", &[], "")).await.unwrap().body;
    for line in [
        r#"quorate_http_connections{kind="authenticated"} 4"#,
        r#"quorate_http_evictions_total{kind="authenticated"} 2"#,
        "quorate_http_connections_limit 4",
        "quorate_http_refusals_total 2",
    ] {
        assert!(String::from_utf8_lossy(&metrics).lines().any(|it| it == line), "{line}");
    }
}

#[tokio::test]
async fn operator_monitors_and_revokes_without_a_slot() {
    let served = start(1, &[Right::Watch]).await;
    let watch = served.stream(WATCH, ANN).await;
    hold(&served, ANN, "GET", "/metrics").await.1.error(503, "overloaded");
    for path in ["/", "/metrics", "/v1/access"] {
        assert_eq!(hold(&served, TOKEN, "GET", path).await.1.status, 200, "{path}");
    }
    let rule = json!({ "principal": "ann", "namespaces": "*", "rights": ["watch"] }).to_string();
    let revoke = request("POST", "/v1/access/revoke?within_ms=600000", &[], rule);
    served.connect().await.send(revoke).await.unwrap().json();
    assert!(rest_of(watch).await.unwrap().contains("forbidden"));
}

#[tokio::test]
async fn event_source_is_asked_to_reconnect_instead_of_status_503() {
    let served = start(1, &[Right::Watch]).await;
    let _watch = served.stream(WATCH, ANN).await;
    let send = async |path| {
        let request = request("GET", path, &[("accept", "text/event-stream")], "");
        served.connect().await.send(request).await.unwrap()
    };
    for path in [WATCH, "/v1/ns/org/ns/subscribe", "/v1/ns/org/ns/locks/l/observe"] {
        let answer = send(path).await;
        assert_eq!((answer.status, answer.header("content-type")), (200, "text/event-stream"));
        let text = std::str::from_utf8(&answer.body).unwrap();
        let data = text.strip_prefix("retry: 1000\nevent: error\ndata: ").expect(text);
        assert_eq!(data.parse::<Value>().unwrap()["error"], "overloaded");
    }
    send("/v1/ns/org/ns/kv/watch").await.error(503, "overloaded");
}
