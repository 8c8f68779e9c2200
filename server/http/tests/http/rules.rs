//! The access rules over HTTP: their routes, and what they let a principal see.

use serde_json::{Value, json};

use crate::harness::{Answer, Served, TOKEN, request, write_secret};

/// The token of the principal `ann`. That of the harness belongs to `tester`.
pub(crate) const ANN: &str = "the-token-of-the-principal-named-ann";

/// Starts a node that `tester` administers.
pub(crate) async fn start() -> Served {
    administered(Served::start().await).await
}

/// Adds the token of `ann`, and lets `tester` administer the node.
pub(crate) async fn administered(served: Served) -> Served {
    write_secret(&served.dir.path().join("tokens"), &format!("tester {TOKEN}\nann {ANN}\n"));
    served.server.reload().unwrap();
    change(&served, "grant", "tester", "*", &["admin"]).await.json();
    served
}

pub(crate) async fn change(
    served: &Served,
    verb: &str,
    who: &str,
    names: &str,
    rights: &[&str],
) -> Answer {
    let rule = json!({ "principal": who, "namespaces": names, "rights": rights });
    served.post(&format!("/v1/access/{verb}?within_ms=600000"), rule).await
}

pub(crate) async fn as_ann(served: &Served, method: &str, path: &str, body: &str) -> Answer {
    let headers = [("authorization", &*format!("Bearer {ANN}"))];
    served.send(request(method, path, &headers, body.to_owned())).await
}

/// Returns a valid body for an operation, so that the request reaches the check of its right.
fn body_of(path: &str) -> Value {
    match path.rsplit('/').next().unwrap() {
        "txn" => json!({ "then": [{ "op": "get", "key": "key" }] }),
        "frames" => json!({ "org": "org", "ns": "ns", "op": "del", "key": "key" }),
        "acquire" => json!({ "holder": "ann", "ttl_ms": 1000 }),
        "renew" => json!({ "token": 1, "ttl_ms": 1000 }),
        "release" => json!({ "token": 1 }),
        "name" => json!({ "events": [{ "text": "event" }] }),
        "leave" => json!({ "holder": "ann" }),
        "proclaim" => json!({ "token": 1, "metadata": "" }),
        "leases" => json!({ "ttl_ms": 1000 }),
        "grant" | "revoke" => json!({ "principal": "ann", "namespaces": "*", "rights": ["admin"] }),
        "limit" => json!({ "principal": "tester", "writes_per_second": 1 }),
        _ => json!({}),
    }
}

/// Returns what `ann` gets from every documented operation on `org/ns`, and from the other routes.
async fn probe(served: &Served) -> Vec<(String, u16, String)> {
    let document = served.document().await;
    let mut requests = vec![("GET".to_owned(), "/".to_owned()), ("GET".into(), "/metrics".into())];
    for (path, item) in document["paths"].as_object().unwrap() {
        let path = path.replace("{id}", "1").replace(['{', '}'], "");
        let methods = item.as_object().unwrap().keys();
        requests.extend(methods.map(|method| (method.to_uppercase(), path.clone())));
    }
    let mut answers = Vec::new();
    for (method, path) in requests {
        let body = if method == "GET" { String::new() } else { body_of(&path).to_string() };
        let headers = [("authorization", &*format!("Bearer {ANN}"))];
        let request = request(&method, &path, &headers, body);
        let answer = served.connect().await.send(request).await.unwrap();
        let text = String::from_utf8(answer.body.into()).unwrap();
        answers.push((format!("{method} {path}"), answer.status, text));
    }
    answers
}

#[tokio::test]
async fn principal_learns_nothing_of_a_forbidden_namespace() {
    let served = start().await;
    change(&served, "grant", "ann", "org/own", &["read", "write", "watch"]).await.json();
    as_ann(&served, "PUT", "/v1/ns/org/own/kv/key", "mine").await.json();
    let before = probe(&served).await;
    served.put("/v1/ns/org/ns/kv/key", "secret").await.json();
    served.put("/v1/ns/other/ns/kv/key", "secret").await.json();
    for path in ["/v1/ns/org/ns/locks/name/acquire", "/v1/ns/org/ns/streams/name"] {
        served.post(path, body_of(path)).await.json();
    }
    assert_eq!(probe(&served).await, before);
    for (request, status, text) in before {
        match &*request {
            "GET /v1/ns" => assert_eq!(text, r#"{"orgs":["org"],"next":null}"#),
            "GET /v1/ns/org" => assert!(text.contains(r#""ns":"own""#), "{text}"),
            // `body_of` and the paths lack what some operations require.
            _ if [400, 422].contains(&status) && !text.contains("access denied") => {}
            _ => assert!(status == 403 && text.contains("access denied"), "{request}: {text}"),
        }
    }

    change(&served, "grant", "ann", "quorate/status", &["read"]).await.json();
    as_ann(&served, "GET", "/v1/status", "").await.json();
    for (path, shown) in [("/", "org/own"), ("/metrics", "quorate_")] {
        let text = String::from_utf8(as_ann(&served, "GET", path, "").await.body.into()).unwrap();
        assert!(text.contains(shown) && !text.contains("org/ns"), "{text}");
    }
}

#[tokio::test]
async fn right_is_checked_before_a_body_is_parsed() {
    let served = start().await;
    // The client sends all of it before it reads the answer.
    let nonsense = "x".repeat(2 << 20);
    for path in ["/v1/ns/org/ns/txn", "/v1/ns/org/ns/streams/s", "/v1/access/grant", "/v1/frames"] {
        let error = as_ann(&served, "POST", path, &nonsense).await.error(403, "forbidden");
        assert_eq!(error["details"]["decision"] == "reject", path == "/v1/frames");
    }
}

#[tokio::test]
async fn parsing_stops_at_the_limit_of_each_list() {
    let served = start().await;
    let labels: String = (0..33).map(|number| format!(r#""{number}":"","#)).collect();
    // A parser that went on would find that these bodies are incomplete.
    for (path, body) in [
        ("/v1/ns/o/n/txn", format!(r#"{{"if":[{}"#, "{},".repeat(129))),
        ("/v1/ns/o/n/txn", format!(r#"{{"then":[{}"#, r#"{"op":"get"},"#.repeat(129))),
        ("/v1/ns/o/n/txn", format!(r#"{{"else":[{}"#, r#"{"op":"get"},"#.repeat(129))),
        ("/v1/ns/o/n/streams/s", format!(r#"{{"events":[{}"#, "{},".repeat(1001))),
        ("/v1/ns/o/n/streams/s", format!(r#"{{"labels":{{{labels}"#)),
        ("/v1/access/grant", format!(r#"{{"rights":[{}"#, r#""","#.repeat(65))),
    ] {
        served.send(request("POST", path, &[], body)).await.error(422, "refused");
    }
    let full = vec![json!({ "key": "k", "exists": false }); 128];
    served.post("/v1/ns/o/n/txn?within_ms=600000", json!({ "if": full })).await.json();
    let types = "type=&".repeat(10_000);
    served.get(&format!("/v1/ns/o/n/subscribe?{types}")).await.error(400, "invalid");
}

#[tokio::test]
async fn routes_manage_rules_and_limits() {
    let served = start().await;
    change(&served, "grant", "ann", "org/n*", &["write", "read"]).await.json();
    change(&served, "grant", "ann", "org/n*", &["all"]).await.error(400, "invalid");
    change(&served, "grant", "ann", "org", &["read"]).await.error(422, "refused");
    change(&served, "revoke", "ann", "org/*", &["read"]).await.error(422, "refused");
    change(&served, "revoke", "tester", "*", &["admin"]).await.error(422, "refused");
    let limit = async |limit| served.post("/v1/access/limit?within_ms=600000", limit).await;
    limit(json!({ "writes_per_second": 1 })).await.error(422, "refused");
    let changed = limit(json!({ "namespaces": "org/*", "stored_bytes": 1 })).await.json();
    let policy = served.get("/v1/access").await.json();
    assert_eq!(policy, changed);
    let rule = json!({ "principal": "ann", "namespaces": "org/n*", "rights": ["read", "write"] });
    assert_eq!((&policy["rules"][0], &policy["limits"][0]["stored_bytes"]), (&rule, &json!(1)));

    let put = async || as_ann(&served, "PUT", "/v1/ns/org/ns/kv/key", "value").await;
    put().await.error(507, "storage_full");
    assert_eq!(limit(json!({ "namespaces": "org/*" })).await.json()["limits"], json!([]));
    put().await.json();
    // One large write uses up the rate for hours.
    limit(json!({ "principal": "ann", "bytes_per_second": 1 })).await.json();
    as_ann(&served, "PUT", "/v1/ns/org/ns/kv/key", &"v".repeat(100_000)).await;
    let limited = as_ann(&served, "PUT", "/v1/ns/org/ns/kv/key", &"v".repeat(100_000)).await;
    limited.error(429, "rate_limited");
    let seconds: u64 = limited.header("retry-after").parse().unwrap();
    assert!((90_000..110_000).contains(&seconds), "{seconds}");
}
