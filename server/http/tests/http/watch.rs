//! Watches as server-sent events.

use axum::body::{Body, BodyDataStream};
use futures_util::StreamExt as _;
use quorate::ShardKey;
use quorate::kv::PutOptions;
use serde_json::{Value, json};

use crate::harness::{Connection, Served, request};
use crate::schema::validate;

const APP: &str = "/v1/ns/acme/app";

/// The events of one response.
struct Events {
    _connection: Connection,
    body: BodyDataStream,
    text: Vec<u8>,
    document: Value,
}

impl Events {
    async fn open(served: &Served, query: &str, last_event_id: &str) -> Self {
        let mut connection = served.connect().await;
        let path = format!("{APP}/watch?within_ms=600000&{query}");
        let request = request("GET", &path, &[("last-event-id", last_event_id)], "");
        let response = connection.begin(request).await.unwrap();
        assert_eq!(response.headers()["content-type"], "text/event-stream");
        assert_eq!(response.headers()["cache-control"], "no-store");
        let body = Body::new(response.into_body()).into_data_stream();
        Self { _connection: connection, body, text: Vec::new(), document: served.document().await }
    }

    /// Returns the data of the next event, after comparing it with its fields and its schema.
    async fn any(&mut self) -> Option<Value> {
        let end = loop {
            match self.text.windows(2).position(|pair| pair == b"\n\n") {
                Some(end) => break end,
                None => self.text.extend(self.body.next().await?.unwrap()),
            }
        };
        let event = String::from_utf8(self.text.drain(..end + 2).collect()).unwrap();
        let (head, data) = event.split_once("data: ").unwrap();
        let data: Value = data.parse().unwrap();
        let [cursor, name] = ["cursor", "type"].map(|field| data[field].as_str().unwrap());
        assert_eq!(head, format!("id: {cursor}\nevent: {name}\n"));
        let mut kind = data.clone();
        kind.as_object_mut().unwrap().remove("cursor");
        let schema = &self.document["components"]["schemas"]["WatchEventKind"];
        validate(&self.document, schema, &kind).unwrap();
        Some(data)
    }

    /// Like `any`, without the events that depend on time.
    async fn next(&mut self) -> Option<Value> {
        loop {
            let data = self.any().await?;
            if data["type"] != "progress" && data["type"] != "stale" {
                return Some(data);
            }
        }
    }
}

async fn put(served: &Served, key: &[u8], value: &[u8], options: PutOptions<'_>) {
    let (shard, within) = (ShardKey::new("acme", "app").unwrap(), std::time::Duration::MAX);
    served.node.kv().put(&shard, key, value, options.within(within)).await.unwrap();
}

#[tokio::test]
async fn changes_are_streamed_until_the_server_closes() {
    let served = Served::start().await;
    put(&served, b"a", b"before", PutOptions::default()).await;
    let mut events = Events::open(&served, "prefix=a", "").await;
    assert_eq!(events.any().await, Some(json!({ "type": "progress", "cursor": "1" })));
    put(&served, b"b", b"", PutOptions::default()).await;
    put(&served, b"a", b"x\n\ndata: y", PutOptions::default()).await;
    let expected = json!({
        "type": "put", "cursor": "3", "revision": 3, "created": 1,
        "key": "a", "text": "x\n\ndata: y",
    });
    assert_eq!(events.next().await, Some(expected));
    put(&served, b"a\xff", b"\xff", PutOptions::default().ttl_ms(1)).await;
    assert_eq!(events.next().await.unwrap()["val"], "/w==");
    let expired = json!({ "type": "del", "cursor": "5", "key_base64": "Yf8=", "revision": 5 });
    assert_eq!(events.next().await, Some(expired));
    let (_, last) = tokio::join!(served.server.close(), events.next());
    assert_eq!(last, None);
}

#[tokio::test]
async fn closing_server_gives_a_quiet_watch_the_newest_cursor() {
    let served = Served::start().await;
    let mut events = Events::open(&served, "prefix=quiet&progress_ms=60000", "").await;
    assert_eq!(events.any().await, Some(json!({ "type": "progress", "cursor": "0" })));
    put(&served, b"busy", b"", PutOptions::default()).await;
    let (_, last) = tokio::join!(served.server.close(), events.any());
    assert_eq!(last, Some(json!({ "type": "progress", "cursor": "1" })));
    assert_eq!(events.any().await, None);
}

#[tokio::test]
async fn removal_of_an_empty_namespace_ends_its_watches() {
    let served = Served::start().await;
    let remove = async || served.delete(&format!("{APP}?within_ms=600000")).await;
    remove().await.error(404, "not_found");
    put(&served, b"a", b"", PutOptions::default()).await;
    remove().await.error(422, "refused");
    served.delete(&format!("{APP}/kv/a?within_ms=600000")).await.json();
    let mut events = Events::open(&served, "", "").await;
    assert_eq!(remove().await.status, 204);
    let compacted = json!({ "type": "compacted", "cursor": "2", "oldest": 4 });
    assert_eq!(events.next().await, Some(compacted));
    assert_eq!(served.get("/v1/ns?within_ms=600000").await.json()["orgs"], json!([]));
}

#[tokio::test]
async fn last_event_id_resumes_within_a_transaction_and_overrides_the_url() {
    let served = Served::start().await;
    let then = ["a", "b", "c"].map(|key| json!({ "op": "put", "key": key, "text": "" }));
    served.post(&format!("{APP}/txn?within_ms=600000"), json!({ "then": then })).await.json();
    for (query, last_event_id, expected) in [
        ("from=1", "", "1.1 1.2 1"),
        ("after=1.1", "", "1.2 1"),
        ("from=1", "1.2", "1"),
        ("after=0", "1", ""),
    ] {
        let mut events =
            Events::open(&served, &format!("follow=false&{query}"), last_event_id).await;
        let mut cursors = Vec::new();
        while let Some(data) = events.next().await {
            cursors.push(data["cursor"].as_str().unwrap().to_owned());
        }
        assert_eq!(cursors.join(" "), expected);
    }
}

#[tokio::test]
async fn compaction_ends_the_stream_and_refuses_its_resumption() {
    let served = Served::with(|config| config.retain.history_bytes = 0).await;
    let mut events = Events::open(&served, "", "").await;
    // This value is too large for the replicated change list.
    put(&served, b"a", &[0; 300_000], PutOptions::default()).await;
    assert_eq!(
        events.next().await,
        Some(json!({ "type": "compacted", "cursor": "0", "oldest": 2 }))
    );
    assert_eq!(events.any().await, None);
    let watch = async |query| served.get(&format!("{APP}/watch?within_ms=600000&{query}")).await;
    assert_eq!(watch("after=0").await.error(410, "compacted")["details"]["oldest"], 2);
    watch("after=2").await.error(422, "refused");
    watch("after=x").await.error(422, "refused");
    watch("progress_ms=1").await.error(400, "invalid");
    watch("follow=maybe").await.error(400, "invalid");
}
