//! The rules of the protocol versions before 6, as functions of the version.
//!
//! No node proposes such a batch, but old logs and backups hold them. Their replies are hashed, so
//! these rules must not change.

/// The operations that edit a policy, or revoke a key, are unknown.
pub(crate) const fn lacks_policy_edits(protocol: u8) -> bool {
    protocol < 4
}

/// An operation with an idempotency key is unknown.
pub(crate) const fn lacks_idempotency_keys(protocol: u8) -> bool {
    protocol < 4
}

/// All operations of replicated types are unknown.
pub(crate) const fn lacks_types(protocol: u8) -> bool {
    protocol < 4
}

/// Revisions never jump, so a namespace cannot be removed.
pub(crate) const fn lacks_jumps(protocol: u8) -> bool {
    protocol < 4
}

/// The renewal of a lease has no rate of its own.
pub(crate) const fn charges_renewals_as_writes(protocol: u8) -> bool {
    protocol < 5
}

/// The operations that record the shape of a type, or handle its effects, are unknown.
pub(crate) const fn lacks_shapes(protocol: u8) -> bool {
    protocol < 5
}

/// A type cannot emit an effect.
pub(crate) const fn lacks_effects(protocol: u8) -> bool {
    protocol < 5
}

/// A changed value keeps the plain encoding.
pub(crate) const fn keeps_plain_values(protocol: u8) -> bool {
    protocol < 5
}

/// The runner of effects is not exempt from limits.
pub(crate) const fn limits_the_runner(protocol: u8) -> bool {
    protocol < 6
}

/// The operations that complete or drop one effect are unknown.
pub(crate) const fn lacks_effect_completion(protocol: u8) -> bool {
    protocol < 6
}

/// The id of an effect does not count the moves of its namespace.
pub(crate) const fn effect_ids_ignore_moves(protocol: u8) -> bool {
    protocol < 6
}

/// The encoder guesses whether a collection keeps its order, instead of testing it.
pub(crate) const fn guesses_hash_tables(protocol: u8) -> bool {
    protocol < 6
}
