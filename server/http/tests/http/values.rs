//! Commands, queries and values of replicated types.

use axum::extract::Request;
use quorate::testing::MemoryHub;
use quorate::{Config, NodeId};
use serde_json::{Value, json};
use tokio::task::JoinHandle;

use crate::bank::{self, Bank};
use crate::cluster::builder;
use crate::harness::{Answer, Served, request, until};
use crate::monitoring::{text, value};
use crate::rules::{administered, as_ann, change};

const BANK: &str = "/v1/ns/org/ns/state/bank";
const GRID: &str = "/v1/ns/org/ns/state/grid";
const PATIENT: &str = "?within_ms=600000";

async fn start() -> Served {
    let served = Served::of(bank::open(Config::in_memory()).await);
    until(async || served.node.shards().types().iter().all(|status| status.is_current)).await;
    served
}

fn deposit(amount: u64) -> Value {
    json!({ "Deposit": { "account": "ada", "amount": amount } })
}

async fn keyed(served: &Served, path: &str, key: &str, body: &Value) -> Answer {
    served.send(request("POST", path, &[("idempotency-key", key)], body.to_string())).await
}

async fn total(served: &Served) -> Value {
    served.post(&format!("{BANK}/queries/total{PATIENT}"), Value::Null).await.json()["answer"]
        .take()
}

async fn revision(served: &Served, path: &str) -> u64 {
    served.get(&format!("{path}/revision")).await.json()["revision"].as_u64().unwrap()
}

/// Sends a request that waits, and returns once the server runs it as the only one.
async fn begin_alone(served: &Served, request: Request) -> JoinHandle<Answer> {
    let connections =
        async || value(served, r#"quorate_http_connections{kind="authenticated"}"#).await;
    // The scrape counts itself, too.
    until(async || connections().await == Some(1.0)).await;
    let mut connection = served.connect().await;
    let waiting = tokio::spawn(async move { connection.send(request).await.unwrap() });
    until(async || connections().await == Some(2.0)).await;
    waiting
}

#[tokio::test]
async fn value_begins_as_the_default_and_returns_to_it_when_removed() {
    let served = start().await;
    let empty = json!({ "revision": 0, "value": { "balances": {} } });
    assert_eq!(served.get(BANK).await.json(), empty);
    assert_eq!(served.post(BANK, deposit(7)).await.json(), json!({ "reply": { "Ok": 7 } }));
    // Neither a key nor another namespace changes the value or its tag.
    served.put("/v1/ns/org/ns/kv/key", "").await.json();
    served.post("/v1/ns/org/other/state/bank", deposit(1)).await.json();
    let got = served.get(&format!("{BANK}?consistency=local")).await;
    assert_eq!(got.json(), json!({ "revision": 1, "value": { "balances": { "ada": 7 } } }));
    assert_eq!(got.header("etag"), r#""1""#);
    for (header, tag, status) in
        [("if-none-match", "1", 304), ("if-none-match", "0", 200), ("if-match", "0", 412)]
    {
        for path in [BANK, &format!("{BANK}/revision")] {
            let answer = served.send(request("GET", path, &[(header, tag)], "")).await;
            assert_eq!(answer.status, status, "{path} {header} {tag}");
        }
    }
    let conditional = request("POST", BANK, &[("if-match", "0")], deposit(1).to_string());
    served.send(conditional).await.error(422, "refused");

    for existed in [true, false] {
        assert_eq!(served.delete(BANK).await.json(), json!({ "existed": existed }));
    }
    assert_eq!(served.get(BANK).await.json(), empty);
}

#[tokio::test]
async fn long_poll_ends_with_a_change_its_time_or_the_server() {
    let served = start().await;
    let poll = |path: &str, tag: &str, wait_ms: u32| {
        request("GET", &format!("{path}?wait_ms={wait_ms}"), &[("if-none-match", tag)], "")
    };
    assert_eq!(served.send(poll(BANK, "0", 1)).await.status, 304);
    for (path, seen) in [(BANK, 0), (&format!("{BANK}/revision"), 1)] {
        let waiting = begin_alone(&served, poll(path, &seen.to_string(), 60_000)).await;
        served.post(BANK, deposit(1)).await.json();
        assert_eq!(waiting.await.unwrap().json()["revision"], seen + 1);
    }
    let waiting = begin_alone(&served, poll(BANK, "2", 60_000)).await;
    served.server.close().await;
    assert_eq!(waiting.await.unwrap().status, 304);
}

#[tokio::test]
async fn idempotency_key_applies_a_command_once_and_does_not_bind_a_query() {
    let served = start().await;
    let query = &format!("{BANK}/queries/total");
    assert_eq!(keyed(&served, query, "key", &Value::Null).await.json()["answer"], 0);
    for is_repeat in [false, true] {
        let answer = keyed(&served, BANK, "key", &deposit(5)).await;
        assert_eq!(answer.json()["reply"]["Ok"], 5);
        assert_eq!(answer.headers.contains_key("idempotent-replayed"), is_repeat);
    }
    keyed(&served, BANK, "key", &deposit(6)).await.error(422, "refused");
    assert_eq!(keyed(&served, query, "key", &Value::Null).await.json()["answer"], 5);

    let echo = json!({ "Echo": 5000 });
    keyed(&served, GRID, "large", &echo).await.json();
    let applied_at = revision(&served, GRID).await;
    keyed(&served, GRID, "large", &echo).await.error(500, "reply_lost");
    assert_eq!(revision(&served, GRID).await, applied_at);
}

#[tokio::test]
async fn invalid_command_changes_nothing() {
    let served = start().await;
    let nested =
        |depth| format!(r#"{}"WhoAmI"{}"#, r#"{"Nested":"#.repeat(depth), "}".repeat(depth));
    let named = |bytes| json!({ "Deposit": { "account": "a".repeat(bytes), "amount": 1 } });
    for (path, body, status, code, words) in [
        (BANK, String::new(), 400, "invalid", "invalid command"),
        (BANK, r#"{"Steal":{}}"#.into(), 400, "invalid", "`Deposit` or `Withdraw`"),
        (BANK, format!("{} 1", deposit(1)), 400, "invalid", "trailing characters"),
        (BANK, format!("\"{}\"", "x".repeat(1 << 20)), 400, "invalid", "unknown variant"),
        (BANK, named(1 << 20).to_string(), 413, "too_large", ""),
        (GRID, nested(100), 422, "refused", "nested deeper than 64"),
        (GRID, nested(100_000), 400, "invalid", "recursion limit"),
    ] {
        let error = served.send(request("POST", path, &[], body)).await.error(status, code);
        let message = error["message"].as_str().unwrap();
        assert!(message.contains(words) && message.len() < 2000, "{message}");
    }
    served.post(&format!("{BANK}/queries/balance"), json!({})).await.error(400, "invalid");
    assert_eq!(served.get("/v1/ns/org").await.json()["namespaces"], json!([]));
    served.send(request("POST", GRID, &[], nested(60))).await.json();
}

#[tokio::test]
async fn error_says_whether_a_command_without_a_reply_was_applied() {
    let served = start().await;
    for (applied, bytes, words) in [(1, 1, "key must be a string"), (2, 2 << 20, "too large")] {
        let error = served.post(GRID, json!({ "Fill": [1, 2, bytes] })).await;
        let error = error.error(500, "reply_lost");
        assert!(error["message"].as_str().unwrap().contains(words), "{error}");
        assert_eq!(revision(&served, GRID).await, applied);
        served.get(GRID).await.error(422, "refused");
        served.post(&format!("{GRID}/queries/cells"), Value::Null).await.error(422, "refused");
    }
}

#[tokio::test]
async fn only_a_principal_with_the_right_learns_the_names_of_types_and_queries() {
    let served = administered(start().await).await;
    let (unknown_type, unknown_query) = (&format!("{BANK}s"), &format!("{BANK}/queries/sum"));
    let (total, order) = (&format!("{BANK}/queries/total"), &deposit(1).to_string());
    let requests = [
        ("GET", &**unknown_type, ""),
        ("POST", unknown_query, ""),
        ("POST", total, ""),
        ("GET", BANK, ""),
        ("POST", BANK, "nonsense"),
        ("POST", BANK, order),
        ("DELETE", unknown_type, ""),
        ("DELETE", BANK, ""),
        ("GET", "/v1/types", ""),
    ];
    for (rights, statuses) in [
        (&["write"][..], [403; 9]),
        (&["read"], [404, 404, 200, 200, 403, 403, 403, 403, 403]),
        (&["read", "write"], [404, 404, 200, 200, 400, 200, 403, 403, 403]),
        (&["admin"], [404, 404, 200, 200, 400, 200, 404, 200, 403]),
    ] {
        change(&served, "grant", "ann", "org/ns", rights).await.json();
        for ((method, path, body), status) in requests.iter().zip(statuses) {
            let answer = as_ann(&served, method, path, body).await;
            assert_eq!(answer.status, status, "{rights:?} {method} {path}: {answer:?}");
        }
        change(&served, "revoke", "ann", "org/ns", rights).await.json();
    }
    let error = served.get(unknown_type).await.error(404, "unknown_route");
    assert_eq!(error["details"]["available"], json!(["bank", "grid"]));
    let error = served.post(unknown_query, Value::Null).await.error(404, "unknown_route");
    assert_eq!(error["message"], "unknown query `sum`; available: balance, total");
}

#[tokio::test]
async fn command_has_the_name_and_the_limits_of_its_principal() {
    let served = administered(start().await).await;
    change(&served, "grant", "ann", "org/*", &["read", "write"]).await.json();
    assert_eq!(as_ann(&served, "POST", GRID, r#""WhoAmI""#).await.json()["reply"]["Text"], "ann");
    let answer = keyed(&served, GRID, "key", &json!("WhoAmI")).await;
    assert_eq!(answer.json()["reply"]["Text"], "tester");

    let limit = json!({ "principal": "ann", "bytes_per_second": 1 });
    served.post(&format!("/v1/access/limit{PATIENT}"), limit).await.json();
    let large = json!({ "Deposit": { "account": "a".repeat(100_000), "amount": 1 } }).to_string();
    as_ann(&served, "POST", BANK, &large).await;
    let limited = as_ann(&served, "POST", BANK, &large).await;
    limited.error(429, "rate_limited");
    assert!(limited.header("retry-after").parse::<u64>().unwrap() > 1000);
}

async fn member<const VERSION: u32>(hub: &MemoryHub, id: u64) -> Served {
    Served::of(builder(hub, id).register::<Bank<VERSION>>().open().await.unwrap())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn command_with_an_unknown_outcome_is_repeated_at_another_node() {
    let hub = MemoryHub::new(1);
    let (alone, other, _third) =
        tokio::join!(member::<1>(&hub, 1), member::<1>(&hub, 2), member::<1>(&hub, 3));
    let (patient, hasty) = (&format!("{BANK}{PATIENT}"), &format!("{BANK}?within_ms=50"));
    alone.post(patient, deposit(1)).await.json();

    hub.disconnect(NodeId::new(1));
    let error = keyed(&alone, hasty, "key", &deposit(10)).await.error(504, "outcome_unknown");
    assert!(!error["message"].as_str().unwrap().contains("resume"), "{error}");
    alone.get(hasty).await.error(503, "unavailable");
    let stale = alone.post(&format!("{BANK}/queries/total?consistency=local"), Value::Null).await;
    assert_eq!(stale.json()["answer"], 1);
    for _ in 0..2 {
        assert_eq!(keyed(&other, patient, "key", &deposit(10)).await.json()["reply"]["Ok"], 11);
    }
    assert_eq!(total(&other).await, 11);
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn type_that_waits_for_a_member_refuses_commands_and_names_the_member() {
    let hub = MemoryHub::new(1);
    let (new, _second, _old) =
        tokio::join!(member::<2>(&hub, 1), member::<2>(&hub, 2), member::<1>(&hub, 3));
    let group = async || new.get("/v1/types").await.json()["types"][0]["groups"][0].take();
    until(async || group().await["waits_for"] == json!([3])).await;
    assert_eq!(group().await["active_version"], Value::Null);
    // On a busy machine, the last attempt may time out instead.
    let refusal = async || new.post(&format!("{BANK}?within_ms=200"), deposit(1)).await;
    until(async || text(&refusal().await).contains(r#""unavailable","message":"not active"#)).await;

    assert!(text(&new.get("/").await).contains(r#"data-label="Waits for">n3<"#));
    for (name, expected) in [("active_version", 0), ("program_version", 2), ("lagging_members", 1)]
    {
        let series = format!(r#"quorate_type_{name}{{group="g0",type="bank"}}"#);
        assert_eq!(value(&new, &series).await, Some(expected.into()), "{series}");
    }
    let problem = r#"quorate_problem{kind="type_not_active"}"#;
    until(async || value(&new, problem).await == Some(1.0)).await;
}

#[tokio::test]
async fn list_page_and_metrics_count_the_values_of_each_type() {
    let served = start().await;
    for namespace in ["a", "b"] {
        served.post(&format!("/v1/ns/org/{namespace}/state/bank"), deposit(1)).await.json();
    }
    let stored_bytes = served.node.shards().types()[0].stored_bytes;
    let group = json!({
        "group": 0, "active_version": 1, "is_current": true, "waits_for": [], "values": 2,
        "stored_bytes": stored_bytes,
    });
    let queries = ["balance", "total"];
    let bank =
        json!({ "name": "bank", "program_version": 1, "queries": queries, "groups": [group] });
    assert_eq!(served.get("/v1/types").await.json()["types"][0], bank);
    for (name, expected) in [("values", 2.0), ("stored_bytes", stored_bytes as f64)] {
        let series = format!(r#"quorate_type_{name}{{group="g0",type="bank"}}"#);
        assert_eq!(value(&served, &series).await, Some(expected), "{series}");
    }
    assert!(text(&served.get("/").await).contains(r#"data-label="Values">2<"#));
    assert!(!text(&Served::start().await.get("/").await).contains("Types"));
}
