//! The behaviour of protocol versions before 6. Each function returns whether the rule in its
//! comment applies to a given version.
//!
//! Nodes no longer propose batches of these versions, but they replay them from old logs and
//! backups. The replies are part of the history hash, so these rules must not change.

/// The access policy operations `EDIT` and `REVOKE` do not exist.
pub(crate) const fn lacks_policy_edits(protocol: u8) -> bool {
    protocol < 4
}

/// Operations cannot have an idempotency key.
pub(crate) const fn lacks_idempotency_keys(protocol: u8) -> bool {
    protocol < 4
}

/// The operations of replicated types do not exist.
pub(crate) const fn lacks_types(protocol: u8) -> bool {
    protocol < 4
}

/// Revisions never jump, so a namespace cannot be removed.
pub(crate) const fn lacks_jumps(protocol: u8) -> bool {
    protocol < 4
}

/// Rate limits count the renewal of a lease as an ordinary write.
pub(crate) const fn charges_renewals_as_writes(protocol: u8) -> bool {
    protocol < 5
}

/// The operations that record the shape of a type, or handle its effects, do not exist.
pub(crate) const fn lacks_shapes(protocol: u8) -> bool {
    protocol < 5
}

/// A type cannot emit an effect.
pub(crate) const fn lacks_effects(protocol: u8) -> bool {
    protocol < 5
}

/// A value that is stored in the plain MessagePack encoding keeps that encoding when it changes.
pub(crate) const fn keeps_plain_values(protocol: u8) -> bool {
    protocol < 5
}

/// The rate and size limits of the access policy also apply to the process that runs effects.
pub(crate) const fn limits_the_runner(protocol: u8) -> bool {
    protocol < 6
}

/// The operations that complete or drop a single effect do not exist.
pub(crate) const fn lacks_effect_completion(protocol: u8) -> bool {
    protocol < 6
}

/// The id of an effect does not include how often its namespace has moved between groups.
pub(crate) const fn effect_ids_ignore_moves(protocol: u8) -> bool {
    protocol < 6
}

/// The encoder guesses whether a collection keeps its order, instead of testing it.
pub(crate) const fn guesses_hash_tables(protocol: u8) -> bool {
    protocol < 6
}
