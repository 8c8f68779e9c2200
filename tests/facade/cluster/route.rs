//! The way from a client to its cluster, which a test can slow down or divert.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use quorate::error::{ProposeError, ReadError};
use quorate::kv::{
    Changes, Got, KvReadError, NamespacePage, OrgPage, OrgReadOptions, Page, ReadOptions, Reads,
    Scan, WaitingQuery,
};
use quorate::plugin::Backend;
use quorate::shard::envelope;
use quorate::testing::Cluster;
use quorate::{Bytes, Decision, Frame, Kv, Session, ShardKey};
use quorate_conformance::fake::{FakeReplicator, Script};
use quorate_shard::state::wire;
use tokio::time::{sleep, timeout};

/// Leads a client to an old cluster, and later to an empty one.
#[derive(Clone, Debug)]
pub(super) struct Route {
    clusters: [Kv; 2],
    pub(super) has_switched: Arc<AtomicBool>,
    /// Whether no outbox is listed, as in a recovered cluster that holds its effects.
    pub(super) is_held: Arc<AtomicBool>,
    /// How long each page of changes or events takes.
    pub(super) delay: Duration,
}

impl Route {
    pub(super) fn new(clusters: [&Cluster; 2]) -> Self {
        let clusters = clusters.map(|it| it.nodes().next().unwrap().kv().clone());
        Self {
            clusters,
            has_switched: Arc::default(),
            is_held: Arc::default(),
            delay: Duration::ZERO,
        }
    }

    pub(super) fn client(&self) -> Kv {
        let session = Session::new(FakeReplicator::new(self.clone())).unwrap();
        Kv::with_reads(Arc::new(session), Arc::new(self.clone()))
    }

    async fn travel(&self, options: ReadOptions) -> Read<()> {
        if !self.delay.is_zero() {
            timeout(options.within, sleep(self.delay)).await.map_err(|_| ReadError::Timeout)?;
        }
        Ok(())
    }

    fn kv(&self) -> &Kv {
        &self.clusters[usize::from(self.has_switched.load(Ordering::Relaxed))]
    }
}

#[async_trait]
impl Script for Route {
    fn inner(&self) -> Option<&dyn Backend> {
        Some(&**self.kv().session().backend())
    }

    async fn propose(&self, frame: Frame, within: Duration) -> Result<Decision, ProposeError> {
        self.kv().session().backend().propose(frame, within).await
    }
}

type Read<T> = Result<T, KvReadError>;

#[async_trait]
impl Reads for Route {
    async fn query(&self, shard: &ShardKey, query: Bytes, options: ReadOptions) -> Read<Bytes> {
        let lists = matches!(envelope::open_op(&query), Ok((wire::OUTBOXES, _)));
        let is_hidden = lists && self.is_held.load(Ordering::Relaxed);
        let kv = if is_hidden { &self.clusters[1] } else { self.kv() };
        kv.reads().query(shard, query, options).await
    }

    async fn waiting_query(
        &self,
        shard: &ShardKey,
        query: &WaitingQuery,
        options: ReadOptions,
    ) -> Read<Bytes> {
        self.travel(options).await?;
        self.kv().reads().waiting_query(shard, query, options).await
    }

    async fn get(&self, shard: &ShardKey, key: &[u8], options: ReadOptions) -> Read<Got> {
        self.kv().get(shard, key, options).await
    }

    async fn scan(&self, _: &ShardKey, _: &Scan, _: ReadOptions) -> Read<Page> {
        unreachable!()
    }

    async fn changes(
        &self,
        shard: &ShardKey,
        from: u64,
        prefix: &[u8],
        max: usize,
        options: ReadOptions,
    ) -> Read<Changes> {
        self.travel(options).await?;
        self.kv().reads().changes(shard, from, prefix, max, options).await
    }

    async fn orgs(&self, _: Option<&str>, _: usize, _: OrgReadOptions) -> Read<Vec<String>> {
        unreachable!()
    }

    async fn namespaces(
        &self,
        _: &str,
        _: Option<&str>,
        _: usize,
        _: OrgReadOptions,
    ) -> Read<NamespacePage> {
        unreachable!()
    }

    async fn scan_org(&self, _: &str, _: &Scan, _: OrgReadOptions) -> Read<OrgPage> {
        unreachable!()
    }
}
