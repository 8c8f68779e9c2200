//! Converts import lines to key-value operations, and interprets their replies.
//!
//! A *frame* is one proposed write. Each line of the file becomes one frame.

use quorate::access::DenialKind;
use quorate::kv::Op;
use quorate::limits::FRAME_BYTES_MAX;
use quorate::shard::Refusal;
use quorate::{Bytes, Reply, kv};

use crate::exit::denial;
use crate::keys::ndjson::Line;

/// Why a line cannot be converted to a frame.
#[derive(Debug, thiserror::Error)]
pub(crate) enum OperationError {
    /// The store would refuse the operation in any state, for example because its key is too long.
    #[error("{0}")]
    Invalid(Refusal),
    #[error("its frame would have {bytes} bytes, at most {FRAME_BYTES_MAX} are allowed")]
    TooLarge { bytes: usize },
}

/// Returns the frame payload for a line.
///
/// # Errors
///
/// The operation is invalid in any state, or does not fit into a frame.
pub(crate) fn encode(line: &Line) -> Result<Bytes, OperationError> {
    let key = line.key.as_bytes();
    let op = match &line.value {
        Some(value) => Op::put(key, value),
        None => Op::delete(key),
    };
    op.check().map_err(OperationError::Invalid)?;
    let payload = op.encode();
    if payload.len() > FRAME_BYTES_MAX {
        return Err(OperationError::TooLarge { bytes: payload.len() });
    }
    Ok(payload)
}

/// Why the state refused an accepted frame, if it did and the reply is known.
pub(crate) fn refusal(reply: &Reply) -> Option<String> {
    match kv::Reply::decode(reply.bytes()?) {
        Ok(kv::Reply::Refused(refusal)) => Some(refusal.to_string()),
        Ok(_) => None,
        Err(error) => Some(error.to_string()),
    }
}

/// Returns whether a put has found a value under its key.
pub(crate) fn has_replaced(reply: &Reply) -> bool {
    let reply = reply.bytes().map(kv::Reply::decode);
    matches!(reply, Some(Ok(kv::Reply::Put { revision, created })) if created < revision)
}

/// Returns whether a later attempt may succeed where one was refused for `reason`.
pub(crate) fn is_rate_limit(reason: &str) -> bool {
    denial(reason).is_some_and(|denial| denial.kind == DenialKind::RateLimit)
}
