//! The task that feeds a node's status to [`Stages`], and publishes and stores the resulting stage.
//!
//! A *stage* is the phase of a node, such as catching up, serving or removed. It decides which
//! requests the node serves. The *policy* is the set of access rules; each consensus group has a
//! copy.

mod stages;

use std::sync::{Arc, Weak};
use std::time::Duration;

use futures_util::future::join_all;
use parking_lot::Mutex;
use quorate_client::{LifeCycle, Stage};
use quorate_replicator::{
    Backend, BackendExt as _, Consistency, Durability, GroupStatus, Health, NodeId, OpenError,
    Position, ReadError, Session, Status, Transport,
};
use quorate_shard::Shards;
use quorate_shard::access::{Access, Caller, Policy};
use quorate_shard::kv::Kv;
use tokio::time::{sleep, timeout};

pub(crate) use self::stages::End;
use self::stages::{Event, Observation, Stages};
use crate::config::ClusterRole;
use crate::network::Network;
use crate::problem_kind::ProblemKind;
use crate::problems::Reports;
use crate::start_file::{self, BoundFile};
use crate::tasks::Tasks;
use crate::{Config, Error};

/// How often a node looks at its status until it is ready, and afterwards.
const INTERVALS: [Duration; 2] = [Duration::from_millis(50), Duration::from_millis(250)];

/// The timeout of one attempt to confirm that the node has caught up.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);

const FILE: &str = "STAGE";

/// What the data directory says about the stage, before the driver opens it.
#[derive(Debug)]
pub(crate) struct Stored {
    text: Option<String>,
    had_data: bool,
}

impl Stored {
    pub(crate) fn read(config: &Config) -> Result<Self, OpenError> {
        let text = BoundFile::read(config, FILE)?;
        // A file that an earlier release has written has no checksum, so validate its text.
        if text.as_deref().is_some_and(|text| !Stages::knows(text)) {
            return Err(start_file::corrupt(FILE));
        }
        Ok(Self { text, had_data: config.node.data_dir.join("MANIFEST").exists() })
    }
}

/// The only writer of a node's stage.
#[derive(Debug)]
pub(crate) struct StageTask {
    pub(crate) cycle: LifeCycle,
    stages: Mutex<Stages>,
    /// Weak, so that a dropped node stops.
    backend: Weak<dyn Backend>,
    /// Knows the addresses of the members, if the transport is `quic` or `tcp`.
    network: Option<Weak<Network>>,
    /// Without a transport, the node has no peers, and its runtime may have no timers.
    has_transport: bool,
    shards: Option<Shards>,
    reports: Arc<Reports>,
    /// The role that a node with a secret asks for, unless it is a founder.
    role: Option<ClusterRole>,
    /// Whether the node writes its default access rules to the cluster's policy if that has none.
    stores_rules: bool,
    home_groups: usize,
}

impl StageTask {
    /// Starts the task. The flag in `shards` is whether to store the default access rules.
    pub(crate) fn start(
        config: &Config,
        Stored { text, had_data }: Stored,
        backend: &Arc<dyn Backend>,
        transport: Option<&Arc<dyn Transport>>,
        shards: Option<(&Shards, bool)>,
        reports: &Arc<Reports>,
        tasks: &Tasks,
    ) -> Arc<Self> {
        let (file, status) = (BoundFile::new(config, FILE), backend.status());
        let is_joiner =
            config.cluster.has_secret() && !config.node.founders.contains(&config.node.id);
        let life = Arc::new(Self {
            cycle: LifeCycle::new(Stage::CatchingUp),
            stages: Mutex::new(Stages::new(text.as_deref(), had_data && is_listed(&status))),
            backend: Arc::downgrade(backend),
            network: transport.and_then(crate::network::transport).as_ref().map(Arc::downgrade),
            has_transport: transport.is_some(),
            shards: shards.map(|(shards, _)| shards.clone()),
            reports: Arc::clone(reports),
            role: is_joiner.then_some(config.cluster.role),
            stores_rules: shards.is_some_and(|(_, must_store)| must_store),
            home_groups: status.home_groups().len(),
        });
        let own = Arc::clone(&life);
        if !life.has_transport {
            tasks.spawn(async move { own.catch_up_alone(Duration::MAX).await });
            return life;
        }
        life.handle(Event::Observed(life.observation_of(&status)));
        if life.shards.as_ref().is_some_and(Shards::expects_policy) {
            let own = Arc::clone(&life);
            tasks.spawn(async move { own.await_expected_policy().await.unwrap_or_default() });
        }
        let has_disk = config.node.durability == Durability::Disk;
        tasks.spawn(async move {
            tokio::select! {
                biased;
                _ = own.live() => {}
                () = own.keep_stored(file), if has_disk => {}
            }
        });
        life
    }

    /// Stops serving for good, after a peer has shown that this node is removed or has founded a
    /// second cluster.
    #[cfg_attr(not(feature = "raft"), allow(dead_code, reason = "only forming calls it"))]
    pub(crate) fn end(&self, end: End) {
        self.handle(Event::Ended(end));
    }

    pub(crate) fn has_ended(&self) -> bool {
        self.stages.lock().has_ended()
    }

    /// Gives a node that has caught up some time to become ready, too.
    pub(crate) async fn settle(&self, within: Duration) {
        // A program that brings its own transport may promote the node only after this call
        // returns, so do not wait for the vote in that case.
        let needs_vote = self.network.is_some();
        let is_settled = move |stage: &Stage| match stage {
            Stage::Serving { awaits_vote } => !(*awaits_vote && needs_vote),
            stage => stage.has_ended(),
        };
        match self.has_transport {
            _ if within.is_zero() || is_settled(&self.cycle.stage()) => {}
            true => drop(timeout(within, self.cycle.until(is_settled)).await),
            // Do not rely on the background task, whose runtime may not be running.
            false => self.catch_up_alone(within).await,
        }
    }

    /// Waits until the log is replayed, and marks the node as caught up. Without peers, the log has
    /// all access rules and revocations. This needs no timer from the runtime.
    async fn catch_up_alone(&self, within: Duration) {
        let Some(backend) = self.backend.upgrade() else { return };
        for shard in backend.shard_of_each_active_group() {
            let passed = backend.read_barrier(&shard, Consistency::Linearizable, within).await;
            if !has_answered(&passed) {
                return;
            }
        }
        self.handle(Event::CaughtUp(Observation::default()));
    }

    /// Runs until the backend is gone.
    async fn live(&self) -> Option<()> {
        let mut catching_up = std::pin::pin!(self.catch_up());
        while timeout(INTERVALS[0], &mut catching_up).await.is_err() {
            self.handle(Event::Observed(self.observe()?));
        }
        self.handle(Event::CaughtUp(self.observe()?));
        loop {
            let is_settled = self.stages.lock().is_settled();
            sleep(INTERVALS[usize::from(is_settled || self.has_ended())]).await;
            // The health is cheaper than the status of all groups.
            let is_usual = is_settled && self.backend.upgrade()?.health() == Health::Ready;
            let seen = if is_usual { Observation::default() } else { self.observe()? };
            self.handle(Event::Observed(seen));
        }
    }

    fn handle(&self, event: Event) {
        // The lock keeps an older stage from being published after a newer one.
        let mut stages = self.stages.lock();
        let stage = stages.handle(event);
        if stage == Stage::Removed && self.cycle.stage() != stage {
            tracing::warn!(
                "this node was removed from its cluster; stop it once the removal has succeeded, \
                 or empty its data directory to join again"
            );
        }
        self.cycle.enter(stage);
    }

    fn observe(&self) -> Option<Observation> {
        Some(self.observation_of(&self.backend.upgrade()?.status()))
    }

    fn observation_of(&self, status: &Status) -> Observation {
        let first = status.groups.first();
        Observation {
            policy_version: self.policy_version(),
            awaits_addition: self.role.is_some()
                && status.groups.iter().all(|it| it.members.is_empty()),
            is_halted: status.active_groups().all(|group| group.halt.is_some()),
            lacks_vote: self.lacks_vote(status),
            // A driver need not report any member.
            is_outsider: first.is_some_and(|it| !it.members.is_empty()) && !is_listed(status),
            is_removed: first.is_some_and(|it| it.membership.is_removed),
        }
    }

    fn policy_version(&self) -> u64 {
        self.shards.iter().flat_map(Shards::policies).map(|policy| policy.version()).sum()
    }

    /// Completes when the node has the rules and revocations from before its start.
    async fn catch_up(&self) -> Option<()> {
        loop {
            let backend = self.backend.upgrade()?;
            let passed = barriers(&backend).await;
            // Each group has all revocations, so one without a quorum need not hold up a member.
            let has_rules = self.cycle.stage().admits(false) || passed.iter().all(has_answered);
            if has_rules && passed.iter().any(Result::is_ok) {
                match self.store_rules(backend).await {
                    Ok(()) => return Some(()),
                    Err(error) => {
                        tracing::warn!("cannot make the rule for cluster.admin yet: {error}")
                    }
                }
                sleep(INTERVALS[1]).await;
            }
            sleep(INTERVALS[0]).await;
        }
    }

    /// Waits until each group has applied or dropped the rules that its log had at the start.
    async fn await_expected_policy(&self) -> Option<()> {
        while !barriers(&self.backend.upgrade()?).await.iter().all(Result::is_ok) {
            sleep(INTERVALS[1]).await;
        }
        self.shards.as_ref().map(Shards::stop_expecting_policy)
    }

    /// Replicates the default access rules, which give all rights to the clients in
    /// `cluster.admin`.
    ///
    /// This is needed if `cluster.admin` names administrators but the cluster's secret does not. A
    /// node that joins with only the secret would not know them, and would give every client all
    /// rights. `stores_rules` is true in that case.
    ///
    /// Does nothing if `stores_rules` is false, or if the cluster already has rules.
    async fn store_rules(&self, backend: Arc<dyn Backend>) -> Result<(), Error> {
        let Some(shards) = self.shards.as_ref().filter(|_| self.stores_rules) else {
            return Ok(());
        };
        // Check only the `home_groups`, with which the cluster was created. A group that was added
        // later may not exist yet.
        let has_rules = shards.policies().iter().take(self.home_groups).all(|it| it.is_enforced());
        let Some(rules) = shards.default_rules().filter(|_| !has_rules) else { return Ok(()) };
        // Write as the root principal, which has all rights.
        let session = Session::new(Arc::new(Caller::embedded(backend, shards)))?;
        // Check again inside the change, because another node may have stored rules meanwhile.
        let store = |policy: &mut Policy| match policy.is_enforced() {
            false => rules.policy().rules().try_for_each(|rule| {
                policy.grant(rule.principal, rule.namespaces.clone(), &rule.rights)
            }),
            true => Ok(()),
        };
        Access::new(Kv::new(Arc::new(session), shards)).change(store, ATTEMPT_TIMEOUT).await?;
        tracing::info!("found no access rules, so cluster.admin has turned them on");
        Ok(())
    }

    fn lacks_vote(&self, status: &Status) -> bool {
        let network = self.network.as_ref().and_then(Weak::upgrade);
        let addresses = network.map(|it| it.addresses()).unwrap_or_default();
        let has_own_address = |it: &NodeId| addresses.get(it) == addresses.get(&status.node);
        let is_to_vote = |group: &GroupStatus| match self.role {
            Some(ClusterRole::Voter) => true,
            Some(ClusterRole::Spare) => group.members.iter().any(has_own_address),
            _ => false,
        };
        status.active_groups().any(|it| {
            it.membership.is_pending || is_to_vote(it) && !it.members.contains(&status.node)
        })
    }

    async fn keep_stored(&self, mut file: BoundFile) {
        loop {
            let stage = self.cycle.stage();
            let policy_version = self.policy_version();
            let text = self.stages.lock().text(stage, policy_version);
            if let Some(text) = text {
                let failure = file.write(&text).await.err().map(|error| error.to_string());
                self.reports.set(ProblemKind::StageNotStored, failure);
            }
            let _ = timeout(INTERVALS[1], self.cycle.until(|now| *now != stage)).await;
        }
    }
}

/// Waits in each active group until this node has applied all that was committed before the call.
/// Returns one result for each group.
async fn barriers(backend: &Arc<dyn Backend>) -> Vec<Result<Position, ReadError>> {
    // A read barrier takes a namespace, so pick one that maps to each group.
    let shards = backend.shard_of_each_active_group();
    let barrier = |it| backend.read_barrier(it, Consistency::Linearizable, ATTEMPT_TIMEOUT);
    join_all(shards.iter().map(barrier)).await
}

/// Returns whether a group has caught up, or has stopped and so serves nothing.
fn has_answered(barrier: &Result<Position, ReadError>) -> bool {
    matches!(barrier, Ok(_) | Err(ReadError::Faulted { .. }))
}

/// Returns whether the node counts itself among the members.
fn is_listed(status: &Status) -> bool {
    status
        .groups
        .iter()
        .take(1)
        .flat_map(|it| it.members.iter().chain(&it.learners))
        .any(|it| *it == status.node)
}
