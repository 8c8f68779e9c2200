//! The right that each read needs, and listings without the namespaces that a principal may not
//! read.

use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use bytes::Bytes;
use quorate_replicator::{Consistency, ReadError, Resource, ShardKey};
use quorate_shard::ShardsInternals as _;
use quorate_shard::access::{self, Right};
use quorate_shard::kv::{
    Applied, Changes, Got, KvReadError, Local, LongPoll, NamespacePage, OrgPage, OrgReadOptions,
    Page, ReadOptions, Reads, Scan, WaitingQuery,
};
use quorate_shard::limits::PAGE_KEYS_MAX;
use quorate_shard::state::wire;
use tokio::time::Instant;

use super::rights::{Need, Rights, refused};

/// The reads of one principal.
#[derive(Debug)]
pub(crate) struct AuthorizedReads {
    rights: Arc<Rights>,
    local: Local,
}

#[async_trait]
#[deny(clippy::missing_trait_methods)]
impl Reads for AuthorizedReads {
    fn applied(&self) -> Option<&Applied> {
        None
    }

    async fn get(
        &self,
        shard: &ShardKey,
        key: &[u8],
        options: ReadOptions,
    ) -> Result<Got, KvReadError> {
        let read = self.rights.applied.get(shard, key, options);
        self.rights.around(need_of_get(shard, key), options.within, read).await
    }

    async fn scan(
        &self,
        shard: &ShardKey,
        scan: &Scan,
        options: ReadOptions,
    ) -> Result<Page, KvReadError> {
        let read = self.rights.applied.scan(shard, scan, options);
        self.rights.around(Need::Namespace(Right::Read, shard), options.within, read).await
    }

    async fn changes(
        &self,
        shard: &ShardKey,
        from: u64,
        prefix: &[u8],
        max: usize,
        options: ReadOptions,
    ) -> Result<Changes, KvReadError> {
        let read = self.rights.applied.changes(shard, from, prefix, max, options);
        self.rights.around(Need::Namespace(Right::Watch, shard), options.within, read).await
    }

    async fn next_changes(
        &self,
        shard: &ShardKey,
        poll: &LongPoll,
        options: ReadOptions,
    ) -> Result<Changes, KvReadError> {
        let read = self.rights.applied.next_changes(shard, poll, options);
        self.long_poll(Need::Namespace(Right::Watch, shard), options.within, read).await
    }

    async fn query(
        &self,
        shard: &ShardKey,
        query: Bytes,
        options: ReadOptions,
    ) -> Result<Bytes, KvReadError> {
        let need = need_of_query(shard, &query);
        let read = async {
            match self.is_slow(shard, &query).await {
                true => Box::pin(self.slow_query(shard, query, options)).await,
                false => self.rights.applied.query(shard, query, options).await,
            }
        };
        self.rights.around(need, options.within, read).await
    }

    async fn waiting_query(
        &self,
        shard: &ShardKey,
        query: &WaitingQuery,
        options: ReadOptions,
    ) -> Result<Bytes, KvReadError> {
        let read = async {
            match self.is_slow(shard, &query.query).await {
                true => Box::pin(self.slow_query(shard, query.query.clone(), options)).await,
                false => self.rights.applied.waiting_query(shard, query, options).await,
            }
        };
        self.long_poll(need_of_query(shard, &query.query), options.within, read).await
    }

    async fn orgs(
        &self,
        after: Option<&str>,
        max: usize,
        options: OrgReadOptions,
    ) -> Result<Vec<String>, KvReadError> {
        let read = self.readable_orgs(after, max, options.clone());
        self.across(Need::Any(Right::Read), &options, read).await
    }

    async fn namespaces(
        &self,
        org: &str,
        after: Option<&str>,
        max: usize,
        options: OrgReadOptions,
    ) -> Result<NamespacePage, KvReadError> {
        let budget = Budget::new(options.within);
        let read = self.readable_namespaces(org, after, max, options.clone(), &budget);
        self.across(Need::AnyOfOrg(Right::Read, org), &options, read).await
    }

    /// Not filtered: an export that silently lacks namespaces would pass for complete.
    async fn scan_org(
        &self,
        org: &str,
        scan: &Scan,
        options: OrgReadOptions,
    ) -> Result<OrgPage, KvReadError> {
        let read = self.rights.applied.scan_org(org, scan, options.clone());
        self.across(Need::AllOfOrg(Right::Read, org), &options, read).await
    }
}

impl AuthorizedReads {
    pub(super) fn new(rights: Arc<Rights>) -> Self {
        Self { local: rights.shards.kv(), rights }
    }

    async fn is_slow(&self, shard: &ShardKey, query: &[u8]) -> bool {
        self.rights.shards.occupancy().until_free(Some(shard)).await;
        self.rights.shards.is_slow_query(shard, query)
    }

    /// Runs a query on a thread of its own, after the principal's earlier ones.
    async fn slow_query(
        &self,
        shard: &ShardKey,
        query: Bytes,
        options: ReadOptions,
    ) -> Result<Bytes, KvReadError> {
        let Rights { account, applied, shards, .. } = &*self.rights;
        // The empty key cannot exist, so this only passes the barrier.
        applied.get(shard, b"", options).await?;
        let turn = account.slow_query.take(1, options.within).await;
        let turn = turn.ok_or(ReadError::Overloaded { resource: Resource::Reads, limit: 1 })?;
        // Yield, so that reads which the previous slow query has blocked run first.
        tokio::task::yield_now().await;
        let (held, shards, shard) =
            ((shards.occupancy().occupy(shard), turn), shards.clone(), shard.clone());
        let answer = tokio::task::spawn_blocking(move || (shards.query(&shard, &query), held).0);
        Ok(answer.await.unwrap_or(Err(ReadError::Closed))?)
    }

    /// Returns whether a get needs only a barrier in the group of `shard`, as far as is known.
    pub(crate) fn needs_only_barrier(&self, shard: &ShardKey) -> bool {
        let shards = &self.rights.shards;
        shard.address().is_none() && !shards.has_moved(shard) && !shards.occupancy().has(shard)
    }

    /// Waits for a linearizable barrier, which many gets in the group of `shard` can share.
    pub(crate) async fn barrier(&self, shard: &ShardKey, within: Duration) -> Barrier {
        let level = Consistency::Linearizable;
        Barrier(self.rights.backend.read_barrier(shard, level, within).await.map(drop))
    }

    /// Reads a key after a barrier in its group, which has also made the rules current.
    pub(crate) fn get_after(
        &self,
        barrier: &Barrier,
        shard: &ShardKey,
        key: &[u8],
    ) -> Result<Got, KvReadError> {
        let check = || self.rights.check(need_of_get(shard, key)).map_err(refused);
        check()?;
        barrier.0.clone()?;
        let got = self.local.get(shard, key);
        check()?;
        Ok(got?)
    }

    /// Runs a read that may wait for longer than the rules may be stale.
    async fn long_poll<T>(
        &self,
        need: Need<'_>,
        within: Duration,
        read: impl Future<Output = Result<T, KvReadError>>,
    ) -> Result<T, KvReadError> {
        let answer = self.rights.around(need, within, read).await?;
        self.rights.confirm(need, within).await?;
        Ok(answer)
    }

    /// Runs a read across namespaces. Its minimum revisions could probe forbidden ones.
    async fn across<T>(
        &self,
        need: Need<'_>,
        options: &OrgReadOptions,
        read: impl Future<Output = Result<T, KvReadError>>,
    ) -> Result<T, KvReadError> {
        let check_revisions = || {
            let mut shards = options.at_least.iter().map(|(shard, _)| shard);
            shards.try_for_each(|shard| self.rights.check(Need::Revision(shard))).map_err(refused)
        };
        let checked_read = async {
            check_revisions()?;
            let answer = read.await;
            check_revisions()?;
            answer
        };
        self.rights.around(need, options.within, checked_read).await
    }

    /// Lists the organisations in which the principal may read a namespace that exists.
    async fn readable_orgs(
        &self,
        after: Option<&str>,
        max: usize,
        options: OrgReadOptions,
    ) -> Result<Vec<String>, KvReadError> {
        let (max, budget) = (max.clamp(1, PAGE_KEYS_MAX), Budget::new(options.within));
        let mut page = self.rights.applied.orgs(after, max, options).await?;
        let (mut readable, mut has_more) = (Vec::new(), page.len() == max);
        loop {
            for org in &page {
                if readable.len() < max && self.is_org_readable(org, &budget).await? {
                    readable.push(org.clone());
                }
            }
            if readable.len() == max || !has_more {
                return Ok(readable);
            }
            budget.pause().await?;
            let (last, local) = (page.pop(), OrgReadOptions::local());
            page = self.rights.applied.orgs(last.as_deref(), PAGE_KEYS_MAX, local).await?;
            has_more = page.len() == PAGE_KEYS_MAX;
        }
    }

    async fn is_org_readable(&self, org: &str, budget: &Budget) -> Result<bool, KvReadError> {
        if self.rights.check(Need::AllOfOrg(Right::Read, org)).is_ok() {
            return Ok(true);
        }
        if self.rights.check(Need::AnyOfOrg(Right::Read, org)).is_err() {
            return Ok(false);
        }
        let first = self.readable_namespaces(org, None, 1, OrgReadOptions::local(), budget).await?;
        Ok(!first.namespaces.is_empty())
    }

    /// Lists the namespaces that the principal may read. The page is filled up, so that neither its
    /// length nor its `next` depends on the others.
    async fn readable_namespaces(
        &self,
        org: &str,
        after: Option<&str>,
        max: usize,
        options: OrgReadOptions,
        budget: &Budget,
    ) -> Result<NamespacePage, KvReadError> {
        let max = max.clamp(1, PAGE_KEYS_MAX);
        let may_read = |shard: &ShardKey| self.rights.check(Need::Namespace(Right::Read, shard));
        let mut page = self.rights.applied.namespaces(org, after, max, options).await?;
        page.namespaces.retain(|it| may_read(&it.shard).is_ok());
        while page.namespaces.len() < max
            && let Some(last) = page.next
        {
            budget.pause().await?;
            let local = OrgReadOptions::local();
            let more =
                self.rights.applied.namespaces(org, Some(&last), PAGE_KEYS_MAX, local).await?;
            let readable = more.namespaces.into_iter().filter(|it| may_read(&it.shard).is_ok());
            page.namespaces.extend(readable);
            page.next = more.next;
        }
        page.namespaces.truncate(max);
        page.next = page.namespaces.get(max - 1).map(|last| last.shard.namespace().into());
        Ok(page)
    }
}

/// The outcome of [`AuthorizedReads::barrier`].
pub(crate) struct Barrier(Result<(), ReadError>);

fn need_of_get<'a>(shard: &'a ShardKey, key: &[u8]) -> Need<'a> {
    // A watch reads the empty key, which cannot exist, to learn the revision.
    if key.is_empty() { Need::Revision(shard) } else { Need::Namespace(Right::Read, shard) }
}

fn need_of_query<'a>(shard: &'a ShardKey, query: &[u8]) -> Need<'a> {
    if access::is_policy_query(query) || quorate_shard::is_survey(query) {
        Need::ClusterAdmin(shard)
    } else if quorate_shard::is_revocations_query(query) {
        Need::Position(shard)
    } else if wire::lists_namespaces(query) {
        Need::Whole(shard)
    } else {
        Need::Namespace(Right::Read, shard)
    }
}

/// Bounds a listing that may have to skip millions of names.
struct Budget {
    began: Instant,
    within: Duration,
}

impl Budget {
    fn new(within: Duration) -> Self {
        Self { began: Instant::now(), within }
    }

    /// Lets other tasks run, and fails once the time is up.
    async fn pause(&self) -> Result<(), ReadError> {
        tokio::task::yield_now().await;
        if self.began.elapsed() > self.within { Err(ReadError::Timeout) } else { Ok(()) }
    }
}
