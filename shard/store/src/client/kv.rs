//! The KV client API: writes through a session, and reads after a barrier.

// Rustdoc lists the methods of these modules first, and then those of this file, which services and
// servers need.
pub(crate) mod error;
pub(crate) mod in_use;
pub(crate) mod joined;
mod keys;
pub(crate) mod local;
mod namespaces;
mod operations;
mod org_batch;
pub(crate) mod pinned;
pub(crate) mod reads;
pub(crate) mod results;
pub(crate) mod server_queries;
pub(crate) mod write_options;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_replicator::{Attempt, Commit, Session, SessionError, ShardKey};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::client::kv::reads::{Applied, KvReadError, ReadOptions, Reads};
use crate::client::kv::results::{Answered, answered};
use crate::extension::idempotency::IdempotencyKey;
use crate::kv::{KvError, WaitingQuery};
use crate::state::{TypeStatus, wire};
use crate::{Shards, envelope};

/// A client for the keys of all namespaces. Clones share its session.
///
/// All methods may be called concurrently.
///
/// In the examples, `kv` is `node.kv()` of a new `quorate::Node`, `users` is the [`ShardKey`] of
/// the namespace `acme/users`, and `within` is a timeout.
#[derive(Clone, Debug)]
pub struct Kv {
    session: Arc<Session>,
    reads: Arc<dyn Reads>,
    key: Option<Arc<IdempotencyKey>>,
    /// `None` for the program that embeds the node.
    principal: Option<Arc<str>>,
}

impl Kv {
    /// Creates a client that writes through `session` and reads from `shards`.
    ///
    /// `shards` must belong to the machine that the session's backend was opened with.
    pub fn new(session: Arc<Session>, shards: &Shards) -> Self {
        let reads = Applied::new(Arc::clone(session.backend()), shards);
        Self::with_reads(session, Arc::new(reads))
    }

    /// Creates a client from a session and a reader, which must belong to the same cluster.
    pub fn with_reads(session: Arc<Session>, reads: Arc<dyn Reads>) -> Self {
        Self { session, reads, key: None, principal: None }
    }

    /// Records the principal under which the nodes know this client. This grants no rights.
    #[must_use]
    pub fn known_as(self, principal: &str) -> Self {
        Self { principal: Some(principal.into()), ..self }
    }

    /// Returns the session used for writes.
    pub fn session(&self) -> &Arc<Session> {
        &self.session
    }

    /// Returns the reader.
    pub fn reads(&self) -> &Arc<dyn Reads> {
        &self.reads
    }

    async fn write(
        &self,
        shard: &ShardKey,
        operation: Bytes,
        within: Duration,
    ) -> Result<Commit, SessionError> {
        match &self.key {
            None => self.session.commit(self.session.begin(shard, operation, None), within).await,
            // Boxed, so that the future of an ordinary write stays small.
            Some(key) => Box::pin(key.propose(&self.session, shard, &operation, within)).await,
        }
    }

    /// Proposes an operation of another extension and decodes its reply.
    ///
    /// # Errors
    ///
    /// As [`propose`](Self::propose). [`KvError::Refused`] carries the extension's refusal.
    ///
    /// # Cancel safety
    ///
    /// As [`propose`](Self::propose).
    pub async fn call<T: DeserializeOwned>(
        &self,
        shard: &ShardKey,
        kind: u16,
        body: &impl Serialize,
        within: Duration,
    ) -> Result<Answered<T>, KvError> {
        self.call_encoded(shard, envelope::encode_op(kind, body), within).await
    }

    /// Like [`call`](Self::call), for an encoded operation.
    pub async fn call_encoded<T: DeserializeOwned>(
        &self,
        shard: &ShardKey,
        operation: Bytes,
        within: Duration,
    ) -> Result<Answered<T>, KvError> {
        read_call(&self.write(shard, operation, within).await?)
    }

    /// Returns the result of a [call](Self::call) whose outcome was unknown, executing it first if
    /// necessary.
    ///
    /// # Errors
    ///
    /// As [`call`](Self::call).
    ///
    /// # Cancel safety
    ///
    /// As [`Session::resume`].
    pub async fn resume_call<T: DeserializeOwned>(
        &self,
        attempt: Attempt,
        within: Duration,
    ) -> Result<Answered<T>, KvError> {
        read_call(&self.session.commit(attempt, within).await?)
    }

    /// Sends a read-only query about a namespace to another extension.
    ///
    /// # Errors
    ///
    /// [`KvReadError::Refused`] carries the extension's refusal.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: it has no effect.
    pub async fn ask<T: DeserializeOwned>(
        &self,
        shard: &ShardKey,
        kind: u16,
        body: &impl Serialize,
        options: ReadOptions,
    ) -> Result<T, KvReadError> {
        let query = envelope::encode_op(kind, body);
        read_query_answer(&self.reads.query(shard, query, options).await?)
    }

    /// Like [`ask`](Self::ask), but the node holds the query while the extension has
    /// [nothing new to report](crate::Extension::awaited).
    ///
    /// The node may answer at any time that nothing is new, so call this in a loop. `options`
    /// applies to the read before the wait. A remote node waits for at most a minute.
    ///
    /// # Errors
    ///
    /// As [`ask`](Self::ask). [`Overloaded`](quorate_replicator::ReadError::Overloaded) means that
    /// too many queries wait already.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: it has no effect.
    pub async fn ask_waiting<T: DeserializeOwned>(
        &self,
        shard: &ShardKey,
        query: &WaitingQuery,
        options: ReadOptions,
    ) -> Result<T, KvReadError> {
        read_query_answer(&self.reads.waiting_query(shard, query, options).await?)
    }

    /// For the handles of types: returns the status of each type in the group of `shard`.
    pub async fn types(
        &self,
        shard: &ShardKey,
        options: ReadOptions,
    ) -> Result<Vec<TypeStatus>, KvReadError> {
        let encoded: Bytes = self.ask(shard, wire::TYPES, &(), options).await?;
        wire::decode(&encoded).map_err(|error| KvReadError::Answer { problem: error.to_string() })
    }
}

fn read_call<T: DeserializeOwned>(commit: &Commit) -> Result<Answered<T>, KvError> {
    let answer = answered(commit, |answer| envelope::decode_body(answer).ok())?;
    Ok(Answered { position: commit.position, answer })
}

pub(super) fn read_query_answer<T: DeserializeOwned>(answer: &[u8]) -> Result<T, KvReadError> {
    let malformed = |problem: String| KvReadError::Answer { problem };
    let answer = envelope::open_answer(answer).map_err(|error| malformed(error.to_string()))?;
    let answer = answer.map_err(KvReadError::Refused)?;
    envelope::decode_body(answer).map_err(|error| malformed(error.to_string()))
}
