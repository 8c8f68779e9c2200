//! Locks.

use serde_json::{Value, json};

use crate::harness::{Served, until};
use crate::keys::all_pages;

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
