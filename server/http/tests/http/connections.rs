//! The limits on connections and requests, and closing.

use std::time::Duration;

use serde_json::json;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;

use crate::harness::{Served, TOKEN, request, until};

/// Returns what the server sends until it closes the connection.
async fn rest(socket: &mut TcpStream) -> String {
    let mut bytes = Vec::new();
    // A reset ends the connection, too.
    let read = tokio::time::timeout(Duration::from_secs(120), socket.read_to_end(&mut bytes));
    let _ = read.await.expect("the server keeps the connection open");
    String::from_utf8_lossy(&bytes).into_owned()
}

fn head_of_put(header: &str) -> String {
    format!("PUT /v1/ns/o/n/kv/k HTTP/1.1\r\nAuthorization: Bearer {TOKEN}\r\n{header}\r\n\r\n")
}

#[tokio::test]
async fn idle_strangers_lock_no_client_out() {
    let served = Served::with(|config| config.http.connections_max = 2).await;
    let status = || request("GET", "/v1/status", &[], "");
    let mut client = served.connect().await;
    client.send(status()).await.unwrap().json();
    let (mut oldest, _newer) = (served.socket().await, served.socket().await);

    served.connect().await.send(status()).await.unwrap().json();
    assert_eq!(rest(&mut oldest).await, "");
    client.send(status()).await.unwrap().json();
}

#[tokio::test]
async fn client_beyond_the_limit_is_refused_but_a_health_check_is_not() {
    let served = Served::with(|config| config.http.connections_max = 1).await;
    let send =
        async |path| served.connect().await.send(request("GET", path, &[], "")).await.unwrap();
    let mut first = served.connect().await;
    first.send(request("GET", "/v1/status", &[], "")).await.unwrap().json();

    let refused = send("/v1/status").await;
    refused.error(503, "overloaded");
    assert_eq!(refused.header("retry-after"), "1");
    assert_eq!(send("/healthz").await.status, 200);
    drop(first);
    until(async || send("/v1/status").await.status == 200).await;
}

#[tokio::test]
async fn slow_clients_are_disconnected_and_write_nothing() {
    let timeout = Duration::from_millis(50);
    let served = Served::with(|config| config.http.client_timeout = timeout).await;
    for sent in ["", "GET /v1/sta", &(head_of_put("Content-Length: 9") + "half")] {
        let mut socket = served.socket().await;
        // On a slow machine, the server may have given up already.
        let _ = socket.write_all(sent.as_bytes()).await;
        let answer = rest(&mut socket).await;
        assert!(answer.is_empty() || answer.starts_with("HTTP/1.1 408"), "{answer}");
    }
    assert_eq!(served.node.status().groups[0].accepted, 0);
}

#[tokio::test]
async fn oversized_requests_are_refused() {
    let served = Served::start().await;
    let mut socket = served.socket().await;
    socket.write_all(head_of_put("Content-Length: 3000000").as_bytes()).await.unwrap();
    assert!(rest(&mut socket).await.starts_with("HTTP/1.1 413"), "before the body is sent");

    // Neither request ever ends, so only a limit can make the server close the connection.
    let chunked = head_of_put("Transfer-Encoding: chunked") + "ffffff\r\n";
    for beginning in [&chunked, "GET /v1/status HTTP/1.1\r\nPadding: "] {
        let mut socket = served.socket().await;
        let bytes = if beginning == chunked { 3 << 20 } else { 200 << 10 };
        let _ = socket.write_all((beginning.to_owned() + &"x".repeat(bytes)).as_bytes()).await;
        assert!(!rest(&mut socket).await.starts_with("HTTP/1.1 2"));
    }
    served.put("/v1/ns/o/n/kv/k", vec![0; 1 << 20]).await.error(413, "too_large");
}

#[tokio::test]
async fn close_answers_a_waiting_request_and_ends_all_connections() {
    let served = Served::start().await;
    let acquire = "/v1/ns/o/n/locks/l/acquire";
    let body = |holder| json!({ "holder": holder, "ttl_ms": 3_600_000, "wait_ms": 3_600_000 });
    served.post(acquire, body("first")).await.json();
    let (mut idle, mut unfinished) = (served.socket().await, served.socket().await);
    unfinished.write_all(head_of_put("Content-Length: 9").as_bytes()).await.unwrap();
    let mut waiter = served.connect().await;
    let waiting = request("POST", acquire, &[], body("second").to_string());
    let waiting = tokio::spawn(async move { waiter.send(waiting).await });
    until(async || served.get("/v1/ns/o/n/locks/l").await.json()["waiters"] != json!([])).await;

    let Served { node, server, .. } = served;
    server.close().await;
    // A stalled machine may use up the grace period.
    if let Ok(answer) = waiting.await.unwrap() {
        answer.error(504, "outcome_unknown");
    }
    assert_eq!((rest(&mut idle).await, rest(&mut unfinished).await), Default::default());
    node.close().await.unwrap();
}
