//! Running requests end when their principal loses its right or its token.

use axum::body::Body;
use futures_util::StreamExt as _;
use serde_json::{Value, json};

use crate::harness::{Served, TOKEN, request, rest_of, until, write_secret};
use crate::rules::{ANN, as_ann, change, start};

const NS: &str = "/v1/ns/org/ns";

/// Opens a stream of each kind for `ann`.
async fn streams_of_ann(served: &Served) -> Vec<Body> {
    change(served, "grant", "ann", "org/*", &["read", "write", "watch"]).await.json();
    let mut streams = Vec::new();
    for route in ["watch", "subscribe", "locks/l/observe"] {
        streams.push(served.stream(&format!("{NS}/{route}?within_ms=600000"), ANN).await);
    }
    streams
}

/// Writes a secret for each stream, which must end with this error instead.
async fn assert_end(served: &Served, streams: Vec<Body>, code: &str) {
    served.put(&format!("{NS}/kv/key"), "secret").await.json();
    served
        .post(&format!("{NS}/streams/s"), json!({ "events": [{ "text": "secret" }] }))
        .await
        .json();
    let holder = json!({ "holder": "secret", "ttl_ms": 3_600_000 });
    served.post(&format!("{NS}/locks/l/acquire"), holder).await.json();
    for stream in streams {
        let text = rest_of(stream).await.unwrap();
        let (_, last) = text.split_once("event: error\ndata: ").expect(&text);
        assert_eq!(last.parse::<Value>().unwrap()["error"], code);
        assert!(!text.contains("secret"), "{text}");
    }
}

#[tokio::test]
async fn watch_needs_its_right_from_the_start() {
    let served = start().await;
    change(&served, "grant", "ann", "org/*", &["read"]).await.json();
    as_ann(&served, "GET", &format!("{NS}/watch"), "").await.error(403, "forbidden");
}

#[tokio::test]
async fn revoked_right_ends_each_stream_with_the_denial() {
    let served = start().await;
    let streams = streams_of_ann(&served).await;
    change(&served, "revoke", "ann", "org/*", &["read", "watch"]).await.json();
    assert_end(&served, streams, "forbidden").await;
}

#[tokio::test]
async fn removed_token_ends_its_streams_and_no_others() {
    let served = start().await;
    let streams = streams_of_ann(&served).await;
    let mut other = served.stream(&format!("{NS}/watch"), TOKEN).await.into_data_stream();
    // The name stays, as it does when an operator replaces a leaked token.
    write_secret(&served.dir.path().join("tokens"), &format!("tester {TOKEN}\nann new-{ANN}\n"));
    served.server.reload().unwrap();
    assert_end(&served, streams, "unauthenticated").await;
    while !String::from_utf8_lossy(&other.next().await.unwrap().unwrap()).contains("secret") {}
}

#[tokio::test]
async fn removed_token_ends_a_waiting_write_with_an_unknown_outcome() {
    let served = Served::start().await;
    let acquire = format!("{NS}/locks/l/acquire");
    let body = |holder| json!({ "holder": holder, "ttl_ms": 3_600_000, "wait_ms": 100_000 });
    served.post(&acquire, body("first")).await.json();
    let mut waiter = served.connect().await;
    let waiting = request("POST", &acquire, &[], body("second").to_string());
    let waiting = tokio::spawn(async move { waiter.send(waiting).await });
    until(async || served.get(&format!("{NS}/locks/l")).await.json()["waiters"] != json!([])).await;
    write_secret(&served.dir.path().join("tokens"), "");
    served.server.reload().unwrap();
    waiting.await.unwrap().unwrap().error(504, "outcome_unknown");
}
