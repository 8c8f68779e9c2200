//! Headers that proxies change, and headers that a write must not ignore.

use serde_json::json;

use crate::harness::{Served, request};

const NS: &str = "/v1/ns/acme/app";

#[tokio::test]
async fn tag_from_a_compressing_proxy_is_a_revision() {
    let served = Served::start().await;
    let key = &format!("{NS}/kv/k");
    served.put(key, "").await.json();
    for (tag, status) in [(r#"W/"1""#, 200), (r#"W/"1""#, 412), (r#""2-gzip""#, 200)] {
        let answer = served.send(request("PUT", key, &[("if-match", tag)], "")).await;
        assert_eq!(answer.status, status, "{tag}");
    }
}

#[tokio::test]
async fn write_that_would_ignore_a_header_is_refused() {
    let served = Served::start().await;
    let put = r#"{"then":[{"op":"put","key":"k","text":""}]}"#;
    for (method, route, header, body, status) in [
        ("PUT", "kv/k", ("content-range", "bytes 5-9/10"), "value", 400),
        ("PUT", "kv/k", ("content-encoding", "gzip"), "value", 415),
        ("POST", "txn", ("content-encoding", "identity, br"), "bytes", 415),
        ("POST", "txn", ("if-match", r#""7""#), put, 422),
        ("POST", "streams/s", ("if-match", "*"), r#"{"status":"open"}"#, 422),
        ("POST", "streams/s", ("if-none-match", "*"), r#"{"status":"open"}"#, 422),
        ("DELETE", "streams/s", ("if-match", r#""7""#), "", 422),
    ] {
        let answer = served.send(request(method, &format!("{NS}/{route}"), &[header], body)).await;
        assert_eq!(answer.status, status, "{method} {route} {header:?}");
    }
    assert_eq!(served.get("/v1/ns").await.json()["orgs"], json!([]));
}

#[tokio::test]
async fn header_that_changes_nothing_is_accepted() {
    let served = Served::start().await;
    for (method, route, header, body) in [
        ("PUT", "kv/k", ("content-range", "bytes 0-4/5"), "value"),
        ("PUT", "kv/k", ("content-encoding", "UTF-8"), "value"),
        ("POST", "streams/s", ("content-encoding", "json"), r#"{"events":[{"text":""}]}"#),
        ("GET", "streams/s", ("if-none-match", r#""7""#), ""),
        ("DELETE", "streams/s", ("if-match", "*"), ""),
    ] {
        served.send(request(method, &format!("{NS}/{route}"), &[header], body)).await.json();
    }
}

#[tokio::test]
async fn health_checks_accept_any_host() {
    let served = Served::start().await;
    served.put(&format!("{NS}/kv/k"), "").await.json();
    for (path, is_refused) in [("/healthz", false), ("/readyz", false), ("/metrics", true)] {
        let answer = served.send(request("GET", path, &[("host", "upstream")], "")).await;
        assert_eq!(answer.status == 403, is_refused, "{path}");
    }
}
