//! Keys, lists and transactions.

use serde_json::{Value, json};

use crate::harness::{Served, request, until};

const KV: &str = "/v1/ns/acme/app/kv";

#[tokio::test]
async fn put_get_and_delete_report_revisions() {
    let served = Served::start().await;
    let key = &format!("{KV}/a/b");
    assert_eq!(served.put(key, "one").await.json(), json!({ "revision": 1, "created": 1 }));
    let put = served.put(key, "<script>").await;
    assert_eq!((put.json(), put.header("etag")), (json!({ "revision": 2, "created": 1 }), "\"2\""));
    served.put(&format!("{KV}/empty"), "").await.json();

    let got = served.get(key).await;
    assert_eq!((&got.body[..], got.header("etag")), (&b"<script>"[..], "\"2\""));
    assert_eq!(got.header("quorate-revision"), "3");
    assert_eq!(got.header("content-type"), "application/octet-stream");
    assert_eq!(got.header("x-content-type-options"), "nosniff");
    assert_eq!(
        served.get(&format!("{key}?format=json")).await.json(),
        json!({ "key": "a/b", "text": "<script>", "revision": 2, "created": 1 })
    );

    assert_eq!(served.delete(key).await.json(), json!({ "revision": 4, "existed": true }));
    assert_eq!(served.delete(key).await.json(), json!({ "revision": 4, "existed": false }));
    assert_eq!(served.get(key).await.error(404, "not_found")["details"]["namespace_revision"], 4);
}

#[tokio::test]
async fn conditions_compare_revisions() {
    let served = Served::start().await;
    let key = &format!("{KV}/k");
    for (method, headers, status) in [
        ("PUT", &[("if-match", "*")][..], 412),
        ("PUT", &[("if-none-match", "*")], 200),
        ("PUT", &[("if-none-match", "*")], 412),
        ("PUT", &[("if-match", "\"7\"")], 412),
        ("PUT", &[("if-match", "\"1\"")], 200),
        ("PUT", &[("if-match", "2")], 200),
        ("PUT", &[("if-match", "\"3\", \"4\"")], 422),
        ("PUT", &[("if-none-match", "\"3\"")], 422),
        ("GET", &[("if-none-match", "\"1\", W/\"3\"")], 304),
        ("GET", &[("if-none-match", "\"2\"")], 200),
        ("GET", &[("if-match", "\"2\"")], 412),
        ("DELETE", &[("if-match", "\"2\"")], 412),
        ("DELETE", &[("if-match", "\"3\"")], 200),
    ] {
        let answer = served.send(request(method, key, headers, "")).await;
        assert_eq!(answer.status, status, "{method} {headers:?}");
    }
    served.put(key, "v").await.json();
    let stale = served.send(request("PUT", key, &[("if-match", "\"3\"")], "")).await;
    assert_eq!(stale.error(412, "condition_failed")["details"]["revision"], 5);
}

#[tokio::test]
async fn keys_and_values_are_arbitrary_bytes() {
    let served = Served::start().await;
    served.put(&format!("{KV}/%FF%00+%2F"), vec![0xfe, 0]).await.json();
    served.put(&format!("{KV}/%FE"), "other").await.json();
    assert_eq!(served.get(&format!("{KV}/%ff%00%2B/")).await.body, [0xfe, 0][..]);
    assert_eq!(
        served.get(&format!("{KV}?prefix=%FF")).await.json()["entries"],
        json!([{ "key_base64": "/wArLw==", "val": "/gA=", "revision": 1, "created": 1 }])
    );
}

#[tokio::test]
async fn key_expires() {
    let served = Served::start().await;
    served.put(&format!("{KV}/long?ttl_ms=3600000"), "").await.json();
    served.put(&format!("{KV}/short?ttl_ms=1"), "").await.json();
    until(async || served.get(&format!("{KV}/short")).await.status == 404).await;
    let long = served.get(&format!("{KV}/long?format=json")).await.json();
    assert!(long["expires_log_time_ms"].as_u64() >= Some(3_600_000), "{long}");
}

/// Follows `next`, and returns one field of the items of all pages.
pub(crate) async fn all_pages(served: &Served, first: &str, items: &str, field: &str) -> Value {
    let (mut found, mut path) = (Vec::new(), format!("{first}&limit=1"));
    loop {
        let page = served.get(&path).await.json();
        let listed = page[items].as_array().unwrap();
        assert!(listed.len() <= 1 && found.len() < 10, "{page}");
        found.extend(listed.iter().map(|item| item.get(field).unwrap_or(item).clone()));
        let Some(next) = page["next"].as_str() else { return found.into() };
        path = format!("{first}&limit=1&after={next}");
    }
}

#[tokio::test]
async fn lists_page_through_prefixes_ranges_and_namespaces() {
    let served = Served::start().await;
    for key in ["a", "b%201", "b%202", "c"] {
        served.put(&format!("{KV}/{key}"), "").await.json();
    }
    for (query, keys) in [
        ("", json!(["a", "b 1", "b 2", "c"])),
        ("prefix=b+", json!(["b 1", "b 2"])),
        ("from=b+2", json!(["b 2", "c"])),
        ("to=b+2", json!(["a", "b 1"])),
        ("from=b&to=c", json!(["b 1", "b 2"])),
        ("from=c&to=a", json!([])),
    ] {
        assert_eq!(all_pages(&served, &format!("{KV}?{query}"), "entries", "key").await, keys);
    }
    served.put("/v1/ns/acme/gr%C3%BCn/kv/k", "").await.json();
    served.put("/v1/ns/other/app/kv/k", "").await.json();
    assert_eq!(all_pages(&served, "/v1/ns?", "orgs", "").await, json!(["acme", "other"]));
    assert_eq!(
        all_pages(&served, "/v1/ns/acme?", "namespaces", "ns").await,
        json!(["app", "grün"])
    );

    served.delete(KV).await.error(400, "invalid");
    let deleted = served.delete(&format!("{KV}?prefix=b")).await.json();
    assert_eq!(deleted, json!({ "revision": 5, "removed": 2, "more": false }));
}

#[tokio::test]
async fn mistakes_are_refused_and_write_nothing() {
    let served = Served::start().await;
    let long_key = "k".repeat(4097);
    for (method, rest, status, words) in [
        ("PUT", "k?ttl=5", 400, "available parameters: ttl_ms, within_ms"),
        ("PUT", "k?ttl_ms=5s", 400, "must be a number"),
        ("PUT", "k?ttl_ms=1&ttl_ms=2", 400, "given twice"),
        ("PUT", "k?within_ms=0", 400, "from 1 to 600000"),
        ("PUT", &long_key, 422, "at most 4096"),
        ("GET", "k?consistency=strong", 400, "linearizable, local"),
        ("GET", "k?at_least=9", 422, "revision 9 was requested"),
    ] {
        let answer = served.send(request(method, &format!("{KV}/{rest}"), &[], "")).await;
        let error = answer.error(status, if status == 400 { "invalid" } else { "refused" });
        assert!(error["message"].as_str().unwrap().contains(words), "{error}");
    }
    served.put("/v1/ns/acme/a%2Fb/kv/k", "").await.error(422, "refused");
    assert_eq!(served.get("/v1/ns").await.json()["orgs"], json!([]));
}

#[tokio::test]
async fn transaction_runs_one_branch() {
    let served = Served::start().await;
    let txn = "/v1/ns/acme/app/txn";
    let create = json!({
        "if": [{ "key": "a", "exists": false }, { "key": "b", "revision": 0 }],
        "then": [
            { "op": "put", "key": "a", "text": "1" },
            { "op": "del", "key_base64": "/w==" },
        ],
        "else": [{ "op": "get", "key": "a" }, { "op": "get", "key": "b" }],
    });
    let results = json!([
        { "op": "put", "key": "a", "created": 1 },
        { "op": "del", "key_base64": "/w==", "existed": false },
    ]);
    let done = served.post(txn, create.clone()).await.json();
    assert_eq!(done, json!({ "succeeded": true, "revision": 1, "results": results }));
    let entry = json!({ "key": "a", "text": "1", "revision": 1, "created": 1 });
    let results = json!([
        { "op": "get", "key": "a", "existed": true, "entry": entry },
        { "op": "get", "key": "b", "existed": false },
    ]);
    let done = served.post(txn, create).await.json();
    assert_eq!(done, json!({ "succeeded": false, "revision": 1, "results": results }));

    for (val, holds) in [("MQ==", true), ("Mg==", false)] {
        let done = served.post(txn, json!({ "if": [{ "key": "a", "val": val }] })).await;
        assert_eq!(done.json()["succeeded"], holds);
    }
    served.post(txn, json!({ "iff": [] })).await.error(400, "invalid");
    served.post(txn, json!({ "if": [{ "key": "a" }] })).await.error(422, "refused");
    let valueless = json!({ "then": [{ "op": "put", "key": "a" }] });
    served.post(txn, valueless).await.error(422, "refused");
}
