//! Lets an idle group rise to the protocol version that its members share, which takes a write.
//!
//! A client does this before it refuses an operation that would stop a member's older program.

use std::time::Duration;

use bytes::Bytes;
use quorate_replicator::{ProposeError, Session, SessionError, ShardKey};

use crate::kv::Op;

/// How many writes may pass before a group must have risen.
pub(crate) const PROBES_MAX: usize = 2;

/// Returns the probe: an operation that every release refuses, so that it changes no data.
pub(crate) fn operation() -> Bytes {
    Op::DeletePrefix { prefix: b"", keys_max: 0 }.encode()
}

/// Proposes the probe that `operation` returns.
pub(crate) async fn probe(
    session: &Session,
    shard: &ShardKey,
    within: Duration,
) -> Result<(), SessionError> {
    match session.propose(shard, operation(), within).await {
        Ok(_)
        | Err(SessionError::Rejected(_) | SessionError::Propose(ProposeError::Invalid { .. })) => {
            Ok(())
        }
        Err(error) => Err(error),
    }
}
