//! Event streams.

use serde_json::json;

use crate::harness::Served;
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
