//! The operations of the *runner*, the process that calls the handler of effects, and its
//! exemptions from limits.
//!
//! Only the runner can empty a full outbox, so no limit may keep it from its work.

use quorate_replicator::ShardKey;

use crate::envelope::open_op;
use crate::legacy;

/// `(type, id)`: removes the waiting effects up to that id, or one page. The reply is their number.
pub const EFFECTS_DONE: u16 = 152;
/// `(type, id, command)`: if that effect still waits, removes it and the earlier ones, and applies
/// the command. The reply is as for any command, and nil if the effect was gone.
pub const COMPLETE_EFFECT: u16 = 157;
/// `(type, id)`: removes only that effect. The reply is whether it was in the outbox.
pub const DROP_EFFECT: u16 = 158;

/// The namespace of the locks that elect the runner of each type. The namespaces of the runners'
/// locks in other groups have this name as a prefix.
pub const LOCK_NAMESPACE: &str = "quorate/effects";

/// The size up to which a namespace with runners' locks may grow in a full group. A waiting runner
/// takes under 1 KiB.
const LOCK_BYTES_MAX: u64 = 256 << 10;

/// Returns whether an operation removes effects, and so is exempt from rate limits if an
/// administrator sends it.
pub(crate) fn is_removal(operation: &[u8], protocol: u8) -> bool {
    !legacy::limits_the_runner(protocol)
        && matches!(open_op(operation), Ok((EFFECTS_DONE | COMPLETE_EFFECT | DROP_EFFECT, _)))
}

/// Returns whether a namespace holds runners' locks, so that administrators are exempt from the
/// limits of the access rules in it.
pub(crate) fn has_locks(shard: &ShardKey, protocol: u8) -> bool {
    !legacy::limits_the_runner(protocol) && shard.as_str().starts_with(LOCK_NAMESPACE)
}

/// Returns how much an administrator may add to a namespace of `bytes` bytes in a full group.
pub(crate) fn reserve(shard: &ShardKey, bytes: u64, protocol: u8) -> Option<u64> {
    LOCK_BYTES_MAX.checked_sub(bytes).filter(|_| has_locks(shard, protocol))
}
