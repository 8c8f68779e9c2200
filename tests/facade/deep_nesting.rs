//! Deeply nested MessagePack is refused wherever it arrives, and overflows no stack.

use quorate::events::{Codec as _, MessagePack};
use quorate::{Config, Node, Proposal, ShardKey};
use quorate_shard::state::wire;
use quorate_shard::{KINDS_FREE_FROM, envelope};
use serde::{Deserialize, Serialize};

const LEVELS: usize = 20_000;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
enum Expression {
    True,
    Not(Box<Self>),
}

fn negated(levels: usize) -> Vec<u8> {
    [b"\x81\xa3Not".repeat(levels), b"\xa4True".to_vec()].concat()
}

/// Lists, maps, and variants by name and by number, with and without a list of fields.
fn nestings() -> Vec<Vec<u8>> {
    let by_number = (0..8).flat_map(|variant| [vec![0x81, variant], vec![0x81, variant, 0x91]]);
    let levels = by_number.chain([vec![0x91], vec![0x81], b"\x81\xa3Txn".to_vec()]);
    levels.map(|level| level.repeat(LEVELS)).collect()
}

#[tokio::test]
async fn node_survives_a_nested_body_of_every_kind() {
    let node = Node::open(Config::in_memory()).await.unwrap();
    let shard = ShardKey::new("acme", "nested").unwrap();
    for body in nestings() {
        for kind in 0..KINDS_FREE_FROM {
            let mut payload = envelope::encode_op(kind, &()).to_vec();
            payload.pop();
            payload.extend(&body);
            let proposal = Proposal::new(&shard, payload);
            let outcome = node.propose(&proposal).await;
            assert!(!matches!(outcome, Ok(quorate::Decision::Accept(_))), "kind {kind}");
        }
    }
    assert_eq!(node.status().health, quorate::Health::Ready);
    node.close().await.unwrap();
}

#[test]
fn recursive_enum_of_an_application_is_decoded_only_to_a_limit() {
    let once = Expression::Not(Box::new(Expression::True));
    assert_eq!(MessagePack::decode::<Expression>(&negated(1)).unwrap(), once);
    assert_eq!(wire::decode_request::<Expression>(&negated(1)).unwrap(), once);
    MessagePack::decode::<Expression>(&negated(LEVELS)).unwrap_err();
    for mark in [&[][..], &[0xc1]] {
        wire::decode_request::<Expression>(&[mark, &negated(LEVELS)].concat()).unwrap_err();
    }
}
