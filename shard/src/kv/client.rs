//! The KV client API: writes through a session, and reads after a barrier.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_replicator::{
    Attempt, Commit, LogTime, ReplicatorExt as _, Session, SessionError, ShardKey,
};
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::access::ROOT;
use crate::group::group_query;
use crate::group::protocol_probe::{PROBES_MAX, probe};
use crate::group::state_limit;
use crate::idempotency::IdempotencyKey;
use crate::kv::reads::{Applied, KvReadError, OrgReadOptions, ReadOptions, Reads};
use crate::kv::results::{
    Answered, Committed, DeleteDone, DeletePrefixDone, PutDone, RulesDone, TransactionDone,
    answered, read_commit, refused,
};
use crate::kv::{
    Changes, Condition, DeleteOptions, Got, KvError, NamespacePage, Op, OrgPage, Page, PinnedKv,
    PutOptions, Reply, Scan, Transaction, WaitingQuery,
};
use crate::limits::DELETE_PREFIX_MAX;
use crate::revisions::jumps::JUMPS_FROM_PROTOCOL;
use crate::revisions::removal;
use crate::state::{TypeStatus, wire};
use crate::{Refusal, Shards, StateLimit, envelope, rules};

/// A client for the keys of all namespaces. Clones share its session.
///
/// All methods may be called concurrently.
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
    /// `shards` must belong to the machine that the session's replicator was opened with.
    pub fn new(session: Arc<Session>, shards: &Shards) -> Self {
        let reads = Applied::new(Arc::clone(session.replicator()), shards);
        Self::with_reads(session, Arc::new(reads))
    }

    /// Creates a client from a session and a reader, which must belong to the same cluster.
    pub fn with_reads(session: Arc<Session>, reads: Arc<dyn Reads>) -> Self {
        Self { session, reads, key: None, principal: None }
    }

    /// Records the principal under which the nodes know this client. This grants no rights.
    #[doc(hidden)]
    #[must_use]
    pub fn known_as(self, principal: &str) -> Self {
        Self { principal: Some(principal.into()), ..self }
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

    /// Returns the key of an [idempotent](Self::idempotent) client.
    pub fn idempotency_key(&self) -> Option<&IdempotencyKey> {
        self.key.as_deref()
    }

    /// Returns a client for those writes of a request that are safe to repeat.
    #[must_use]
    pub fn without_idempotency_key(&self) -> Self {
        Self { key: None, ..self.clone() }
    }

    /// Returns the session used for writes.
    pub fn session(&self) -> &Arc<Session> {
        &self.session
    }

    /// Returns the reader.
    pub fn reads(&self) -> &Arc<dyn Reads> {
        &self.reads
    }

    /// Sets a key.
    ///
    /// # Errors
    ///
    /// [`KvError::CompareFailed`] if the condition does not hold. For other errors,
    /// [`KvError::may_commit`] reports whether the key may have been set.
    ///
    /// # Cancel safety
    ///
    /// As [`propose`](Self::propose).
    pub async fn put(
        &self,
        shard: &ShardKey,
        key: &[u8],
        value: &[u8],
        options: PutOptions<'_>,
    ) -> Result<PutDone, KvError> {
        let PutOptions { ttl_ms, condition, within } = options;
        let done = self.propose(shard, &Op::Put { key, value, ttl_ms, condition }, within).await?;
        let position = done.position;
        match done.reply {
            Reply::Put { revision, created } => Ok(PutDone { position, revision, created }),
            reply => Err(refused(position, reply)),
        }
    }

    /// Sets a key if it was last modified at revision `expected`. Revision 0 requires a missing
    /// key.
    ///
    /// # Errors
    ///
    /// As [`put`](Self::put).
    ///
    /// # Cancel safety
    ///
    /// As [`propose`](Self::propose).
    pub async fn compare_and_swap(
        &self,
        shard: &ShardKey,
        key: &[u8],
        expected: u64,
        value: &[u8],
    ) -> Result<PutDone, KvError> {
        let options = PutOptions::default().only_if(Condition::Revision(expected));
        self.put(shard, key, value, options).await
    }

    /// Removes a key. A missing key is not an error.
    ///
    /// # Errors
    ///
    /// As [`put`](Self::put).
    ///
    /// # Cancel safety
    ///
    /// As [`propose`](Self::propose).
    pub async fn delete(
        &self,
        shard: &ShardKey,
        key: &[u8],
        options: DeleteOptions<'_>,
    ) -> Result<DeleteDone, KvError> {
        let DeleteOptions { condition, within } = options;
        let done = self.propose(shard, &Op::Delete { key, condition }, within).await?;
        let position = done.position;
        match done.reply {
            Reply::Deleted { revision, existed } => Ok(DeleteDone { position, revision, existed }),
            reply => Err(refused(position, reply)),
        }
    }

    /// Removes keys that start with `prefix`, up to the per-frame limit. The result reports whether
    /// more remain.
    ///
    /// # Errors
    ///
    /// As [`put`](Self::put).
    ///
    /// # Cancel safety
    ///
    /// As [`propose`](Self::propose).
    pub async fn delete_prefix(
        &self,
        shard: &ShardKey,
        prefix: &[u8],
        within: Duration,
    ) -> Result<DeletePrefixDone, KvError> {
        let op = Op::DeletePrefix { prefix, keys_max: DELETE_PREFIX_MAX };
        let done = self.propose(shard, &op, within).await?;
        let position = done.position;
        match done.reply {
            Reply::PrefixDeleted { revision, removed, more } => {
                Ok(DeletePrefixDone { position, revision, removed, more })
            }
            reply => Err(refused(position, reply)),
        }
    }

    /// Executes a transaction. A failed compare is not an error.
    ///
    /// # Errors
    ///
    /// As [`put`](Self::put).
    ///
    /// # Cancel safety
    ///
    /// As [`propose`](Self::propose).
    pub async fn transaction(
        &self,
        shard: &ShardKey,
        transaction: Transaction<'_>,
        within: Duration,
    ) -> Result<TransactionDone, KvError> {
        let done = self.propose(shard, &Op::Transaction(transaction), within).await?;
        let position = done.position;
        match done.reply {
            Reply::Transaction(reply) => Ok(TransactionDone { position, reply }),
            reply => Err(refused(position, reply)),
        }
    }

    /// Activates a registered version of the application's [rules](crate::Rules) in a namespace.
    ///
    /// The rules apply from the next batch on. Version 0 disables them.
    ///
    /// # Errors
    ///
    /// [`KvError::Session`] with
    /// [`ProposeError::Invalid`](quorate_replicator::ProposeError::Invalid) if the receiving node
    /// lacks the version; nothing was proposed. If the outcome is unknown, call again.
    ///
    /// # Cancel safety
    ///
    /// As [`propose`](Self::propose).
    pub async fn set_rules(
        &self,
        shard: &ShardKey,
        version: u32,
        within: Duration,
    ) -> Result<RulesDone, KvError> {
        let commit = self.write(shard, rules::encode(version), within).await?;
        let revision = answered(&commit, rules::read_answer)?;
        Ok(RulesDone { position: commit.position, revision })
    }

    /// Removes an empty namespace, and frees its room. Returns whether it existed.
    ///
    /// Its watches end as compacted. A later write creates the namespace again, above every
    /// revision that it had.
    ///
    /// # Errors
    ///
    /// [`KvError::Refused`] if the namespace has keys, locks, events, rules or other rows, or has
    /// taken part in a [move](crate::moves). If the outcome is unknown, call again.
    ///
    /// # Cancel safety
    ///
    /// As [`propose`](Self::propose).
    pub async fn remove_namespace(
        &self,
        shard: &ShardKey,
        within: Duration,
    ) -> Result<bool, KvError> {
        if !self.supports_protocol(shard, JUMPS_FROM_PROTOCOL, within).await? {
            return Err(KvError::Refused(removal::too_old()));
        }
        Ok(self.call(shard, removal::KIND, &(), within).await?.answer)
    }

    /// Returns each group's current state size and limit, read through consensus.
    ///
    /// # Errors
    ///
    /// As [`put`](Self::put).
    ///
    /// # Cancel safety
    ///
    /// As [`propose`](Self::propose).
    pub async fn state_limits(&self, within: Duration) -> Result<Vec<StateLimit>, KvError> {
        self.limit_state(None, within).await
    }

    /// Sets each group's state limit in bytes.
    ///
    /// The limit is replicated, and lasts until it is set again. Every node needs enough memory for
    /// it.
    ///
    /// # Errors
    ///
    /// [`KvError::Refused`] if a group already exceeds the limit. After any error, some groups may
    /// have the new limit; call again.
    ///
    /// # Cancel safety
    ///
    /// As [`propose`](Self::propose).
    pub async fn set_state_limit(
        &self,
        bytes_max: u64,
        within: Duration,
    ) -> Result<Vec<StateLimit>, KvError> {
        self.limit_state(Some(bytes_max), within).await
    }

    async fn limit_state(
        &self,
        bytes_max: Option<u64>,
        within: Duration,
    ) -> Result<Vec<StateLimit>, KvError> {
        let mut limits = Vec::new();
        for shard in self.session.replicator().shard_of_each_group() {
            let op = state_limit::encode(bytes_max);
            let commit = self.write(&shard, op, within).await?;
            let group = commit.position.group;
            limits.push(answered(&commit, |answer| state_limit::read_answer(group, answer))?);
        }
        Ok(limits)
    }

    /// Proposes any KV operation and returns its reply, which may be a refusal by the shard.
    ///
    /// # Errors
    ///
    /// [`KvError::Refused`] means that the operation failed local checks and was not proposed.
    ///
    /// # Cancel safety
    ///
    /// As [`Session::propose`]: a dropped future leaves the outcome unknown.
    pub async fn propose(
        &self,
        shard: &ShardKey,
        op: &Op<'_>,
        within: Duration,
    ) -> Result<Committed, KvError> {
        op.check().map_err(KvError::Refused)?;
        read_commit(self.write(shard, op.encode(), within).await?)
    }

    async fn write(
        &self,
        shard: &ShardKey,
        operation: Bytes,
        within: Duration,
    ) -> Result<Commit, SessionError> {
        match &self.key {
            None => self.session.propose(shard, operation, within).await,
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
    #[doc(hidden)]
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
        read_call(&self.session.resume(attempt, within).await?)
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
    /// The answer may report nothing new at any time, so call this in a loop. `options` applies
    /// before the wait. A remote node waits for at most a minute; one of release a58d63e is queried
    /// after a short pause instead.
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
    /// As [`Session::resume`].
    pub async fn resume(&self, attempt: Attempt, within: Duration) -> Result<Committed, KvError> {
        read_commit(self.session.resume(attempt, within).await?)
    }

    /// Returns the present log time of a namespace, as the node that answers estimates it. Use it
    /// to show or select deadlines, never to decide that one has passed.
    ///
    /// # Errors
    ///
    /// As [`get`](Self::get). An older node refuses with [`Refusal::UnknownKind`].
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn log_time(
        &self,
        shard: &ShardKey,
        options: ReadOptions,
    ) -> Result<LogTime, KvReadError> {
        let (log_time, _): (_, u8) = self.ask(shard, group_query::KIND, &(), options).await?;
        Ok(log_time)
    }

    /// Returns a protocol version that all members support.
    pub(crate) async fn protocol(
        &self,
        shard: &ShardKey,
        within: Duration,
    ) -> Result<u8, KvReadError> {
        let options = ReadOptions::default().within(within);
        match self.ask::<(LogTime, u8)>(shard, group_query::KIND, &(), options).await {
            Err(KvReadError::Refused(Refusal::UnknownKind { .. })) => Ok(1),
            answer => Ok(answer?.1),
        }
    }

    /// For the handles of types: returns the status of each type in the group of `shard`.
    #[doc(hidden)]
    pub async fn types(
        &self,
        shard: &ShardKey,
        options: ReadOptions,
    ) -> Result<Vec<TypeStatus>, KvReadError> {
        let encoded: Bytes = self.ask(shard, wire::TYPES, &(), options).await?;
        wire::decode(&encoded).map_err(|problem| KvReadError::Answer { problem })
    }

    /// Returns whether the members of the group of `shard` all support protocol `version`.
    ///
    /// A service calls this before it proposes operations that older members would stop at. An
    /// idle group needs a write to find out, which this makes.
    ///
    /// # Errors
    ///
    /// That write failed.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: the write changes no data.
    pub async fn supports_protocol(
        &self,
        shard: &ShardKey,
        version: u8,
        within: Duration,
    ) -> Result<bool, SessionError> {
        for _ in 0..=PROBES_MAX {
            match self.protocol(shard, within).await {
                Ok(agreed) if agreed < version => probe(&self.session, shard, within).await?,
                // If the query has failed, the caller's write reports why.
                _ => return Ok(true),
            }
        }
        Ok(false)
    }

    /// Reads one key.
    ///
    /// # Errors
    ///
    /// The requested freshness could not be confirmed in time. This applies to all reads.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe: reads have no side effects.
    pub async fn get(
        &self,
        shard: &ShardKey,
        key: &[u8],
        options: ReadOptions,
    ) -> Result<Got, KvReadError> {
        self.reads.get(shard, key, options).await
    }

    /// Returns a page of keys, all read at the page's revision.
    ///
    /// # Errors
    ///
    /// As [`get`](Self::get).
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn scan(
        &self,
        shard: &ShardKey,
        scan: &Scan,
        options: ReadOptions,
    ) -> Result<Page, KvReadError> {
        self.reads.scan(shard, scan, options).await
    }

    /// Returns a namespace's changes from revision `from` on; see
    /// [`Local::changes`](crate::kv::Local::changes).
    ///
    /// # Errors
    ///
    /// As [`get`](Self::get), or [`KvReadError::NotReached`] if the namespace has not reached the
    /// revision before `from`. The revision then belongs to another cluster. Read the state again,
    /// as after [`Changes::Compacted`].
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn changes(
        &self,
        shard: &ShardKey,
        from: u64,
        prefix: &[u8],
        max: usize,
        options: ReadOptions,
    ) -> Result<Changes, KvReadError> {
        let options = options.at_least(options.at_least.max(from.saturating_sub(1)));
        self.reads.changes(shard, from, prefix, max, options).await
    }

    /// Lists the organisations that have a namespace and follow `after`, in byte order.
    ///
    /// Returns at most `max` names, capped at [`PAGE_KEYS_MAX`](crate::limits::PAGE_KEYS_MAX). If
    /// the page is full, there may be more.
    ///
    /// # Errors
    ///
    /// As [`get`](Self::get).
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn orgs(
        &self,
        after: Option<&str>,
        max: usize,
        options: OrgReadOptions,
    ) -> Result<Vec<String>, KvReadError> {
        self.reads.orgs(after, max, options).await
    }

    /// Lists the namespaces of `org` that follow `after`, in byte order.
    ///
    /// # Errors
    ///
    /// As [`get`](Self::get).
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn namespaces(
        &self,
        org: &str,
        after: Option<&str>,
        max: usize,
        options: OrgReadOptions,
    ) -> Result<NamespacePage, KvReadError> {
        self.reads.namespaces(org, after, max, options).await
    }

    /// Returns a page of keys across an organisation's namespaces; see
    /// [`Local::scan_org`](crate::kv::Local::scan_org).
    ///
    /// # Errors
    ///
    /// As [`get`](Self::get).
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn scan_org(
        &self,
        org: &str,
        scan: &Scan,
        options: OrgReadOptions,
    ) -> Result<OrgPage, KvReadError> {
        self.reads.scan_org(org, scan, options).await
    }

    /// Pins the newest durable checkpoint of the group of `shard`, for consistent multi-page reads.
    ///
    /// # Errors
    ///
    /// [`ReadError::NoCheckpoint`](quorate_replicator::ReadError::NoCheckpoint) if there is none.
    ///
    /// # Cancel safety
    ///
    /// Cancel safe.
    pub async fn pinned(&self, shard: &ShardKey) -> Result<PinnedKv, KvReadError> {
        Ok(PinnedKv::new(self.session.replicator().pinned(shard).await?))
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
