//! Joins a transaction that arrives in two frames.

use quorate_shard::{Refusal, ShardContext};

use crate::etcd::protocol::Failure;
use crate::etcd::rows::PARTS;

/// How long a first part waits for the second.
const PART_TTL_MS: u64 = 60_000;

pub(crate) fn stage(context: &mut ShardContext<'_>, id: u64, part: &[u8]) -> Result<(), Refusal> {
    let deadline = context.log_time().plus_ms(PART_TTL_MS);
    context.put(PARTS, &id.to_be_bytes(), Some(deadline), &[part])
}

/// Removes the first part, and returns it followed by `rest`.
pub(crate) fn join(
    context: &mut ShardContext<'_>,
    id: u64,
    rest: &[u8],
) -> Result<Vec<u8>, Refusal> {
    let first = context.get(PARTS, &id.to_be_bytes()).ok_or(Failure::PartMissing)?;
    let whole = [first.bytes(), rest].concat();
    context.remove(PARTS, &id.to_be_bytes());
    Ok(whole)
}
