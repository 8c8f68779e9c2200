//! Proposes any operation, and repeats a write without applying it twice.

use std::sync::Arc;
use std::time::Duration;

use quorate_replicator::{Attempt, ShardKey};

use super::Kv;
use crate::access::ROOT;
use crate::idempotency::IdempotencyKey;
use crate::kv::results::{Committed, read_commit};
use crate::kv::{KvError, Op};

impl Kv {
    /// Proposes any KV operation and returns its reply, which may be a refusal by the shard.
    ///
    /// # Errors
    ///
    /// [`KvError::Refused`] means that the operation failed local checks and was not proposed.
    ///
    /// # Cancel safety
    ///
    /// As [`Session::propose`](quorate_replicator::Session::propose): a dropped future leaves the
    /// outcome unknown.
    pub async fn propose(
        &self,
        shard: &ShardKey,
        op: &Op<'_>,
        within: Duration,
    ) -> Result<Committed, KvError> {
        op.check().map_err(KvError::Refused)?;
        read_commit(self.write(shard, op.encode(), within).await?)
    }

    /// Returns the result of an operation whose outcome was unknown, executing it first if
    /// necessary.
    ///
    /// Do not use this for [`set_rules`](Self::set_rules), [`state_limits`](Self::state_limits) or
    /// [`set_state_limit`](Self::set_state_limit), whose replies have other formats. Call those
    /// methods again instead.
    ///
    /// # Errors
    ///
    /// As [`propose`](Self::propose).
    ///
    /// # Cancel safety
    ///
    /// As [`Session::resume`](quorate_replicator::Session::resume).
    pub async fn resume(&self, attempt: Attempt, within: Duration) -> Result<Committed, KvError> {
        read_commit(self.session.resume(attempt, within).await?)
    }

    /// Returns a client for one attempt of a request, whose writes take effect at most once for
    /// `key`. This includes the writes of locks, events and access rules through that client,
    /// but not the move or the removal of a namespace.
    ///
    /// After an unknown outcome, make another attempt instead of [resuming](Self::resume). Writes
    /// fail with [`Invalid`](quorate_replicator::ProposeError::Invalid) below protocol version 4.
    #[must_use]
    pub fn idempotent(&self, key: IdempotencyKey) -> Self {
        Self { key: Some(Arc::new(key)), ..self.clone() }
    }

    /// Returns a client for one write that is applied at most once for the idempotency key `key`.
    /// Returns `None` if `key` is empty or too long. A repeat must have the same `request`.
    #[doc(hidden)]
    pub fn once(&self, key: &str, request: &[u8], ttl: Duration) -> Option<Self> {
        let principal = self.principal.as_deref().unwrap_or(ROOT);
        let key =
            IdempotencyKey::new(principal, key.as_bytes(), blake3::hash(request).into(), ttl)?;
        Some(self.idempotent(key.single()))
    }

    /// Returns the key of an [idempotent](Self::idempotent) client.
    pub fn idempotency_key(&self) -> Option<&IdempotencyKey> {
        self.key.as_deref()
    }

    /// Returns a client for those writes of a request that are safe to repeat.
    #[must_use]
    pub fn without_idempotency_key(&self) -> Self {
        Self { key: None, ..self.clone() }
    }
}
