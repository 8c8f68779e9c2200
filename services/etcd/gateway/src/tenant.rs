//! The key space of one principal, as the services of the gateway reach it.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicUsize};
use std::time::Duration;

use quorate::access::Right;
use quorate::etcd::protocol::{self, Summary};
use quorate::kv::{KvError, ReadOptions};
use quorate::{Authorizer, EtcdConfig, Kv, Node, ShardKey};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tonic::Status;

use crate::budget::Budget;
use crate::errors::{self, DENIED};
use crate::messages::Header;
use crate::stats::Stats;

/// How long a request waits for the cluster. It outlasts an election, and etcd's own limit.
pub(crate) const WITHIN: Duration = Duration::from_secs(10);

/// What the tenants of a gateway share.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) config: EtcdConfig,
    pub(crate) stats: Arc<Stats>,
    /// `None` beside a client.
    pub(crate) node: Option<Arc<Node>>,
    /// Whether the node may still be replaying its log, and so lack what it has shown before.
    pub(crate) is_starting: Arc<AtomicBool>,
}

#[derive(Debug)]
pub(crate) struct Tenant {
    pub(crate) shared: Arc<Shared>,
    pub(crate) kv: Kv,
    pub(crate) shard: ShardKey,
    /// `None` beside a client, whose rights the nodes check.
    pub(crate) authorizer: Option<Authorizer>,
    /// The bytes of requests that have arrived in part.
    pub(crate) receiving: Arc<AtomicUsize>,
    pub(crate) budget: Budget,
    header: Header,
    has_protocol: AtomicBool,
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
        let header = Header {
            cluster_id: u64::from(crc32fast::hash(shard.as_str().as_bytes())) + 1,
            member_id: kv.session().replicator().status().node.number(),
            revision: 0,
            // A move or a driver switch lowers the real term, which Patroni takes for a stale node.
            raft_term: 1,
        };
        let (receiving, has_protocol, has_read) = Default::default();
        let budget = Budget::new(Arc::clone(&shared.stats));
        Self { shared, kv, shard, authorizer, receiving, budget, header, has_protocol, has_read }
    }

    pub(crate) fn header(&self, revision: i64) -> Option<Header> {
        Some(Header { revision, ..self.header })
    }

    /// Proposes an operation, and returns the revision and its result.
    pub(crate) async fn call<T: DeserializeOwned>(
        &self,
        kind: u16,
        body: &impl Serialize,
    ) -> Result<(i64, T), Status> {
        if !self.has_protocol.load(Relaxed) {
            Box::pin(self.check_protocol()).await?;
        }
        Ok(self.kv.call(&self.shard, kind, body, WITHIN).await.map_err(errors::of_write)?.answer)
    }

    /// A member of an older release would stop at the first operation.
    async fn check_protocol(&self) -> Result<(), Status> {
        // Without a readable version, `supports_protocol` leaves the decision to the write.
        self.summary(false).await?;
        let supported = self.kv.supports_protocol(&self.shard, protocol::FROM_PROTOCOL, WITHIN);
        if !supported.await.map_err(|error| errors::of_write(KvError::Session(error)))? {
            return Err(Status::failed_precondition(format!(
                "quorate: the etcd API needs protocol version {}; upgrade all nodes, and remove \
                 node.protocol_max",
                protocol::FROM_PROTOCOL
            )));
        }
        self.has_protocol.store(true, Relaxed);
        Ok(())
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
        let answer = answer.await.map_err(errors::of_read)?;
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
