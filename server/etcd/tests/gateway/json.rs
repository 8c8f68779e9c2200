//! The JSON gateway, over HTTP/1.1.

use futures_util::StreamExt as _;
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use quorate_http::axum::body::{Body, to_bytes};
use quorate_http::axum::http::{Request, Response};
use serde_json::{Value, json};
use tokio::net::TcpStream;

use crate::harness::Served;

async fn send(served: &Served, path: &str, header: (&str, &str), body: String) -> Response<Body> {
    let socket = TcpStream::connect(served.server.address()).await.unwrap();
    let (mut sender, connection) = http1::handshake(TokioIo::new(socket)).await.unwrap();
    tokio::spawn(connection);
    let request = Request::post(path).header(header.0, header.1).body(Body::from(body)).unwrap();
    sender.send_request(request).await.unwrap().map(Body::new)
}

const HOST: (&str, &str) = ("host", "localhost:2379");

async fn post(served: &Served, path: &str, body: impl ToString) -> (u16, Value) {
    let (head, body) = send(served, path, HOST, body.to_string()).await.into_parts();
    let body = to_bytes(body, usize::MAX).await.unwrap();
    (head.status.as_u16(), serde_json::from_slice(&body).unwrap())
}

#[tokio::test]
async fn json_has_the_names_and_forms_of_etcd() {
    let (served, _) = Served::start().await;
    let (_, lease) = post(&served, "/v3/lease/grant", json!({ "TTL": 600, "ID": "7" })).await;
    assert_eq!((&lease["ID"], &lease["TTL"]), (&json!("7"), &json!("600")));
    let txn = json!({
        "compare": [{ "key": "YQ==", "target": "CREATE", "result": "EQUAL", "createRevision": 0 }],
        "success": [
            { "request_put": { "key": "YQ", "value": "_w==", "lease": 7, "unknown": [1] } },
            { "requestRange": { "key": "YQ==", "range_end": null } },
        ],
    });
    let (_, done) = post(&served, "/v3/kv/txn", txn).await;
    let pair = json!({
        "key": "YQ==", "create_revision": "2", "mod_revision": "2", "version": "1", "value": "/w==",
        "lease": "7",
    });
    let range = json!({ "header": { "revision": "2" }, "kvs": [pair], "count": "1" });
    assert_eq!(done["responses"][1], json!({ "response_range": range }));
    let (_, list) = post(&served, "/v3/cluster/member/list", "").await;
    let member = json!({ "ID": "1", "name": "n1", "clientURLs": ["http://localhost:2379"] });
    assert_eq!(list["members"], json!([member]));
    assert_eq!(post(&served, "/version", "").await.1["etcdserver"], "3.7.0");
    assert_eq!(post(&served, "/health", "").await.1["health"], "true");
}

#[tokio::test]
async fn watch_goes_on_after_its_request_has_ended() {
    let (served, client) = Served::start().await;
    let create = json!({ "create_request": { "key": "YQ==", "filters": ["NOPUT"] } });
    let response = send(&served, "/v3/watch", HOST, format!("{create}\n")).await;
    let mut lines = response.into_body().into_data_stream();
    let mut next =
        async || serde_json::from_slice::<Value>(&lines.next().await.unwrap().unwrap()).unwrap();
    assert_eq!(next().await["result"]["created"], true);
    client.put("a", "1").await.unwrap();
    client.delete_all().await.unwrap();
    let event = json!({ "type": "DELETE", "kv": { "key": "YQ==", "mod_revision": "3" } });
    assert_eq!(next().await["result"]["events"], json!([event]));
}

#[tokio::test]
async fn bad_json_and_foreign_web_pages_are_refused() {
    let (served, _) = Served::start().await;
    for (body, code, text) in [
        (r#"{"key":"YQ==","revision":9}"#.into(), 11, "future revision"),
        (r#"{"key":"a b"}"#.into(), 3, "key: expected base64"),
        (r#"{"key":"YQ==","sort_order":"UP"}"#.into(), 3, "one of NONE, ASCEND, DESCEND"),
        ("[".repeat(1000), 3, "recursion limit"),
        (format!("{{\"a\":[{}0]}}", "0,".repeat(100_000)), 3, "request is too large"),
    ] {
        let (status, error) = post(&served, "/v3/kv/range", body).await;
        assert_eq!((status, &error["code"]), (400, &json!(code)), "{error}");
        assert!(error["message"].as_str().unwrap().contains(text), "{error}");
    }
    for header in [("origin", "http://example.com"), ("host", "example.com")] {
        let put = json!({ "key": "YQ==" }).to_string();
        assert_eq!(send(&served, "/v3/kv/put", header, put).await.status(), 403);
    }
}

#[tokio::test]
async fn whole_numbers_may_have_a_fraction_unless_they_were_rounded() {
    let (served, _) = Served::start().await;
    assert_eq!(post(&served, "/v3beta/lease/grant", r#"{"TTL":30.0}"#).await.1["TTL"], "30");
    for id in ["30.5", "1.798638934919e+15"] {
        assert_eq!(post(&served, "/v3/lease/grant", format!(r#"{{"ID":{id}}}"#)).await.0, 400);
    }
}
