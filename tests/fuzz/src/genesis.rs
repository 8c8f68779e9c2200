//! The genesis and keys of the validators that the quorum targets use.

use std::sync::LazyLock;

use quorate_certificate::{ChainId, FaultModel, Genesis, Scheme, SigningKey, Validator};

/// Returns a validator's key.
pub(crate) fn key(node: u8) -> SigningKey {
    SigningKey::from_bytes(&[&[1][..], &[node; 32]].concat()).expect("any 32 bytes are a key")
}

/// A genesis of four validators, which tolerates one Byzantine fault.
pub(crate) static GENESIS: LazyLock<Genesis> = LazyLock::new(|| {
    let validator =
        |node: u8| Validator { node: node.into(), power: 1, key: key(node).public().clone() };
    let (model, scheme) = (FaultModel::Byzantine, Scheme::Ed25519);
    Genesis::new([7; 16], model, scheme, 500, (1..=4).map(validator).collect())
        .expect("the genesis is valid")
});

/// The chain id of the only group.
pub(crate) static CHAIN: LazyLock<ChainId> = LazyLock::new(|| GENESIS.chain(0));
