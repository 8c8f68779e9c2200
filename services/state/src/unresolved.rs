//! Continues a command that a node refuses after an attempt with an unknown outcome.
//!
//! In a rolling upgrade, one node stops with the command, and the next cannot read it. The first
//! attempt may still be applied, so the command keeps its id while it changes its encoding.

use quorate_replicator::{Attempt, Bytes, ProposeError, SessionError};
use quorate_shard::access::operation_of;
use quorate_shard::state::Codec;
use quorate_shard::state::wire::{Request, is_not_active};

/// Returns the attempt to resume, if `error` is a refusal that time or another encoding can end.
/// `unwrap` finds the command in an operation, and `wrap` makes the operation of a command.
pub(crate) fn after_refusal(
    error: &SessionError,
    codec: Codec,
    unwrap: impl FnOnce(&[u8]) -> Option<&[u8]>,
    wrap: impl FnOnce(&[u8]) -> Bytes,
) -> Option<Attempt> {
    let SessionError::Unknown { attempt, error: Some(ProposeError::Invalid { reason }) } = error
    else {
        return None;
    };
    let mut command = Request::sent(codec, unwrap(operation_of(&attempt.frame().payload))?);
    match command.adapt(reason) {
        true => Some(Attempt::clone(attempt).reencoded(wrap(command.bytes()))),
        false => is_not_active(reason).then(|| Attempt::clone(attempt)),
    }
}
