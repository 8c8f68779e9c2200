//! Retries a command that a node has refused because its older program lacks one of the fields.

use quorate_replicator::{Attempt, Bytes, ProposeError, SessionError};
use quorate_shard::access::operation_of;
use quorate_shard::state::Codec;
use quorate_shard::state::wire::{Request, is_not_active};

/// Decides how to retry a command that a node refused after an earlier attempt had an unknown
/// outcome. An *attempt* is a proposed frame that the session can propose again under the same id.
///
/// Returns the attempt to resume in two cases that occur during an upgrade. The node's program may
/// lack a field of the command, which can be omitted if it has its default value. Or the group has
/// not yet switched to (*activated*) the version of the replicated type that the command needs.
///
/// The command keeps its frame id, because the earlier attempt may have been applied.
///
/// `codec` decodes and encodes the command's Rust type. `unwrap` extracts the command from an
/// encoded operation, and `wrap` does the reverse.
pub(crate) fn adapt_unresolved(
    error: &SessionError,
    codec: Codec,
    unwrap: impl FnOnce(&[u8]) -> Option<&[u8]>,
    wrap: impl FnOnce(&[u8]) -> Bytes,
) -> Option<Attempt> {
    let SessionError::Unknown { attempt, error: Some(ProposeError::Invalid { reason }) } = error
    else {
        return None;
    };
    let sent = unwrap(operation_of(&attempt.frame().payload))?;
    let (mut command, attempt) = (Request::sent(codec, sent), Attempt::clone(attempt));
    // A field that the node's program lacks can be omitted if it has its default value.
    if command.omit_lacking_field(reason) {
        return Some(attempt.reencoded(wrap(command.bytes())));
    }
    // If the group has not activated the type yet, the same bytes can succeed later.
    is_not_active(reason).then_some(attempt)
}
