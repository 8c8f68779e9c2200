//! Reads with a chosen consistency, from local or remote state.

use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Poll;
use std::time::{Duration, Instant};

use async_trait::async_trait;
use bytes::Bytes;
use quorate_replicator::application::Reading;
use quorate_replicator::limits::DEFAULT_TIMEOUT;
use quorate_replicator::{Backend, BackendExt, Consistency, ReadError, ShardKey};
use serde::{Deserialize, Serialize};

use crate::access::Denial;
use crate::client::kv::joined::Joined;
use crate::group::group_query;
use crate::kv::{Changes, Got, Local, LongPoll, NamespacePage, OrgPage, Page, Scan, WaitingQuery};
use crate::limits::PAGE_KEYS_MAX;
use crate::shards::ShardsInternals as _;
use crate::state::reads::reads_value;
use crate::{Refusal, Shards};

/// Maximum number of concurrent barriers in a read across groups.
const BARRIERS_MAX: usize = 64;

/// How often a read waits for this node to catch up with a move. Only a further move during the
/// same read needs a second wait.
const CATCH_UPS_MAX: usize = 8;

/// How fresh a read of one namespace must be.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ReadOptions {
    /// The consistency level. Defaults to linearizable.
    pub consistency: Consistency,
    /// The minimum revision of the namespace, or 0 for none. Use it to read a write that another
    /// node acknowledged.
    pub at_least: u64,
    /// How long to wait. Defaults to ten seconds.
    pub within: Duration,
    /// Whether the caller compares the encoded answers of several nodes. A node then sorts the hash
    /// tables in the answer of a replicated type. Clients need not set this.
    #[serde(skip)]
    pub is_compared: bool,
}

impl Default for ReadOptions {
    fn default() -> Self {
        Self {
            consistency: Consistency::Linearizable,
            at_least: 0,
            within: DEFAULT_TIMEOUT,
            is_compared: false,
        }
    }
}

impl ReadOptions {
    /// Returns options that read this node's applied state without a barrier.
    pub fn local() -> Self {
        Self::default().consistency(Consistency::Local)
    }

    /// Sets the consistency.
    #[must_use]
    pub fn consistency(mut self, consistency: Consistency) -> Self {
        self.consistency = consistency;
        self
    }

    /// Sets the revision that must be reached.
    #[must_use]
    pub fn at_least(mut self, revision: u64) -> Self {
        self.at_least = revision;
        self
    }

    /// Sets how long to wait.
    #[must_use]
    pub fn within(mut self, within: Duration) -> Self {
        self.within = within;
        self
    }
}

/// How fresh a read over the namespaces of an organisation must be.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[non_exhaustive]
pub struct OrgReadOptions {
    /// The consistency level for every group. Defaults to linearizable.
    pub consistency: Consistency,
    /// These namespaces must have reached these revisions.
    pub at_least: Vec<(ShardKey, u64)>,
    /// How long to wait. Defaults to ten seconds.
    pub within: Duration,
}

impl Default for OrgReadOptions {
    fn default() -> Self {
        Self {
            consistency: Consistency::Linearizable,
            at_least: Vec::new(),
            within: DEFAULT_TIMEOUT,
        }
    }
}

impl OrgReadOptions {
    /// Returns options that read this node's applied state without a barrier.
    pub fn local() -> Self {
        Self::default().consistency(Consistency::Local)
    }

    /// Sets the consistency.
    #[must_use]
    pub fn consistency(mut self, consistency: Consistency) -> Self {
        self.consistency = consistency;
        self
    }

    /// Adds a minimum revision for a namespace.
    #[must_use]
    pub fn at_least(mut self, shard: ShardKey, revision: u64) -> Self {
        self.at_least.push((shard, revision));
        self
    }

    /// Sets how long to wait.
    #[must_use]
    pub fn within(mut self, within: Duration) -> Self {
        self.within = within;
        self
    }
}

/// Why a read was not served. It had no effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error, Serialize, Deserialize)]
#[non_exhaustive]
pub enum KvReadError {
    /// This node could not serve the read.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The namespace has not reached the requested revision.
    #[error(
        "shard {shard} is at revision {revision}, but revision {at_least} was requested; is it \
         from another cluster?"
    )]
    NotReached {
        /// The namespace.
        shard: ShardKey,
        /// The requested revision.
        at_least: u64,
        /// The namespace's revision after a linearizable barrier.
        revision: u64,
    },
    /// The extension refused the query.
    #[error(transparent)]
    Refused(Refusal),
    /// The reply to the query is invalid.
    #[error("the answer cannot be read: {problem}")]
    Answer {
        /// The problem with the reply.
        problem: String,
    },
}

impl KvReadError {
    /// Returns whether the node refused a query of a kind that it does not know, as older releases
    /// do.
    pub const fn is_unknown_query(&self) -> bool {
        matches!(self, Self::Refused(Refusal::UnknownKind { .. }))
    }

    /// Returns the denial, if the [access policy](crate::access) refused the read.
    pub fn denial(&self) -> Option<Denial> {
        match self {
            Self::Refused(refusal) => refusal.denial(),
            _ => None,
        }
    }
}

/// The read backend of a [`Kv`](crate::Kv): the state in this process, or a remote node.
///
/// See the [`Kv`](crate::Kv) methods of the same names.
///
/// # Errors
///
/// All methods fail, without side effects, if freshness cannot be confirmed in time.
///
/// # Cancel safety
///
/// All are cancel safe.
#[async_trait]
#[allow(missing_docs, reason = "the methods are documented on `Kv`")]
pub trait Reads: fmt::Debug + Send + Sync + 'static {
    async fn get(
        &self,
        shard: &ShardKey,
        key: &[u8],
        options: ReadOptions,
    ) -> Result<Got, KvReadError>;

    async fn scan(
        &self,
        shard: &ShardKey,
        scan: &Scan,
        options: ReadOptions,
    ) -> Result<Page, KvReadError>;

    async fn changes(
        &self,
        shard: &ShardKey,
        from: u64,
        prefix: &[u8],
        max: usize,
        options: ReadOptions,
    ) -> Result<Changes, KvReadError>;

    /// Returns a page of changes, like `changes`, but waits for them if there are none yet.
    ///
    /// The page may be empty at any time. `options` applies before the wait. The default
    /// implementation pauses briefly, and then reads.
    async fn next_changes(
        &self,
        shard: &ShardKey,
        poll: &LongPoll,
        options: ReadOptions,
    ) -> Result<Changes, KvReadError> {
        poll.pause().await;
        self.changes(shard, poll.from, &poll.prefix, PAGE_KEYS_MAX, options).await
    }

    /// The query and its reply are encoded as for [`Shards::query`](crate::Shards::query).
    async fn query(
        &self,
        shard: &ShardKey,
        query: Bytes,
        options: ReadOptions,
    ) -> Result<Bytes, KvReadError>;

    /// Like `query`, but waits first if the extension has nothing new to report.
    ///
    /// `options` applies before the wait. The default implementation pauses briefly, and then
    /// queries.
    async fn waiting_query(
        &self,
        shard: &ShardKey,
        query: &WaitingQuery,
        options: ReadOptions,
    ) -> Result<Bytes, KvReadError> {
        query.pause().await;
        self.query(shard, query.query.clone(), options).await
    }

    /// Returns the reader of the state in this process, if there is one and the caller may read all
    /// of it. Replicated types read their values in place through it.
    #[doc(hidden)]
    fn applied(&self) -> Option<&Applied> {
        None
    }

    async fn orgs(
        &self,
        after: Option<&str>,
        max: usize,
        options: OrgReadOptions,
    ) -> Result<Vec<String>, KvReadError>;

    async fn namespaces(
        &self,
        org: &str,
        after: Option<&str>,
        max: usize,
        options: OrgReadOptions,
    ) -> Result<NamespacePage, KvReadError>;

    async fn scan_org(
        &self,
        org: &str,
        scan: &Scan,
        options: OrgReadOptions,
    ) -> Result<OrgPage, KvReadError>;
}

/// Reads the applied state in this process, after a read barrier if needed.
#[derive(Clone, Debug)]
pub struct Applied {
    backend: Arc<dyn Backend>,
    local: Local,
    joined: Joined,
}

#[async_trait]
impl Reads for Applied {
    fn applied(&self) -> Option<&Applied> {
        Some(self)
    }

    async fn get(
        &self,
        shard: &ShardKey,
        key: &[u8],
        options: ReadOptions,
    ) -> Result<Got, KvReadError> {
        let left = self.refresh(shard, options).await?;
        self.read(Some(shard), left, || self.local.get(shard, key)).await
    }

    async fn scan(
        &self,
        shard: &ShardKey,
        scan: &Scan,
        options: ReadOptions,
    ) -> Result<Page, KvReadError> {
        let left = self.refresh(shard, options).await?;
        self.read(Some(shard), left, || self.local.scan(shard, scan)).await
    }

    async fn changes(
        &self,
        shard: &ShardKey,
        from: u64,
        prefix: &[u8],
        max: usize,
        options: ReadOptions,
    ) -> Result<Changes, KvReadError> {
        let left = self.refresh(shard, options).await?;
        self.read(Some(shard), left, || self.local.changes(shard, from, prefix, max)).await
    }

    async fn next_changes(
        &self,
        shard: &ShardKey,
        poll: &LongPoll,
        options: ReadOptions,
    ) -> Result<Changes, KvReadError> {
        let left = self.refresh(shard, options).await?;
        let LongPoll { from, prefix, wait, sleep } = poll;
        if !wait.is_zero() {
            match self.local.next_changes(shard, *from, prefix, sleep(*wait)).await {
                Err(ReadError::Moving { .. }) => {}
                changes => return Ok(changes?),
            }
        }
        let changes = || self.local.changes(shard, *from, prefix, PAGE_KEYS_MAX);
        self.read(Some(shard), left, changes).await
    }

    async fn query(
        &self,
        shard: &ShardKey,
        query: Bytes,
        options: ReadOptions,
    ) -> Result<Bytes, KvReadError> {
        let left = self.refresh(shard, options).await?;
        if reads_value(&query) {
            self.read(Some(shard), left, || self.local.revision(shard)).await?;
            return Ok(Box::pin(self.local.slow_query(shard, query, options.is_compared)).await?);
        }
        let answer = || {
            if !group_query::is_query(&query) {
                return self.local.query(shard, &query);
            }
            let backend = &*self.backend;
            Ok(group_query::answer(self.local.shards.log_time(shard, backend)?, backend))
        };
        self.read(Some(shard), left, answer).await
    }

    async fn waiting_query(
        &self,
        shard: &ShardKey,
        query: &WaitingQuery,
        options: ReadOptions,
    ) -> Result<Bytes, KvReadError> {
        if reads_value(&query.query) {
            return self.query(shard, query.query.clone(), options).await;
        }
        let left = self.refresh(shard, options).await?;
        let WaitingQuery { query, wait, sleep } = query;
        if !wait.is_zero() {
            match self.local.waiting_query(shard, query, sleep(*wait)).await {
                Err(ReadError::Moving { .. }) => {}
                answer => return Ok(answer?),
            }
        }
        self.read(Some(shard), left, || self.local.query(shard, query)).await
    }

    async fn orgs(
        &self,
        after: Option<&str>,
        max: usize,
        options: OrgReadOptions,
    ) -> Result<Vec<String>, KvReadError> {
        self.refresh_all(options).await?;
        Ok(self.local.orgs(after, max.clamp(1, PAGE_KEYS_MAX)))
    }

    async fn namespaces(
        &self,
        org: &str,
        after: Option<&str>,
        max: usize,
        options: OrgReadOptions,
    ) -> Result<NamespacePage, KvReadError> {
        let within = self.refresh_all(options).await?;
        self.read(None, within, || self.local.namespaces(org, after, max)).await
    }

    async fn scan_org(
        &self,
        org: &str,
        scan: &Scan,
        options: OrgReadOptions,
    ) -> Result<OrgPage, KvReadError> {
        let within = self.refresh_all(options).await?;
        self.read(None, within, || self.local.scan_org(org, scan)).await
    }
}

impl Applied {
    /// Creates a reader. `shards` must belong to the machine that `backend` was opened with.
    pub fn new(backend: Arc<dyn Backend>, shards: &Shards) -> Self {
        Self { backend, local: shards.kv(), joined: Joined::default() }
    }

    /// Returns the shards, once the namespace is as fresh as `options` requires.
    #[doc(hidden)]
    pub async fn refreshed(
        &self,
        shard: &ShardKey,
        options: ReadOptions,
    ) -> Result<(&Shards, Reading), KvReadError> {
        let left = self.refresh(shard, options).await?;
        self.read(Some(shard), left, || self.local.revision(shard)).await?;
        let gate = Arc::clone(&self.local.shards.world_of(shard)?.read_gate);
        Ok((&self.local.shards, gate.read().await))
    }

    /// Calls `read`, and again after a barrier if this node lags behind a move. The barrier is for
    /// `shard`, or for all groups.
    async fn read<T>(
        &self,
        shard: Option<&ShardKey>,
        within: Duration,
        read: impl Fn() -> Result<T, ReadError>,
    ) -> Result<T, KvReadError> {
        let mut deadline = None;
        for _ in 0..CATCH_UPS_MAX {
            self.local.shards.occupancy().until_free(shard).await;
            match read() {
                Err(ReadError::Moving { .. }) => {}
                result => return Ok(result?),
            }
            let level = Consistency::Linearizable;
            let deadline = *deadline.get_or_insert_with(|| self.backend.now().checked_add(within));
            match shard {
                Some(shard) => {
                    self.backend.read_barrier(shard, level, self.left(deadline)).await.map(drop)?
                }
                None => Box::pin(self.barrier_all(level, deadline)).await?,
            }
        }
        Ok(read()?)
    }

    /// Waits until the applied state is as fresh as `options` requires. Returns the time left.
    ///
    /// `options` can ask for a consistency level, and for a minimum revision of the namespace.
    async fn refresh(
        &self,
        shard: &ShardKey,
        options: ReadOptions,
    ) -> Result<Duration, KvReadError> {
        let ReadOptions { consistency, at_least, within, .. } = options;
        self.cooperate(consistency).await;
        // Fast path: most local reads require no minimum revision, so they need not read the clock
        // or the shard's revision.
        if at_least == 0 && consistency == Consistency::Local {
            // Fail if this node has not joined the namespace's group yet.
            self.joined.check(&*self.backend, Some(shard))?;
            return Ok(within);
        }
        let deadline = self.backend.now().checked_add(within);
        if consistency != Consistency::Local {
            self.backend.read_barrier(shard, consistency, within).await?;
        }
        if at_least > 0 {
            self.reach(shard, at_least, deadline).await?;
        }
        Ok(self.left(deadline))
    }

    /// Keeps a loop of local reads from starving the other tasks of its thread, as a barrier does.
    async fn cooperate(&self, consistency: Consistency) {
        if consistency == Consistency::Local {
            poll_fn(|context| self.backend.poll_budget(context)).await;
        }
    }

    /// Waits until this node has applied revision `at_least` of the namespace. Fails with
    /// `NotReached` if the cluster has no such revision yet.
    async fn reach(
        &self,
        shard: &ShardKey,
        at_least: u64,
        deadline: Option<Instant>,
    ) -> Result<(), KvReadError> {
        // A slow batch or query may hold the namespace's lock. Wait for it without blocking the
        // thread.
        self.local.shards.occupancy().until_free(Some(shard)).await;
        // Ignore an error for now: the read after the barrier retries or reports it.
        if self.local.has_reached(shard, at_least).unwrap_or(false) {
            return Ok(());
        }
        // A linearizable barrier covers every acknowledged revision. Waiting longer would only help
        // a caller that guessed a future one.
        let left = self.left(deadline);
        let backend = &self.backend;
        backend.read_barrier(shard, Consistency::Linearizable, left).await?;
        if !self
            .read(Some(shard), self.left(deadline), || self.local.has_reached(shard, at_least))
            .await?
        {
            let revision = self.local.revision(shard)?;
            return Err(KvReadError::NotReached { shard: shard.clone(), at_least, revision });
        }
        Ok(())
    }

    /// Like [`refresh`](Self::refresh), for all groups.
    async fn refresh_all(&self, options: OrgReadOptions) -> Result<Duration, KvReadError> {
        let OrgReadOptions { consistency, at_least, within } = options;
        self.cooperate(consistency).await;
        let deadline = self.backend.now().checked_add(within);
        if consistency != Consistency::Local {
            self.barrier_all(consistency, deadline).await?;
        }
        for (shard, revision) in &at_least {
            self.reach(shard, *revision, deadline).await?;
        }
        if consistency == Consistency::Local {
            self.joined.check(&*self.backend, None)?;
        }
        Ok(self.left(deadline))
    }

    /// Runs a barrier in each group, since an organisation's namespaces may be in any.
    async fn barrier_all(
        &self,
        level: Consistency,
        deadline: Option<Instant>,
    ) -> Result<(), ReadError> {
        for shards in self.backend.shard_of_each_active_group().chunks(BARRIERS_MAX) {
            let left = self.left(deadline);
            let barrier = |shard| self.backend.read_barrier(shard, level, left);
            all(shards.iter().map(barrier).collect()).await?;
        }
        Ok(())
    }

    /// Returns the time until `deadline`. `None` stands for a deadline that overflowed the clock.
    fn left(&self, deadline: Option<Instant>) -> Duration {
        deadline.map_or(Duration::MAX, |at| at.saturating_duration_since(self.backend.now()))
    }
}

/// Awaits all futures concurrently, and returns early on the first error.
async fn all<T, E>(mut waiting: Vec<impl Future<Output = Result<T, E>> + Unpin>) -> Result<(), E> {
    poll_fn(|context| {
        let mut failed = None;
        waiting.retain_mut(|one| match Pin::new(one).poll(context) {
            Poll::Ready(answer) => {
                failed = failed.take().or_else(|| answer.err());
                false
            }
            Poll::Pending => true,
        });
        match failed {
            Some(error) => Poll::Ready(Err(error)),
            None if waiting.is_empty() => Poll::Ready(Ok(())),
            None => Poll::Pending,
        }
    })
    .await
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::pin::pin;
    use std::task::{Context, Waker};

    use super::*;

    /// Sequential barriers would add up their latencies in a read across many groups.
    #[test]
    fn groups_are_waited_for_at_the_same_time() {
        let mut context = Context::from_waker(Waker::noop());
        let polled = Cell::new(0);
        // Each future becomes ready only after both were polled.
        let one = |_| {
            poll_fn(|_| match polled.replace(polled.get() + 1) {
                0 | 1 => Poll::Pending,
                _ => Poll::Ready(Ok::<_, &str>(())),
            })
        };
        let mut both = pin!(all((0..2).map(one).collect()));
        assert_eq!(both.as_mut().poll(&mut context), Poll::Pending);
        assert_eq!(both.as_mut().poll(&mut context), Poll::Ready(Ok(())));

        let one = |fails| {
            poll_fn(move |_| if fails { Poll::Ready(Err::<(), _>("no")) } else { Poll::Pending })
        };
        let mut one_fails = pin!(all([false, true].map(one).into()));
        assert_eq!(one_fails.as_mut().poll(&mut context), Poll::Ready(Err("no")));
    }
}
