//! Any node answers, and an error says whether a write may have been applied.

use quorate::testing::MemoryHub;
use quorate::{Config, NodeBuilder, NodeId};
use serde_json::json;

use crate::harness::Served;

const KEY: &str = "/v1/ns/acme/app/kv/k";

pub(crate) async fn member(hub: &MemoryHub, id: u64) -> Served {
    Served::of(builder(hub, id).open().await.unwrap())
}

pub(crate) fn builder(hub: &MemoryHub, id: u64) -> NodeBuilder {
    let mut config = Config::in_memory();
    (config.node.id, config.node.founders) = (id, vec![1, 2, 3]);
    config.driver.kind = "raft".into();
    NodeBuilder::new(config).transport(hub.connect(NodeId::new(id)))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn every_node_answers_and_a_lost_quorum_leaves_writes_unknown() {
    let hub = MemoryHub::new(1);
    let nodes = <[_; 3]>::from(tokio::join!(member(&hub, 1), member(&hub, 2), member(&hub, 3)));
    let patient = &format!("{KEY}?within_ms=600000");
    for (revision, writer) in (1..).zip(&nodes) {
        assert_eq!(writer.put(patient, format!("v{revision}")).await.json()["revision"], revision);
        for reader in &nodes {
            assert_eq!(reader.get(patient).await.body, format!("v{revision}"));
        }
    }

    let alone = &nodes[0];
    hub.disconnect(NodeId::new(1));
    alone.put(&format!("{KEY}?within_ms=50"), "lost").await.error(504, "outcome_unknown");
    let frame = json!({ "org": "acme", "ns": "app", "op": "del", "key": "k" });
    let timeout = alone.post("/v1/frames?within_ms=50", frame).await.error(504, "outcome_unknown");
    assert_eq!(timeout["details"]["decision"], "timeout");
    alone.get(&format!("{KEY}?within_ms=50")).await.error(503, "unavailable");
    for consistency in ["local", "bounded:3600000ms"] {
        assert_eq!(alone.get(&format!("{KEY}?consistency={consistency}")).await.body, "v3");
    }
    let status = alone.get("/v1/status").await.json();
    assert_eq!((&status["node"], &status["groups"][0]["members"]), (&json!(1), &json!([1, 2, 3])));
}

#[tokio::test]
async fn write_to_a_closed_node_is_not_applied() {
    let served = Served::start().await;
    served.node.close().await.unwrap();
    served.put(KEY, "v").await.error(503, "unavailable");
    assert_eq!(served.get("/v1/status").await.json()["ready"], false);
}
