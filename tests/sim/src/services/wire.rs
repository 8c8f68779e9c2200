//! Decodes replies and query answers, and compares them with those of a model.

use std::fmt::Debug;

use quorate_replicator::ShardKey;
use quorate_shard::{Shards, envelope};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::violation::{Checked, violation};

/// Returns the namespace of the service. The model of keys knows another organisation only.
pub(crate) fn shard() -> ShardKey {
    ShardKey::new("services", "shared").expect("the shard key is valid")
}

/// Decodes the body of an operation that a client has proposed.
pub(super) fn request<T: DeserializeOwned>(body: &[u8]) -> T {
    envelope::decode_body(body).expect("clients propose well-formed operations")
}

/// Decodes a reply or an answer that must not be a refusal.
pub(crate) fn decode<T: DeserializeOwned>(reply: &[u8]) -> Checked<T> {
    match envelope::open_answer(reply) {
        Ok(Ok(body)) => envelope::decode_body(body).or_else(|error| violation(error.to_string())),
        Ok(Err(refusal)) => violation(format!("unexpected refusal: {refusal}")),
        Err(error) => violation(error.to_string()),
    }
}

/// Checks that a reply is the expected value.
pub(super) fn check_reply<T: DeserializeOwned + PartialEq + Debug>(
    reply: &[u8],
    expected: T,
) -> Checked {
    check_equal("the reply", decode(reply)?, expected)
}

/// Checks that a reply is a refusal.
pub(super) fn check_refused(reply: &[u8]) -> Checked {
    match envelope::open_answer(reply) {
        Ok(Err(_)) => Ok(()),
        other => violation(format!("the reply is {other:?}, expected a refusal")),
    }
}

pub(super) fn check_equal<T: PartialEq + Debug>(what: &str, found: T, expected: T) -> Checked {
    if found == expected {
        return Ok(());
    }
    violation(format!("{what} is {found:?}, expected {expected:?}"))
}

/// Queries the applied state of a node.
pub(super) fn ask<T: DeserializeOwned>(
    node: &Shards,
    kind: u16,
    body: &impl Serialize,
) -> Checked<T> {
    decode(&node.query(&shard(), &envelope::encode_op(kind, body)).expect("it is in memory"))
}
