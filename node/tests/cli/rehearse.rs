//! `quorate rehearse`. The tests of the crate `quorate` cover how a difference is located.

use quorate::kv::PutOptions;
use quorate::{Config, NodeBuilder, ShardKey, builtin};

use crate::common::wait::PATIENCE;
use crate::common::writer::runtime;
use crate::common::{TestDir, refused};

#[test]
fn rehearsal_exits_with_one_only_if_an_outcome_differs() {
    let place = TestDir::new();
    refused(&place.run(&["rehearse"]), 3, &["no MANIFEST"]);
    assert!(!place.data().exists());
    assert_eq!(place.run(&["kv", "put", "acme/users", "7", "Ada"]).code, 0);
    assert_eq!(place.run(&["kv", "del", "acme/users", "7"]).code, 0);
    let same = place.run(&["rehearse"]);
    assert!(same.code == 0 && same.out.starts_with("no difference in "), "{same:?}");

    // Another program refused these writes, and this one accepts them.
    let place = TestDir::new();
    runtime().block_on(async {
        let shards = builtin::shards().limit(|limits| limits.state_bytes_max = 1);
        let node = NodeBuilder::new(Config::in_dir(place.data())).shards(shards);
        let (node, shard) = (node.open().await.unwrap(), ShardKey::parse("acme/users").unwrap());
        for key in [b"7", b"8"] {
            let options = PutOptions::default().within(PATIENCE);
            node.kv().put(&shard, key, b"Ada", options).await.unwrap_err();
        }
        node.close().await.unwrap();
    });
    let other = place.run(&["rehearse", "-o", "json"]);
    let difference = &other.json()["groups"][0]["difference"];
    assert_eq!((other.code, difference["candidates"].as_u64()), (1, Some(1)), "{other:?}");
    assert_eq!(difference["frames"][0]["namespace"], "acme/users");
}
