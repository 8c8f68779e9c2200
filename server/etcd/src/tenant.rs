//! The key space of one principal, as the services of the gateway reach it.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use parking_lot::Mutex;
use quorate::access::Right;
use quorate::config::EtcdConfig;
use quorate::kv::{KvError, ReadOptions};
use quorate::plugin::Authorizer;
use quorate::shard::Refusal;
use quorate::status::ProblemKind;
use quorate::{ClusterId, Kv, Node, ShardKey};
use quorate_client::account::{Account, Share};
use quorate_services::etcd::protocol::{self, Failure, Summary};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::{Instant, sleep};
use tonic::{Code, Status};

use crate::errors::{self, DENIED};
use crate::messages::Header;
use crate::stats::Stats;
use crate::unfinished_imports::Closed;

/// How long a request waits for the cluster. It outlasts an election, and etcd's own limit.
pub(crate) const WITHIN: Duration = Duration::from_secs(10);

/// A response up to this size is *small*. No large one delays it.
pub(crate) const SMALL_BYTES_MAX: usize = 32 << 10;

/// The most bytes of a page of keys or events, which a stream reserves before it reads one.
pub(crate) const PAGE_BYTES_MAX: usize = 4 << 20;

/// Minimum pause before retrying an operation that was refused because its batch had used up its
/// work budget.
const BUSY_PAUSE: Duration = Duration::from_millis(1);

/// What the tenants of a gateway share.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) config: EtcdConfig,
    pub(crate) stats: Arc<Stats>,
    /// `None` beside a client.
    pub(crate) node: Option<Arc<Node>>,
    /// Whether the node may still be replaying its log, and so lack what it has shown before.
    pub(crate) is_starting: Arc<AtomicBool>,
    /// `None` for a single node in memory.
    pub(crate) cluster: Option<ClusterId>,
    /// Why each task in the background has failed the last time.
    pub(crate) failures: Mutex<BTreeMap<String, String>>,
    pub(crate) closed: Arc<Closed>,
}

impl Shared {
    /// Records the outcome of a background task. Ignores `Unavailable`, because the node already
    /// reports that it is unavailable.
    pub(crate) fn report(&self, task: &str, failure: Option<&Status>) {
        let mut all = self.failures.lock();
        match failure.filter(|status| status.code() != Code::Unavailable) {
            None => drop(all.remove(task)),
            Some(status) => {
                let message = format!("the etcd API cannot {task}: {}", status.message());
                if all.insert(task.into(), message.clone()).is_none() {
                    tracing::warn!("{message}");
                }
            }
        }
        if let Some(node) = &self.node {
            node.report_problem(ProblemKind::EtcdTaskFailing, all.values().next().cloned());
        }
    }
}

#[derive(Debug)]
pub(crate) struct Tenant {
    pub(crate) shared: Arc<Shared>,
    pub(crate) kv: Kv,
    pub(crate) shard: ShardKey,
    /// `None` beside a client, whose rights the nodes check.
    pub(crate) authorizer: Option<Authorizer>,
    pub(crate) account: Arc<Account>,
    /// Whether a write of the principal has succeeded.
    pub(crate) has_written: AtomicBool,
    header: Header,
    /// Whether a read has succeeded. The node has then caught up with this key space.
    has_read: AtomicBool,
}

impl Tenant {
    pub(crate) fn new(
        shared: Arc<Shared>,
        kv: Kv,
        shard: ShardKey,
        authorizer: Option<Authorizer>,
    ) -> Self {
        let cluster = shared.cluster.map(ClusterId::bytes).unwrap_or_default();
        let header = Header {
            cluster_id: u64::from(crc32fast::hash(&[&cluster, shard.as_str().as_bytes()].concat()))
                + 1,
            member_id: kv.session().backend().status().node.number(),
            revision: 0,
            // A move or a driver switch lowers the real term, which Patroni takes for a stale node.
            raft_term: 1,
        };
        let (has_written, has_read) = Default::default();
        let account = authorizer.as_ref().map(|it| Arc::clone(it.account())).unwrap_or_default();
        Self { shared, kv, shard, authorizer, account, has_written, header, has_read }
    }

    pub(crate) fn header(&self, revision: i64) -> Option<Header> {
        Some(Header { revision, ..self.header })
    }

    /// Reserves memory for a large response in `share`; a small one needs none. Returns `false` if
    /// the account has too little free memory now.
    pub(crate) fn try_cover(&self, share: &mut Share, bytes: usize) -> bool {
        let has_room = bytes <= SMALL_BYTES_MAX || self.account.responses.try_cover(share, bytes);
        if !has_room {
            self.shared.stats.shortages.fetch_add(1, Relaxed);
        }
        has_room
    }

    /// Proposes an operation, and returns the revision and its result.
    pub(crate) async fn call<T: DeserializeOwned>(
        &self,
        kind: u16,
        body: &impl Serialize,
    ) -> Result<(i64, T), Status> {
        let (began, mut left) = (Instant::now(), WITHIN);
        loop {
            match self.kv.call(&self.shard, kind, body, left).await {
                // Nothing has changed, and the next batch has a new budget.
                Err(KvError::Refused(it)) if is_busy(&it) && began.elapsed() < WITHIN / 2 => {
                    sleep(BUSY_PAUSE + began.elapsed() / 8).await;
                    left = WITHIN.saturating_sub(began.elapsed());
                }
                Err(error) => return Err(errors::of_write(error)),
                Ok(answered) => {
                    self.has_written.store(true, Relaxed);
                    return Ok(answered.answer);
                }
            }
        }
    }

    /// Sends a query, and returns the revision and its result.
    pub(crate) async fn ask<T: DeserializeOwned>(
        &self,
        kind: u16,
        body: &impl Serialize,
        is_serializable: bool,
    ) -> Result<(i64, T), Status> {
        let is_current = self.has_read.load(Relaxed) || !self.shared.is_starting.load(Relaxed);
        let answer = self.kv.ask(&self.shard, kind, body, options(is_serializable && is_current));
        let answer = answer.await.inspect_err(|it| self.shared.closed.note(&self.shard, it));
        let answer = answer.map_err(errors::of_read)?;
        self.has_read.store(true, Relaxed);
        Ok(answer)
    }

    pub(crate) async fn summary(&self, is_serializable: bool) -> Result<(i64, Summary), Status> {
        self.ask(protocol::SUMMARY, &(), is_serializable).await
    }

    /// The node lets every reader query the history, so the gateway checks this right.
    pub(crate) async fn check_watch(&self) -> Result<(), Status> {
        let Some(authorizer) = &self.authorizer else { return Ok(()) };
        let checked = authorizer.precheck(Right::Watch, Some(&self.shard), WITHIN).await;
        checked.map_err(|_| DENIED.into())
    }
}

pub(crate) fn options(is_serializable: bool) -> ReadOptions {
    if is_serializable { ReadOptions::local() } else { ReadOptions::default() }.within(WITHIN)
}

fn is_busy(refusal: &Refusal) -> bool {
    Failure::of(refusal) == Some(Failure::Busy)
        || matches!(refusal, Refusal::BatchRepliesTooLarge { .. })
}
