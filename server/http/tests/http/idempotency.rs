//! The header `Idempotency-Key`.

use quorate::testing::MemoryHub;
use serde_json::json;

use crate::cluster::member;
use crate::harness::{Answer, Served, TOKEN, request, until, write_secret};

const APP: &str = "/v1/ns/acme/app";
const ANN: &str = "the-token-of-the-principal-named-ann";

async fn send(served: &Served, key: &str, method: &str, path: &str, body: &str) -> Answer {
    send_as(served, TOKEN, key, method, path, body).await
}

async fn send_as(
    served: &Served,
    token: &str,
    key: &str,
    method: &str,
    path: &str,
    body: &str,
) -> Answer {
    let path = if path.starts_with('/') { path.into() } else { format!("{APP}/{path}") };
    let headers = [("idempotency-key", key), ("authorization", &format!("Bearer {token}"))];
    served.send(request(method, &path, &headers, body.to_owned())).await
}

fn is_replayed(answer: &Answer) -> bool {
    answer.headers.contains_key("idempotent-replayed")
}

async fn revision(served: &Served) -> u64 {
    served.get(&format!("{APP}/kv")).await.json()["revision"].as_u64().unwrap()
}

#[tokio::test]
async fn late_repeat_of_any_write_gets_the_first_answer_and_changes_nothing() {
    let served = Served::start().await;
    let writes = [
        ("POST", "leases", r#"{"ttl_ms": 600000}"#),
        ("POST", "locks/l/acquire", r#"{"holder": "a", "ttl_ms": 600000}"#),
        ("POST", "locks/l/acquire", r#"{"holder": "b", "ttl_ms": 600000}"#),
        ("POST", "locks/l/renew", r#"{"token": 2, "ttl_ms": 600000}"#),
        ("POST", "locks/l/proclaim", r#"{"token": 2, "metadata": "m"}"#),
        ("POST", "locks/l/release", r#"{"token": 2}"#),
        ("POST", "locks/l/leave", r#"{"holder": "a"}"#),
        ("POST", "leases/1/keep-alive", ""),
        ("POST", "leases/1/revoke", ""),
        ("DELETE", "kv/k", ""),
        ("PUT", "kv/k", "1"),
        ("POST", "txn", r#"{"then": [{"op": "get", "key": "k"}, {"op": "del", "key": "k"}]}"#),
        ("DELETE", "kv?prefix=", ""),
        ("POST", "/v1/frames", r#"{"org":"acme","ns":"app","op":"put","key":"k","text":"2"}"#),
        ("POST", "streams/s", r#"{"events": [{"text": "e"}]}"#),
        ("PUT", "streams/s/snapshot", r#"{"upto": 1, "text": "s"}"#),
        ("POST", "streams/s/trim", "{}"),
        ("POST", "streams/s/archive", ""),
        ("POST", "archive/lease", ""),
        ("DELETE", "streams/s", ""),
        ("DELETE", "groups/g", ""),
    ];
    let mut answers = Vec::new();
    for (key, (method, path, body)) in writes.iter().enumerate() {
        let answer = send(&served, &key.to_string(), method, path, body).await;
        assert!([200, 204, 404, 409].contains(&answer.status), "{path}: {answer:?}");
        assert!(!is_replayed(&answer));
        answers.push((answer.status, answer.body));
    }
    let before = revision(&served).await;
    for (key, (method, path, body)) in writes.iter().enumerate() {
        let answer = send(&served, &format!("\"{key}\""), method, path, body).await;
        assert!(is_replayed(&answer), "{path}: {answer:?}");
        assert_eq!((answer.status, answer.body), answers[key], "{path}");
    }
    assert_eq!(revision(&served).await, before);
    assert_eq!(served.node.status().groups[0].sessions, 1);
}

#[tokio::test]
async fn key_is_bound_to_its_request_and_its_namespace() {
    let served = Served::start().await;
    let first = send(&served, "k", "PUT", "kv/a", "1").await;
    for (method, path, body) in [
        ("PUT", "kv/a", "2"),
        ("PUT", "kv/b", "1"),
        ("PUT", "kv/a?ttl_ms=9", "1"),
        ("DELETE", "kv/a", "1"),
    ] {
        let error = send(&served, "k", method, path, body).await.error(422, "refused");
        assert!(error["message"].as_str().unwrap().contains("another request"), "{error}");
    }
    let conditional = [("idempotency-key", "k"), ("if-none-match", "*")];
    served
        .send(request("PUT", &format!("{APP}/kv/a"), &conditional, "1"))
        .await
        .error(422, "refused");
    let repeat = send(&served, "k", "PUT", "kv/a?within_ms=600000", "1").await;
    assert_eq!((repeat.header("etag"), repeat.json()), (first.header("etag"), first.json()));
    assert!(!is_replayed(&send(&served, "k", "PUT", "/v1/ns/acme/other/kv/a", "1").await));
    send(&served, &"k".repeat(256), "PUT", "kv/a", "1").await.error(400, "invalid");
    send(&served, "\"\"", "PUT", "kv/a", "1").await.error(400, "invalid");
    assert_eq!(send(&served, "k", "GET", "kv/a", "").await.body, "1");
}

#[tokio::test]
async fn stored_reply_is_only_for_its_principal_while_that_has_the_right() {
    let served = Served::start().await;
    write_secret(&served.dir.path().join("tokens"), &format!("tester {TOKEN}\nann {ANN}\n"));
    served.server.reload().unwrap();
    let read = r#"{"then": [{"op": "get", "key": "k"}]}"#;
    let by_ann = async || send_as(&served, ANN, "k", "POST", "txn", read).await;
    by_ann().await.json();
    assert!(!is_replayed(&send(&served, "k", "POST", "txn", read).await));

    let change = async |verb: &str, principal: &str, rights: &[&str]| {
        let rule = json!({ "principal": principal, "namespaces": "*", "rights": rights });
        served.post(&format!("/v1/access/{verb}"), rule).await.json();
    };
    change("grant", "tester", &["admin"]).await;
    change("grant", "ann", &["read", "write"]).await;
    assert!(is_replayed(&by_ann().await), "the key is older than the first rule");
    change("revoke", "ann", &["read"]).await;
    by_ann().await.error(403, "forbidden");
}

#[tokio::test]
async fn late_repeat_does_not_undo_a_later_change_of_the_rules() {
    let served = Served::with(|config| config.shard.groups = 2).await;
    let change = async |key: &str, verb: &str, principal: &str| {
        let rule = json!({ "principal": principal, "namespaces": "*", "rights": ["admin"] });
        send(&served, key, "POST", &format!("/v1/access/{verb}"), &rule.to_string()).await
    };
    change("1", "grant", "tester").await.json();
    change("2", "grant", "ann").await.json();
    change("3", "grant", "ann").await.json();
    let revoked = change("4", "revoke", "ann").await.json();
    for (key, verb) in [("2", "grant"), ("3", "grant"), ("4", "revoke")] {
        let repeat = change(key, verb, "ann").await;
        assert!(is_replayed(&repeat));
        assert_eq!(repeat.json(), revoked);
    }
    for _ in 0..2 {
        change("5", "revoke", "ann").await.error(422, "refused");
    }
    assert_eq!(served.get("/v1/access").await.json(), revoked);
}

#[tokio::test]
async fn repeat_of_a_request_with_several_writes_continues_as_the_same_client() {
    let served = Served::start().await;
    let (acquire, lock) = ("locks/l/acquire", format!("{APP}/locks/l"));
    let held = send(&served, "a", "POST", acquire, r#"{"holder": "a", "ttl_ms": 600000}"#).await;
    let wait = r#"{"holder": "b", "ttl_ms": 600000, "wait_ms": 600000}"#;
    let is_queued = || async { served.get(&lock).await.json()["waiters"] != json!([]) };
    tokio::select! {
        answer = send(&served, "b", "POST", acquire, wait) => panic!("{answer:?}"),
        () = until(is_queued) => {}
    }
    served.post(&format!("{lock}/release"), json!({ "token": held.json()["token"] })).await;
    let token = &send(&served, "b", "POST", acquire, wait).await.json()["token"];
    assert_eq!(
        served.post(&format!("{lock}/release"), json!({ "token": token })).await.status,
        204
    );
    assert_eq!(send(&served, "b", "POST", acquire, wait).await.json()["token"], *token);
    served.get(&lock).await.error(404, "not_found");

    served.post(&format!("{APP}/streams/s"), json!({ "events": [{ "text": "e" }] })).await.json();
    let next =
        async || send(&served, "g", "POST", "groups/g/next?lease_ms=600000", "").await.json();
    let first = next().await;
    assert_eq!(first["events"][0]["text"], "e");
    assert_eq!(next().await["events"], first["events"]);
    assert_eq!(served.get(&format!("{APP}/groups")).await.json()["groups"][0]["members"], 1);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn concurrent_copies_at_all_nodes_append_once() {
    let hub = MemoryHub::new(1);
    let nodes = <[_; 3]>::from(tokio::join!(member(&hub, 1), member(&hub, 2), member(&hub, 3)));
    let protocol = || async { nodes[0].node.status().groups[0].protocol };
    until(|| async {
        nodes[0].put(&format!("{APP}/kv/k?within_ms=600000"), "").await;
        protocol().await >= Some(4)
    })
    .await;
    let (path, body) = ("streams/s?within_ms=600000", r#"{"events": [{"text": "e"}]}"#);
    let copies = nodes.each_ref().map(|node| send(node, "k", "POST", path, body));
    let answers = futures_util::future::join_all(copies).await;
    assert!(answers.iter().all(|answer| answer.json()["last"] == 1), "{answers:?}");
    assert_eq!(answers.iter().filter(|answer| is_replayed(answer)).count(), 2);
}

#[tokio::test]
async fn keys_count_against_the_total_of_their_tenant() {
    let served = Served::start().await;
    let total = json!({ "namespaces": "acme/*", "total_bytes": 1600 });
    assert_eq!(
        served.post("/v1/access/limit", total).await.json()["limits"][0]["total_bytes"],
        1600
    );
    send(&served, "1", "DELETE", "kv/a", "").await.json();
    send(&served, "2", "DELETE", "kv/a", "").await.error(507, "storage_full");
    assert!(is_replayed(&send(&served, "1", "DELETE", "kv/a", "").await));
    served.delete(&format!("{APP}/kv/a")).await.json();
}
