//! Locks, leases and elections.

use axum::body::Body;
use futures_util::StreamExt as _;
use serde_json::{Value, json};

use crate::harness::{Served, request, until};
use crate::keys::all_pages;

const JOBS: &str = "/v1/ns/acme/jobs";
const LOCK: &str = "/v1/ns/acme/jobs/locks/a%2Fb";

const HOUR_MS: u64 = 3_600_000;

fn claim(holder: &str, wait_ms: u64) -> Value {
    json!({ "holder": holder, "ttl_ms": HOUR_MS, "wait_ms": wait_ms, "metadata": "m" })
}

#[tokio::test]
async fn only_the_token_of_the_holder_renews_and_releases() {
    let served = Served::start().await;
    let post = async |action, body| served.post(&format!("{LOCK}/{action}"), body).await;
    let token = post("acquire", claim("ann", 0)).await.json()["token"].clone();
    assert_eq!(post("acquire", claim("ann", 0)).await.json()["token"], token, "safe to repeat");
    for wait_ms in [0, 30] {
        let held = post("acquire", claim("bob", wait_ms)).await.error(409, "conflict");
        assert_eq!(held["details"]["holder"], "ann");
    }
    let before = served.get(LOCK).await.json();
    assert_eq!((&before["name"], &before["waiters"]), (&json!("a/b"), &json!([])));

    assert_eq!(post("renew", json!({ "token": token, "ttl_ms": 9 * HOUR_MS })).await.status, 204);
    let expiry = |lock: &Value| lock["expires_log_time_ms"].as_u64().unwrap();
    assert!(expiry(&served.get(LOCK).await.json()) > expiry(&before) + HOUR_MS);
    post("renew", json!({ "token": 99, "ttl_ms": 1.0 })).await.error(409, "conflict");
    post("renew", json!({ "token": token, "ttl_ms": 1.5 })).await.error(400, "invalid");
    post("release", json!({ "token": 99 })).await.error(409, "conflict");

    served.post("/v1/ns/acme/jobs/locks/z/acquire", claim("bob", 0)).await.json();
    let list = async |query| all_pages(&served, query, "locks", "name").await;
    assert_eq!(list("/v1/ns/acme/jobs/locks?").await, json!(["a/b", "z"]));
    assert_eq!(list("/v1/ns/acme/jobs/locks?prefix=z").await, json!(["z"]));

    assert_eq!(post("release", json!({ "token": token })).await.status, 204);
    served.get(LOCK).await.error(404, "not_found");
}

#[tokio::test]
async fn waiter_gets_the_released_lock_with_a_greater_token() {
    let served = Served::start().await;
    let acquire = &format!("{LOCK}/acquire");
    let first = served.post(acquire, claim("ann", 0)).await.json()["token"].as_u64();
    let release = async {
        until(async || served.get(LOCK).await.json()["waiters"][0]["holder"] == "bob").await;
        served.post(&format!("{LOCK}/release"), json!({ "token": first })).await;
    };
    let (granted, ()) = tokio::join!(served.post(acquire, claim("bob", HOUR_MS)), release);
    assert!(granted.json()["token"].as_u64() > first);
    assert_eq!(served.get(LOCK).await.json()["holder"], "bob");
}

#[tokio::test]
async fn locks_in_a_lease_end_with_it() {
    let served = Served::start().await;
    let post = async |path: &str, body| served.post(&format!("{JOBS}/{path}"), body).await;
    let id =
        post("leases", json!({ "ttl_ms": HOUR_MS, "metadata": "m" })).await.json()["id"].clone();
    let in_lease = json!({ "holder": "ann", "lease": id });
    for name in ["a", "b"] {
        post(&format!("locks/{name}/acquire"), in_lease.clone()).await.json();
    }
    post("locks/c/acquire", json!({ "holder": "ann" })).await.error(422, "refused");
    let keep_alive = &format!("leases/{id}/keep-alive");
    assert_eq!(post(keep_alive, json!({})).await.json()["ttl_ms"], HOUR_MS);
    let listed = served.get(&format!("{JOBS}/leases")).await.json()["leases"][0].clone();
    assert_eq!((&listed["id"], &listed["claims"]), (&id, &json!(2)));
    let lock = served.get(&format!("{JOBS}/locks/a")).await.json();
    assert_eq!(lock["expires_log_time_ms"], listed["expires_log_time_ms"]);

    assert_eq!(post(&format!("leases/{id}/revoke"), json!({})).await.status, 204);
    assert_eq!(served.get(&format!("{JOBS}/locks")).await.json()["locks"], json!([]));
    post(keep_alive, json!({})).await.error(404, "not_found");
    post("locks/a/acquire", in_lease).await.error(404, "not_found");
    post("leases/seven/revoke", json!({})).await.error(400, "invalid");
}

#[tokio::test]
async fn locks_are_filtered_and_counted() {
    let served = Served::start().await;
    let acquire =
        async |name, claim| served.post(&format!("{JOBS}/locks/{name}/acquire"), claim).await;
    acquire("a%2Fb", claim("ann", 0)).await.json();
    acquire("z", json!({ "holder": "bob", "ttl_ms": 9 * HOUR_MS })).await.json();
    let inspect = async {
        until(async || served.get(LOCK).await.json()["waiters"][0]["place"] == 1).await;
        for (filter, name) in [
            ("holder=bob".into(), "z"),
            ("contested=true".into(), "a/b"),
            ("metadata=m".into(), "a/b"),
            (format!("expires_before={}", 5 * HOUR_MS), "a/b"),
            (format!("expires_after={}", 5 * HOUR_MS), "z"),
        ] {
            let path = format!("{JOBS}/locks?{filter}");
            assert_eq!(all_pages(&served, &path, "locks", "name").await, json!([name]), "{filter}");
        }
        served.post(&format!("{LOCK}/leave"), json!({ "holder": "ann" })).await;
    };
    tokio::join!(acquire("a%2Fb", claim("bob", HOUR_MS)), inspect);
    let all = served.get(&format!("{JOBS}/lock-stats")).await.json();
    assert_eq!((&all["held"], &all["waiting"]["count"]), (&json!(2), &json!(1)));
}

#[tokio::test]
async fn observer_gets_an_event_for_each_change_of_the_leader() {
    let served = Served::start().await;
    let mut connection = served.connect().await;
    let observe = request("GET", &format!("{LOCK}/observe?within_ms=600000"), &[], "");
    let response = connection.begin(observe).await.unwrap();
    let mut body = Body::new(response.into_body()).into_data_stream();
    let mut next = async || {
        let mut text = String::new();
        while !(text.contains("data: ") && text.ends_with("\n\n")) {
            text.push_str(str::from_utf8(&body.next().await.unwrap().unwrap()).unwrap());
        }
        let data = text.lines().find_map(|line| line.strip_prefix("data: ")).unwrap();
        data.parse::<Value>().unwrap()["leader"].clone()
    };
    let post = async |action, body| served.post(&format!("{LOCK}/{action}"), body).await;
    assert_eq!(next().await, Value::Null);
    let token = post("acquire", claim("ann", 0)).await.json()["token"].clone();
    assert_eq!(next().await, json!({ "holder": "ann", "token": token, "value": "m" }));
    post("proclaim", json!({ "token": 99, "metadata": "no" })).await.error(409, "conflict");
    post("proclaim", json!({ "token": token, "metadata": "moved" })).await;
    assert_eq!(next().await["value"], "moved");
    post("release", json!({ "token": token })).await;
    assert_eq!(next().await, Value::Null);
}
