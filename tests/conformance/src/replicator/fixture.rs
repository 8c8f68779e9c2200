//! The cluster that a case runs against, with helpers to propose and subscribe.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quorate_replicator::{
    Backend, Commit, Consistency, Cursor, Decision, Frame, FrameId, Scope, SessionId, ShardKey,
    Subscription,
};

use super::collector::Collector;
use super::factory::{Cluster, ReplicatorFactory};
use super::journal::Journals;
use crate::eventually::within;

/// The timeout for proposals and read barriers. It elapses only if the contract is violated.
pub(super) const WAIT: Duration = Duration::from_secs(15);

/// One cluster, its journals, and a shard to write to.
pub(super) struct Fixture {
    pub(super) case: &'static str,
    pub(super) cluster: Box<dyn Cluster>,
    pub(super) journals: Journals,
    pub(super) shard: ShardKey,
}

impl Fixture {
    /// Opens a cluster and waits until every node can decide.
    pub(super) async fn open<F: ReplicatorFactory>(case: &'static str, factory: &F) -> Self {
        let journals = Journals::default();
        let nodes = factory.nodes();
        let cluster = factory.open(nodes, journals.machine_maker()).await;
        assert_eq!(
            cluster.nodes().len(),
            nodes,
            "{case}: the factory opened the wrong number of nodes"
        );
        let fixture = Self { case, cluster, journals, shard: shard("acme", "orders") };
        for node in fixture.nodes() {
            fixture.ready(&node).await;
        }
        fixture
    }

    pub(super) fn nodes(&self) -> Vec<Arc<dyn Backend>> {
        self.cluster.nodes()
    }

    /// Returns the node at this index, modulo the cluster size.
    pub(super) fn node(&self, node: usize) -> Arc<dyn Backend> {
        let mut nodes = self.nodes();
        let node = node % nodes.len();
        nodes.swap_remove(node)
    }

    pub(super) async fn ready(&self, node: &Arc<dyn Backend>) {
        let ready = node.read_barrier(&self.shard, Consistency::Linearizable, WAIT).await.is_ok();
        assert!(ready, "{}: a node that was opened becomes ready", self.case);
    }

    /// Opens a session in the shard's group.
    pub(super) async fn session(&self) -> SessionId {
        let session = SessionId::new(fastrand::u128(..).to_be_bytes());
        self.accept(0, Frame::open_session(session, self.shard.clone())).await;
        session
    }

    pub(super) fn frame(
        &self,
        session: SessionId,
        serial: u64,
        payload: impl Into<Bytes>,
    ) -> Frame {
        Frame::new(FrameId { session, serial }, self.shard.clone(), payload)
    }

    pub(super) async fn propose(
        &self,
        node: usize,
        frame: Frame,
    ) -> Result<Decision, quorate_replicator::ProposeError> {
        let clause = self.clause("a proposal returns by its deadline");
        within(&clause, self.node(node).propose(frame, WAIT)).await
    }

    /// Proposes a frame that must be accepted.
    pub(super) async fn accept(&self, node: usize, frame: Frame) -> Commit {
        let id = frame.id;
        match self.propose(node, frame).await {
            Ok(Decision::Accept(commit)) => commit,
            other => panic!("{}: frame {id} is accepted; got: {other:?}", self.case),
        }
    }

    /// Proposes the serials `from..from + count` in one call each. All must be accepted.
    pub(super) async fn accept_many(
        &self,
        session: SessionId,
        from: u64,
        count: u64,
    ) -> Vec<Commit> {
        let mut commits = Vec::new();
        for serial in from..from + count {
            let payload = format!("frame {serial}");
            commits.push(self.accept(serial as usize, self.frame(session, serial, payload)).await);
        }
        commits
    }

    pub(super) async fn subscribe(
        &self,
        node: usize,
        scope: Scope,
        from: Cursor,
    ) -> (Subscription, Arc<Collector>) {
        let collector = Arc::new(Collector::default());
        (self.subscribe_with(node, scope, from, &collector).await, collector)
    }

    pub(super) async fn subscribe_with(
        &self,
        node: usize,
        scope: Scope,
        from: Cursor,
        collector: &Arc<Collector>,
    ) -> Subscription {
        let node = self.node(node);
        let subscribing = node.subscribe(scope, from, Arc::clone(collector) as _);
        match within(&self.clause("subscribe returns"), subscribing).await {
            Ok(subscription) => subscription,
            Err(error) => panic!("{}: a subscription begins; got: {error}", self.case),
        }
    }

    pub(super) fn clause(&self, clause: &str) -> String {
        format!("{}: {clause}", self.case)
    }

    /// Reports that the case was skipped because the factory lacks `hook`, and closes the cluster.
    pub(super) async fn skip(self, hook: &str) {
        crate::skip::skip_case(self.case, &format!("the factory has no {hook}"));
        self.close().await;
    }

    /// Compares the journals and closes the cluster.
    pub(super) async fn close(self) {
        self.journals.check(self.case);
        within(&self.clause("close returns"), self.cluster.close()).await;
        self.journals.check(self.case);
    }
}

pub(super) fn shard(org: &str, namespace: &str) -> ShardKey {
    ShardKey::new(org, namespace).expect("the shard key is valid")
}
