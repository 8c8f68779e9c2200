//! Checks that this node has the signing key that the validator set registers for it.
//!
//! The *genesis* file registers the first keys. A *rotation* replaces a key from some height (batch
//! index) on. Meanwhile the node has both keys, in `key_file` and `next_key_file`.

use quorate_certificate::{SigningKey, ValidatorSet};
use quorate_replicator::NodeId;

use super::view::View;
use crate::keys::Keys;

/// Why this node cannot sign with its keys.
#[derive(Debug, thiserror::Error)]
pub(crate) enum KeyError {
    #[error(
        "{node} lacks the key registered for it at height {height}: set key_file to the old key \
         and next_key_file to the new key, restart, and keep both until this message disappears"
    )]
    Missing { node: NodeId, height: u64 },
    #[error(
        "key_file has the key of node {owner}, but this is node {node}; each node needs its own key"
    )]
    OfOtherNode { owner: u64, node: u64 },
    #[error(
        "key_file has a key that the genesis does not know; use the key that was created for node \
         {node} with this genesis. If the key has been rotated and the data directory is new, \
         also set next_key_file to this key: the node then follows the cluster until it learns of \
         the rotation"
    )]
    Unknown { node: u64 },
}

/// Returns the signing key that `validators` register for this node, if this node has it.
pub(super) fn find<'a>(
    validators: &ValidatorSet,
    view: &View,
    keys: &'a Keys,
) -> Option<&'a SigningKey> {
    let registered = validators.get(view.node.number())?;
    keys.of(&registered.key).map(AsRef::as_ref)
}

/// Returns whether this node has the key registered for it at the next height.
pub(super) fn is_present(view: &View, keys: &Keys) -> bool {
    find(view.validators(), view, keys).is_some()
}

/// Switches to the key registered for this node at the next height, if this node has it.
pub(super) fn activate(view: &View, keys: &mut Keys) {
    if let Some(registered) = view.validators().get(view.node.number()) {
        keys.sign_as(&registered.key);
    }
}

/// Returns the error for a missing signing key.
pub(super) fn missing(view: &View) -> KeyError {
    KeyError::Missing { node: view.node, height: view.next() }
}

/// Checks that `key`, from `key_file`, can belong to `node`.
pub(super) fn check(
    validators: &ValidatorSet,
    node: u64,
    key: &SigningKey,
    has_next_key: bool,
) -> Result<(), KeyError> {
    let Some(validator) = validators.get(node) else { return Ok(()) };
    if validator.key == *key.public() {
        return Ok(());
    }
    let other = validators.validators().iter().find(|known| known.key == *key.public());
    Err(match other {
        Some(other) => KeyError::OfOtherNode { owner: other.node, node },
        // A later change may register this key, so the node follows until it has caught up.
        None if validators.epoch() > 0 || has_next_key => return Ok(()),
        None => KeyError::Unknown { node },
    })
}
