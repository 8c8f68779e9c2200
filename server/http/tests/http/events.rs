//! Event streams.

use axum::body::Body;
use futures_util::StreamExt as _;
use serde_json::json;

use crate::harness::{Served, request};
use crate::keys::all_pages;

const BANK: &str = "/v1/ns/acme/bank";

#[tokio::test]
async fn conflicting_append_returns_the_missed_events() {
    let served = Served::start().await;
    let stream = &format!("{BANK}/streams/account");
    let append = json!({ "expected": 0, "events": [{ "text": "opened" }, { "val": "/w==" }] });
    assert_eq!(
        served.post(stream, append.clone()).await.json(),
        json!({ "last": 2, "revision": 1 })
    );
    let events = json!([
        { "number": 1, "revision": 1, "text": "opened" },
        { "number": 2, "revision": 1, "val": "/w==" },
    ]);
    let conflict = served.post(stream, append).await.error(409, "conflict");
    assert_eq!(conflict["details"], json!({ "last": 2, "missed": events }));
    assert_eq!(served.get(stream).await.json()["events"], events);
    assert_eq!(served.get(&format!("{stream}?after=1")).await.json()["events"], json!([events[1]]));
}

#[tokio::test]
async fn streams_are_listed_by_prefix_status_and_label() {
    let served = Served::start().await;
    for (name, status, owner) in
        [("a1", "open", "ann"), ("a2", "closed", "bob"), ("b", "open", "bob")]
    {
        let append = json!({ "status": status, "labels": { "owner": owner } });
        served.post(&format!("{BANK}/streams/{name}"), append).await.json();
    }
    for (query, names) in [
        ("prefix=a", ["a1", "a2"]),
        ("status=open", ["a1", "b"]),
        ("label=owner&value=bob", ["a2", "b"]),
    ] {
        let path = format!("{BANK}/streams?{query}");
        assert_eq!(all_pages(&served, &path, "streams", "name").await, json!(names));
    }
    let owners = format!("{BANK}/labels/owner?");
    assert_eq!(all_pages(&served, &owners, "values", "streams").await, json!([1, 2]));
    served.get(&format!("{BANK}/streams?label=owner")).await.error(422, "refused");
}

#[tokio::test]
async fn trim_keeps_what_the_reader_of_the_feed_needs() {
    let served = Served::start().await;
    let stream = &format!("{BANK}/streams/account");
    let events = json!({ "events": [{ "text": "1" }, { "text": "2" }, { "text": "3" }] });
    served.post(stream, events).await.json();
    let save = async |upto: u64| {
        let snapshot = json!({ "upto": upto, "text": "sum" });
        served.put(&format!("{stream}/snapshot"), snapshot.to_string()).await
    };
    assert_eq!(save(2).await.status, 204);
    assert_eq!(save(1).await.error(409, "conflict")["details"]["upto"], 2);
    assert_eq!(save(4).await.error(409, "conflict")["details"]["last"], 3);
    let page = served.get(stream).await.json();
    assert_eq!(page["snapshot"], json!({ "upto": 2, "text": "sum" }));
    assert_eq!(page["events"][0]["number"], 3);

    let feed = async |query| served.get(&format!("{BANK}/feed?{query}")).await.json();
    let first = json!([{ "stream": "account", "number": 1, "revision": 1, "text": "1" }]);
    assert_eq!(
        feed("limit=1").await,
        json!({ "events": first, "next": "1.1", "more": true, "lost": false })
    );
    let trim = async |body| served.post(&format!("{stream}/trim"), body).await.json();
    assert_eq!(trim(json!({ "read": "1.1" })).await, json!({ "removed": 1, "more": false }));
    assert_eq!(feed("after=1.1").await["events"][0]["text"], "2");
    assert_eq!(trim(json!({})).await["removed"], 1);
    assert_eq!(feed("after=1.1").await["lost"], true);
}

#[tokio::test]
async fn subscriber_gets_the_selected_events_after_its_last_id() {
    let served = Served::start().await;
    let append = async |event_type: &str| {
        let append = json!({ "time_ms": 17, "events": [{ "type": event_type, "text": "5" }] });
        served.post(&format!("{BANK}/streams/account"), append).await.json();
    };
    append("paid").await;
    let path = format!("{BANK}/subscribe?type=paid&type=refunded&within_ms=600000");
    let mut connection = served.connect().await;
    let response = connection.begin(request("GET", &path, &[("last-event-id", "1.1")], "")).await;
    let mut body = Body::new(response.unwrap().into_body()).into_data_stream();
    append("sent").await;
    append("refunded").await;
    let expected = concat!(
        "id: 3.3\nevent: event\n",
        r#"data: {"kind":"event","stream":"account","number":3,"revision":3,"time_ms":17,"#,
        r#""type":"refunded","text":"5"}"#,
    );
    let mut text = String::new();
    while !text.contains("event: event") || !text.ends_with("\n\n") {
        text += str::from_utf8(&body.next().await.unwrap().unwrap()).unwrap();
    }
    assert!(text.contains(expected) && text.matches("event: event").count() == 1, "{text}");
}

#[tokio::test]
async fn closed_stream_is_leased_after_the_group_has_handled_it() {
    let served = Served::start().await;
    let post = async |rest: &str| served.post(&format!("{BANK}/{rest}"), json!({})).await;
    let stream = &format!("{BANK}/streams/a");
    served.post(stream, json!({ "events": [{ "text": "5" }] })).await.json();
    let batch = post("groups/g/next?lease_ms=600000&wait_ms=60000").await.json();
    assert_eq!(batch["events"][0]["text"], "5");
    post("streams/a/archive?expected=2").await.error(409, "conflict");
    assert_eq!(post("streams/a/archive").await.json(), json!({ "last": 1 }));
    post("archive/lease").await.error(404, "not_found");

    let receipt = batch["receipt"].as_str().unwrap();
    assert_eq!(post(&format!("groups/g/leave?receipt={receipt}")).await.status, 204);
    assert_eq!(served.get(&format!("{BANK}/groups")).await.json()["groups"][0]["members"], 0);
    let closed = &post("archive/lease").await.json()["closed_revision"];
    assert_eq!(served.get(stream).await.json()["closed_revision"], *closed);
    served.delete(&format!("{stream}?closed_revision=1")).await.error(404, "not_found");
    served.delete(&format!("{stream}?closed_revision={closed}")).await.json();
    served.delete(stream).await.error(404, "not_found");
    assert_eq!(served.delete(&format!("{BANK}/groups/g")).await.status, 204);
    post(&format!("groups/g/next?receipt={receipt}")).await.error(422, "refused");
}
