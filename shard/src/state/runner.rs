//! What a group grants to the *runner*, the process that calls the handler of effects.
//!
//! Only the runner can empty a full outbox, so no limit may keep it from its work.

use quorate_replicator::ShardKey;

use crate::envelope::open_op;

/// `(type, id)`: removes the waiting effects up to that id, or one page. The reply is their number.
pub const EFFECTS_DONE: u16 = 152;
/// `(type, id, command)`: if that effect still waits, removes it and the earlier ones, and applies
/// the command. The reply is as for any command, and nil if the effect was gone.
pub const COMPLETE_EFFECT: u16 = 157;
/// `(type, id)`: removes only that effect. The reply is whether it has waited.
pub const DROP_EFFECT: u16 = 158;

/// Has the locks with which the runners of each type elect one. Its name begins those of the
/// namespaces with their locks in other groups.
pub const LOCK_NAMESPACE: &str = "quorate/effects";

/// The protocol version with these exemptions, with the commands of handlers, with drops, and with
/// ids that count moves.
pub(crate) const FROM_PROTOCOL: u8 = 6;

/// The size up to which such a namespace grows in a full group. A waiting runner takes under 1 KiB.
const LOCK_BYTES_MAX: u64 = 256 << 10;

/// Returns whether no rate applies to an administrator's operation.
pub(crate) fn is_removal(operation: &[u8], protocol: u8) -> bool {
    protocol >= FROM_PROTOCOL
        && matches!(open_op(operation), Ok((EFFECTS_DONE | COMPLETE_EFFECT | DROP_EFFECT, _)))
}

/// Returns whether no limit of the access rules applies to an administrator in this namespace.
pub(crate) fn has_locks(shard: &ShardKey, protocol: u8) -> bool {
    protocol >= FROM_PROTOCOL && shard.as_str().starts_with(LOCK_NAMESPACE)
}

/// Returns how much an administrator may add to a namespace of `bytes` bytes in a full group.
pub(crate) fn reserve(shard: &ShardKey, bytes: u64, protocol: u8) -> Option<u64> {
    LOCK_BYTES_MAX.checked_sub(bytes).filter(|_| has_locks(shard, protocol))
}
