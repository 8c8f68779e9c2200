//! A client's runner lives through a recovery of its cluster, or through a new start without data.

use std::future::ready;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use quorate::kv::{
    Changes, Got, KvReadError, NamespacePage, OrgPage, OrgReadOptions, Page, ReadOptions, Reads,
    Scan,
};
use quorate::shard::envelope;
use quorate::state::{Effect, wire};
use quorate::testing::Cluster;
use quorate::{Bytes, Decision, Frame, Kv, ProposeError, Replicator, Session, ShardKey};
use quorate_conformance::fake::{FakeReplicator, Script};
use tokio::sync::mpsc;
use tokio::time::sleep;

use super::{Command, Jobs, MINUTE, await_reports, jobs, nodes, reporting, run, start, tenant};

/// Leads a client to an old cluster, and later to an empty one.
#[derive(Clone, Debug)]
struct Route {
    clusters: [Kv; 2],
    has_switched: Arc<AtomicBool>,
    /// Whether no outbox is listed, as in a recovered cluster that holds its effects.
    is_held: Arc<AtomicBool>,
}

impl Route {
    fn new(clusters: &[Cluster; 2]) -> Self {
        let clusters = clusters.each_ref().map(|it| nodes::<1>(it)[0].kv().clone());
        Self { clusters, has_switched: Arc::default(), is_held: Arc::default() }
    }

    fn client(&self) -> Kv {
        let session = Session::new(FakeReplicator::new(self.clone())).unwrap();
        Kv::with_reads(Arc::new(session), Arc::new(self.clone()))
    }

    fn kv(&self) -> &Kv {
        &self.clusters[usize::from(self.has_switched.load(Ordering::Relaxed))]
    }
}

#[async_trait]
impl Script for Route {
    fn inner(&self) -> Option<&dyn Replicator> {
        Some(&**self.kv().session().replicator())
    }

    async fn propose(&self, frame: Frame, within: Duration) -> Result<Decision, ProposeError> {
        self.kv().session().replicator().propose(frame, within).await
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

    async fn get(&self, _: &ShardKey, _: &[u8], _: ReadOptions) -> Read<Got> {
        unreachable!()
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

/// Returns two clusters. The first one refuses the commands of handlers.
async fn clusters() -> [Cluster; 2] {
    let builder = || Cluster::builder("raft", 1).register::<Jobs>();
    let older = builder().configure(|config| config.node.protocol_max = 5);
    [start(older).await, start(builder()).await]
}

#[tokio::test(start_paused = true)]
async fn effect_that_has_failed_is_not_retried_while_it_is_held() {
    let (clusters, (sender, mut calls)) = (clusters().await, mpsc::unbounded_channel());
    let ([node], route) = (nodes(&clusters[0]), Route::new(&clusters));
    jobs(node, &tenant(true)).propose(Command::Start(1)).await.unwrap();
    run(&route.client(), move |it: Effect<u32>| {
        sender.send(it.value).unwrap();
        ready(Err::<(), _>("down"))
    });
    calls.recv().await.unwrap();
    route.is_held.store(true, Ordering::Relaxed);
    sleep(MINUTE).await;
    assert_eq!(calls.len(), 0);
    route.is_held.store(false, Ordering::Relaxed);
    sleep(MINUTE).await;
    assert_eq!(calls.try_recv(), Ok(1));
}

#[tokio::test(start_paused = true)]
async fn pending_removal_covers_no_effect_of_a_new_history() {
    let (clusters, (handler, mut calls), own) = (clusters().await, reporting(), tenant(true));
    let ([old], [new], route) = (nodes(&clusters[0]), nodes(&clusters[1]), Route::new(&clusters));
    // The effect of the old history gets a higher id than those of the new one.
    for count in [0; 100].into_iter().chain([1]) {
        jobs(old, &own).propose(Command::Start(count)).await.unwrap();
    }
    jobs(new, &own).propose(Command::Start(2)).await.unwrap();
    run(&route.client(), handler);
    calls.recv().await.unwrap();
    sleep(MINUTE).await;
    route.has_switched.store(true, Ordering::Relaxed);
    await_reports(new, &own, 2).await;
}
