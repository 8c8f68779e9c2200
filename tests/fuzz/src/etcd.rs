//! Fuzzes the requests of the etcd API in protobuf and JSON, and applies the valid transactions.

use quorate_etcd_gateway::fuzzing;
use quorate_shard::{Refusal, envelope};

use crate::shard::{machine, shards, step};

pub(crate) fn check(bytes: &[u8]) {
    for operation in fuzzing::decode(bytes) {
        let ((mut machine, _), [shard, _]) = (machine(), shards());
        // The second time, it meets its own keys.
        for index in 1..=2 {
            let reply = step(&mut machine, index, index, &shard, &operation);
            let refusal = envelope::open_answer(&reply).expect("the reply is readable").err();
            let is_malformed = matches!(refusal, Some(Refusal::Malformed { .. }));
            assert!(!is_malformed, "a node cannot decode what the gateway has accepted");
        }
    }
}

pub(crate) fn seeds() -> Vec<Vec<u8>> {
    let json = [
        r#"{"compare":[{"key":"YQ==","target":"MOD","result":"LESS","mod_revision":"9"}],
            "success":[{"request_put":{"key":"YQ==","value":"MQ==","prevKv":true}},
            {"request_txn":{"failure":[{"request_delete_range":{"key":"Yg==","range_end":"AA=="}}]}}],
            "failure":[{"request_range":{"key":"YQ==","limit":1,"sort_order":"DESCEND"}}]}"#,
        r#"{"create_request":{"key":"YQ==","filters":["NOPUT",1],"start_revision":3}} {"TTL":5}"#,
        r#"{"name":"ann","password":"\u00e4","leader":{"key":"YQ","rev":"7"}}"#,
    ];
    // A compare, a put, and a nested transaction with a range.
    let protobuf = b"\x0a\x05\x1a\x01a\x20\x00\x12\x08\x12\x06\x0a\x01a\x12\x011\
        \x12\x09\x22\x07\x12\x05\x0a\x03\x0a\x01a";
    json.map(Vec::from).into_iter().chain([protobuf.to_vec()]).collect()
}
