//! Frames in the format of `quorate import`.

use serde_json::json;

use crate::harness::Served;

#[tokio::test]
async fn frame_is_answered_with_its_decision() {
    let served = Served::start().await;
    let put = json!({ "org": "o", "ns": "n", "seq": 9, "op": "put", "key": "k", "val": "/w==" });
    let accepted = served.post("/v1/frames", put).await.json();
    assert_eq!((&accepted["decision"], &accepted["revision"]), (&json!("accept"), &json!(1)));
    assert_eq!(served.get("/v1/ns/o/n/kv/k").await.body, [0xff][..]);

    let delete = |key| json!({ "org": "o", "ns": "n", "op": "del", "key": key });
    let deleted = served.post("/v1/frames", delete("k")).await.json();
    assert!(deleted["position"]["index"].as_u64() > accepted["position"]["index"].as_u64());
    served.get("/v1/ns/o/n/kv/k").await.error(404, "not_found");

    let rejected = served.post("/v1/frames", delete("")).await.error(422, "refused");
    assert_eq!(rejected["details"]["decision"], "reject");
    let unknown = json!({ "org": "o", "ns": "n", "seq": 1, "op": "migration.lock", "key": "k" });
    served.post("/v1/frames", unknown).await.error(400, "invalid");
}
