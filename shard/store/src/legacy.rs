//! The behaviour of protocol versions before 6. Each function returns whether the rule in its
//! comment applies to a given version.
//!
//! Nodes no longer propose batches of these versions, but they replay them from old logs and
//! backups. Nodes compare a hash of all replies, so these rules must not change.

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

/// A namespace cannot be removed. That needs revisions that can jump ahead, so that a namespace
/// which is created again continues above its old revisions.
pub(crate) const fn lacks_jumps(protocol: u8) -> bool {
    protocol < 4
}

/// Rate limits count the renewal of a lease as an ordinary write.
pub(crate) const fn charges_renewals_as_writes(protocol: u8) -> bool {
    protocol < 5
}

/// Two kinds of operations of replicated types do not exist: those that record a type's shape (its
/// version, command schema and default value), and those that handle its effects.
pub(crate) const fn lacks_shapes(protocol: u8) -> bool {
    protocol < 5
}

/// A replicated type cannot emit an effect: a request for work outside the cluster, such as an
/// email.
pub(crate) const fn lacks_effects(protocol: u8) -> bool {
    protocol < 5
}

/// A value of a replicated type that is stored in plain MessagePack stays so when it changes. Later
/// versions convert it to the marked encoding, which also preserves nested options.
pub(crate) const fn keeps_plain_values(protocol: u8) -> bool {
    protocol < 5
}

/// The rate and size limits of the access policy also apply to the runner: the process that carries
/// out the effects of a replicated type, such as sending emails.
pub(crate) const fn limits_the_runner(protocol: u8) -> bool {
    protocol < 6
}

/// The operations that complete or drop a single effect do not exist. An effect is work outside the
/// cluster that a replicated type has asked for.
pub(crate) const fn lacks_effect_completion(protocol: u8) -> bool {
    protocol < 6
}

/// The id of an effect, the external work that a replicated type asks for, does not include how
/// often its namespace has moved between groups.
pub(crate) const fn effect_ids_ignore_moves(protocol: u8) -> bool {
    protocol < 6
}

/// The encoder of replicated types guesses whether a collection is a hash table, instead of testing
/// whether it keeps its order. Hash tables must be sorted, so that all nodes get the same bytes.
pub(crate) const fn guesses_hash_tables(protocol: u8) -> bool {
    protocol < 6
}
