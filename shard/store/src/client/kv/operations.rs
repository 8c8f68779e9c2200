//! Proposes any operation, and repeats a write without applying it twice.

use std::sync::Arc;
use std::time::Duration;

use quorate_replicator::{Attempt, ShardKey};

use super::Kv;
use crate::access::ROOT;
use crate::client::kv::results::{Committed, read_commit};
use crate::extension::idempotency::IdempotencyKey;
use crate::kv::{KvError, Op};

impl Kv {
    /// Proposes any KV operation and returns its reply, which may be a refusal by the shard.
    ///
    /// ```
    /// use quorate::kv::{Op, Reply};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), quorate::Error> {
    /// # let node = quorate::Node::open(quorate::Config::in_memory()).await?;
    /// # let (kv, users) = (node.kv(), quorate::ShardKey::new("acme", "users")?);
    /// # let within = std::time::Duration::from_secs(10);
    /// let done = kv.propose(&users, &Op::compare_and_swap(b"7", 5, b"Ada"), within).await?;
    /// assert!(matches!(done.reply, Reply::CompareFailed { actual: 0, .. }));
    /// # Ok(()) }
    /// ```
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
    /// ```
    /// use std::time::Duration;
    ///
    /// use quorate::SessionError;
    /// use quorate::kv::{KvError, Op, Reply};
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), quorate::Error> {
    /// # let node = quorate::Node::open(quorate::Config::in_memory()).await?;
    /// # let (kv, users) = (node.kv(), quorate::ShardKey::new("acme", "users")?);
    /// # let within = std::time::Duration::from_secs(10);
    /// let mut outcome = kv.propose(&users, &Op::put(b"7", b"Ada"), Duration::from_nanos(1)).await;
    /// while let Err(KvError::Session(SessionError::Unknown { attempt, error: None })) = outcome {
    ///     outcome = kv.resume(*attempt, within).await;
    /// }
    /// assert!(matches!(outcome?.reply, Reply::Put { revision: 1, .. }));
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    ///
    /// As [`propose`](Self::propose).
    ///
    /// # Cancel safety
    ///
    /// As [`Session::resume`](quorate_replicator::Session::resume).
    pub async fn resume(&self, attempt: Attempt, within: Duration) -> Result<Committed, KvError> {
        read_commit(self.session.commit(attempt, within).await?)
    }

    /// Returns a client for one attempt of a request, whose writes take effect at most once for
    /// `key`. This includes the writes of locks, events and access rules through that client,
    /// but not the move or the removal of a namespace.
    ///
    /// After an unknown outcome, make another attempt instead of [resuming](Self::resume). Writes
    /// fail with [`Invalid`](quorate_replicator::ProposeError::Invalid) below protocol version 4.
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// use quorate::kv::PutOptions;
    /// use quorate::shard::IdempotencyKey;
    ///
    /// # #[tokio::main(flavor = "current_thread")]
    /// # async fn main() -> Result<(), quorate::Error> {
    /// # let node = quorate::Node::open(quorate::Config::in_memory()).await?;
    /// # let (kv, users) = (node.kv(), quorate::ShardKey::new("acme", "users")?);
    /// # let request_hash = [0; 32];
    /// let ttl = Duration::from_secs(3600);
    /// for _attempt in 0..2 {
    ///     let key = IdempotencyKey::new("shop", b"request-17", request_hash, ttl).unwrap();
    ///     let put = kv.idempotent(key).put(&users, b"7", b"Ada", PutOptions::default()).await?;
    ///     assert_eq!(put.revision, 1);
    /// }
    /// # Ok(()) }
    /// ```
    #[must_use]
    pub fn idempotent(&self, key: IdempotencyKey) -> Self {
        Self { key: Some(Arc::new(key)), ..self.clone() }
    }

    /// Returns a client for one write that is applied at most once for the idempotency key `key`.
    /// Returns `None` if `key` is empty or too long. A repeat must have the same `request`.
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
