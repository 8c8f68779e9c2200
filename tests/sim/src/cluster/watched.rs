//! An engine wrapper that records every turn for the invariant checks.

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use quorate_driver_api::{
    Deliver, Demand, Engine, EngineDriver, EngineStatus, Input, Inspector, Now, Opening, Output,
    Placed, RetainedLog,
};
use quorate_driver_raft::fuzzing::is_hello;
use quorate_host::{HostConfig, Hosted};
use quorate_replicator::{
    Capabilities, ClusterId, DecidedBatch, Durability, Env, GroupId, MemberRole, MonotonicClock,
    NodeId, OpenError, Voting,
};
use quorate_storage::{Body, Entry, Index, Record, Seq, SimDisk};

use super::quorum::byzantine::{ByzantineConfig, ByzantineEngine};
use crate::node::{CLUSTER, Node, Register, StartParams, machine};

/// An observed action of an engine.
#[derive(Clone, Debug)]
pub(super) enum Observation {
    /// The engine became leader.
    Leads { term: u64 },
    /// The engine assigned an index to a batch.
    Placed(Placed),
    /// The engine delivered a decided entry. `leads` is its term if it is the leader.
    Delivered { entry: Entry, mark: Bytes, leads: Option<u64> },
    /// The leader of `term` considers all entries up to `index` decided.
    Counted { index: Index, term: u64 },
    /// The engine sent a message without waiting for its term and vote to be durable.
    SentTooEarly { term: u64 },
    /// The engine installed a snapshot that replaces the log up to `index`.
    Installed { index: Index, mark: Bytes },
    /// The engine reported the members from `index` on. The index is 0 if unspecified.
    Members { index: Index, voters: Vec<NodeId>, learners: Vec<NodeId> },
    /// The engine found evidence that another node violated the protocol.
    Evidence(Bytes),
}

/// The actions of an engine that have not been checked yet.
pub(super) type Observations = Arc<Mutex<Vec<Observation>>>;

/// Opens nodes with observed engines, hiding the driver's type.
pub(super) trait Opens: fmt::Debug {
    /// Opens a node that records its engine's actions in `observations`. For a Byzantine node,
    /// which runs as several processes with one id, `lies` is the index of this process.
    fn open(
        &self,
        start_params: StartParams<'_>,
        observations: &Observations,
        lies: Option<usize>,
        now: Duration,
    ) -> Result<Node, OpenError>;

    /// Verifies the disk of a stopped node, as `quorate verify` does.
    fn verify(
        &self,
        node: NodeId,
        founders: &[NodeId],
        disk: SimDisk,
        register: Register,
    ) -> Result<(), OpenError>;
}

/// Opens nodes of this driver.
pub(super) struct Opener<D: EngineDriver> {
    /// Creates a node's driver from its current configuration on every start.
    driver: Box<dyn Fn(NodeId) -> D>,
    config: D::Config,
    /// The Byzantine behaviour for the quorum driver, or `None` for a leader-based driver.
    lies: Option<ByzantineConfig>,
}

impl<D: EngineDriver> Opener<D> {
    /// Creates an opener for a driver with one leader per term and only honest nodes.
    pub(super) fn of_terms(driver: impl Fn(NodeId) -> D + 'static, config: D::Config) -> Self {
        Self { driver: Box::new(driver), config, lies: None }
    }

    /// Creates an opener for validators, some of which are Byzantine.
    pub(super) fn of_votes(
        driver: impl Fn(NodeId) -> D + 'static,
        config: D::Config,
        lies: ByzantineConfig,
    ) -> Self {
        Self { driver: Box::new(driver), config, lies: Some(lies) }
    }
}

impl<D: EngineDriver> fmt::Debug for Opener<D> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct(D::NAME).finish_non_exhaustive()
    }
}

impl<D: EngineDriver> Opens for Opener<D> {
    fn open(
        &self,
        start_params: StartParams<'_>,
        observations: &Observations,
        lies: Option<usize>,
        now: Duration,
    ) -> Result<Node, OpenError> {
        let watched = WatchedDriver {
            driver: (self.driver)(start_params.node),
            observations: Arc::clone(observations),
            has_terms: self.lies.is_none(),
            lies: self.lies.clone().zip(lies),
        };
        Node::open(&watched, &self.config, start_params, now)
    }

    fn verify(
        &self,
        node: NodeId,
        founders: &[NodeId],
        disk: SimDisk,
        register: Register,
    ) -> Result<(), OpenError> {
        let mut host = HostConfig::default();
        host.cluster = Some(ClusterId::new(CLUSTER));
        host.disk = Some(Arc::new(disk));
        let mut env = Env::new(node, "sim", Arc::new(MonotonicClock::new()), 1);
        (env.members, env.durability) = (founders.to_vec(), Durability::Disk);
        let make = |_: GroupId| machine(register, None).0;
        Hosted::new((self.driver)(node), host).verify(&self.config, &env, &make).map(drop)
    }
}

/// A driver that wraps the engines of another driver to observe them.
#[derive(Debug)]
struct WatchedDriver<D> {
    driver: D,
    observations: Observations,
    has_terms: bool,
    lies: Option<(ByzantineConfig, usize)>,
}

impl<D: EngineDriver> EngineDriver for WatchedDriver<D> {
    const NAME: &'static str = D::NAME;
    const CAPABILITIES: Capabilities = D::CAPABILITIES;
    type Config = D::Config;

    fn check(&self, config: &D::Config) -> Result<(), String> {
        self.driver.check(config)
    }

    fn open(
        &self,
        config: &D::Config,
        opening: Opening,
        out: &mut Output,
    ) -> Result<Box<dyn Engine>, String> {
        let (node, seed) = (opening.node, opening.seed);
        let engine = self.driver.open(config, opening, out)?;
        if let Some((lies, twin)) = &self.lies {
            return Ok(Box::new(ByzantineEngine::new(engine, lies.clone(), node, *twin, seed)));
        }
        let (observations, term, has_terms) =
            (Arc::clone(&self.observations), engine.status().term, self.has_terms);
        Ok(Box::new(Watched {
            engine,
            node,
            observations,
            has_terms,
            leads: None,
            term,
            term_stored_by: 0,
        }))
    }
}

#[derive(Debug)]
struct Watched {
    engine: Box<dyn Engine>,
    node: NodeId,
    observations: Observations,
    /// Whether the protocol has one leader per term.
    has_terms: bool,
    /// The current term, if this node is the leader.
    leads: Option<u64>,
    /// The newest term that the engine has written. `term_stored_by` identifies that write.
    term: u64,
    term_stored_by: Seq,
}

#[deny(clippy::missing_trait_methods)]
impl Engine for Watched {
    fn step(&mut self, now: Now, input: Input, out: &mut Output) {
        self.engine.step(now, input, out);
    }

    fn propose(&mut self, now: Now, batch: Body, out: &mut Output) -> Result<Placed, Body> {
        let placed = self.engine.propose(now, batch, out);
        if let Ok(placed) = &placed {
            let mut observations = self.observations.lock();
            observations.push(Observation::Placed(*placed));
        }
        placed
    }

    fn forwarded_by(&mut self, batch: Placed, node: NodeId) {
        self.engine.forwarded_by(batch, node);
    }

    fn set_retained_log(&mut self, log: RetainedLog<'_>) {
        self.engine.set_retained_log(log);
    }

    fn set_congested(&mut self, node: NodeId, is_congested: bool) {
        self.engine.set_congested(node, is_congested);
    }

    fn peer_gone(&mut self, now: Now, node: NodeId, out: &mut Output) {
        self.engine.peer_gone(now, node, out);
    }

    fn suspects_overdue_peers(&self) -> bool {
        self.engine.suspects_overdue_peers()
    }

    fn settle(&mut self, now: Now, out: &mut Output) {
        self.engine.settle(now, out);
        let observations = Arc::clone(&self.observations);
        let mut observations = observations.lock();
        for (index, members) in &out.members {
            let of = |role| {
                let members = members.iter().filter(move |member| member.role == role);
                members.map(|member| member.node).collect()
            };
            let (voters, learners) = (of(MemberRole::Voter), of(MemberRole::Learner));
            observations.push(Observation::Members { index: *index, voters, learners });
        }
        observations.extend(out.evidence.iter().cloned().map(Observation::Evidence));
        self.settle_term(out, &mut observations);
        for delivery in &out.deliveries {
            observations.push(match &delivery.what {
                Deliver::Batch { entry, mark, .. } => Observation::Delivered {
                    entry: entry.clone(),
                    mark: mark.clone(),
                    leads: self.leads,
                },
                Deliver::Install { index, mark } => {
                    Observation::Installed { index: *index, mark: mark.clone() }
                }
            });
        }
        if let (Some(term), false) = (self.leads, out.deliveries.is_empty()) {
            observations.push(Observation::Counted { index: self.engine.status().decided, term });
        }
    }

    fn trim_log(&mut self, below: Index, out: &mut Output) {
        self.engine.trim_log(below, out);
    }

    fn demand(&self) -> Demand {
        self.engine.demand()
    }

    fn batch_delay_max(&self) -> Duration {
        self.engine.batch_delay_max()
    }

    fn proposer(&self) -> Option<NodeId> {
        self.engine.proposer()
    }

    fn member_data(&self) -> BTreeMap<NodeId, Bytes> {
        self.engine.member_data()
    }

    fn voting(&self) -> Option<Voting> {
        self.engine.voting()
    }

    fn member_batches(&self, after: Index) -> Vec<DecidedBatch> {
        self.engine.member_batches(after)
    }

    fn status(&self) -> EngineStatus {
        self.engine.status()
    }

    fn inspector(&self) -> Option<Arc<dyn Inspector>> {
        self.engine.inspector()
    }

    fn log_time_drift_max(&self) -> Option<Duration> {
        self.engine.log_time_drift_max()
    }

    fn is_log_time_paused(&self) -> bool {
        self.engine.is_log_time_paused()
    }

    fn doubts_log_time(&self) -> bool {
        self.engine.doubts_log_time()
    }

    fn compares_snapshots(&self) -> bool {
        self.engine.compares_snapshots()
    }

    fn membership(&self) -> quorate_replicator::Membership {
        self.engine.membership()
    }

    fn request_snapshot(&mut self) -> Result<(), String> {
        self.engine.request_snapshot()
    }

    fn postpone_snapshot(&mut self) {
        self.engine.postpone_snapshot();
    }

    fn knows_all(&self) -> Result<(), String> {
        self.engine.knows_all()
    }
}

impl Watched {
    /// Tracks term and leadership changes, and flags messages sent before the term is durable.
    fn settle_term(&mut self, out: &Output, observations: &mut Vec<Observation>) {
        if !self.has_terms {
            return;
        }
        let state = out.writes.iter().find(|write| matches!(write.record, Record::State(_)));
        if let Some(state) = state {
            let term = self.engine.status().term;
            if term > self.term {
                (self.term, self.term_stored_by) = (term, state.seq);
            }
        }
        let mut with_terms = out.sends.iter().filter(|send| !is_hello(&send.message.head));
        if with_terms.any(|send| send.after < self.term_stored_by) {
            observations.push(Observation::SentTooEarly { term: self.term });
        }
        let leads = self.engine.proposer() == Some(self.node);
        if leads && self.leads.is_none() {
            let term = self.engine.status().term;
            self.leads = Some(term);
            observations.push(Observation::Leads { term });
        }
        self.leads = self.leads.filter(|_| leads);
    }
}
