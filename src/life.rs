//! Moves a node through its [stages](Stage), and remembers them.

use std::sync::{Arc, OnceLock, Weak};
use std::time::Duration;

use quorate_client::{LifeCycle, Stage};
use quorate_replicator::{
    Consistency, Durability, GroupStatus, Health, NodeId, Position, ReadError, Replicator,
    ReplicatorExt as _, Session, Status, Transport, join_unordered,
};
use quorate_shard::Shards;
use quorate_shard::access::{Access, Caller, Policy, Right};
use quorate_shard::kv::Kv;
use tokio::time::{sleep, timeout};

use crate::network::Network;
use crate::note_file::DataNote;
use crate::problems::Reports;
use crate::tasks::Tasks;
use crate::{ClusterRole, Config, Error, ProblemKind};

/// How often a node looks at its status until it is ready, and afterwards.
const INTERVALS: [Duration; 2] = [Duration::from_millis(50), Duration::from_millis(250)];

/// The timeout of one attempt to confirm that the node has caught up.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);

// The file `STAGE` stores these words. The version of the access policy follows the second.
const NEW: &str = "new";
const CAUGHT_UP: &str = "caught-up ";
const REMOVED: &str = "removed";
const DAMAGED: &str = "damaged";

/// The only writer of a node's stage.
#[derive(Debug)]
pub(crate) struct Life {
    pub(crate) cycle: LifeCycle,
    /// The last stage, once the engine or a peer has shown that the node is in it.
    pub(crate) end: OnceLock<Stage>,
    /// Weak, so that a dropped node stops.
    replicator: Weak<dyn Replicator>,
    /// Knows the addresses of the members, if the transport is `quic` or `tcp`.
    network: Option<Weak<Network>>,
    /// Without a transport, the node has no peers, and its runtime may have no timers.
    has_transport: bool,
    shards: Option<Shards>,
    reports: Arc<Reports>,
    /// The role that a node with a secret asks for, unless it is a founder.
    role: Option<ClusterRole>,
    admin: String,
    home_groups: usize,
    /// The version of the policy in the last process that had caught up, if any had.
    known_policy: Option<u64>,
}

impl Life {
    /// Starts the task. `had_data` is about the time before opening.
    pub(crate) fn start(
        config: &Config,
        had_data: bool,
        replicator: &Arc<dyn Replicator>,
        transport: Option<&Arc<dyn Transport>>,
        shards: Option<&Shards>,
        reports: &Arc<Reports>,
        tasks: &Tasks,
    ) -> Arc<Self> {
        let (note, status) = (DataNote::new(config, "STAGE"), replicator.status());
        let known_policy = match note.read() {
            Some(text) => text.strip_prefix(CAUGHT_UP).and_then(|version| version.parse().ok()),
            // An earlier release or a restore has written the directory.
            None => (had_data && is_listed(&status)).then_some(0),
        };
        let is_joiner =
            config.cluster.has_secret() && !config.node.founders.contains(&config.node.id);
        let life = Arc::new(Self {
            cycle: LifeCycle::new(Stage::CatchingUp),
            end: match note.read() {
                Some(REMOVED) => Stage::Removed.into(),
                Some(DAMAGED) => Stage::Damaged.into(),
                _ => OnceLock::new(),
            },
            replicator: Arc::downgrade(replicator),
            network: transport.and_then(crate::network::transport).as_ref().map(Arc::downgrade),
            has_transport: transport.is_some(),
            shards: shards.cloned(),
            reports: Arc::clone(reports),
            role: is_joiner.then_some(config.cluster.role),
            admin: config.cluster.admin.clone(),
            home_groups: status.home_groups().len(),
            known_policy,
        });
        let own = Arc::clone(&life);
        if !life.has_transport {
            tasks.spawn(async move { own.catch_up_alone(Duration::MAX).await });
            return life;
        }
        life.enter(life.early_stage(&status));
        let has_disk = config.node.durability == Durability::Disk;
        tasks.spawn(async move {
            tokio::select! {
                biased;
                _ = own.live() => {}
                () = own.keep_stored(note), if has_disk => {}
            }
        });
        life
    }

    /// Gives a node that has caught up some time to become ready, too.
    pub(crate) async fn settle(&self, within: Duration) {
        // With its own transport, the program that waits here may be the one to promote the node.
        let needs_vote = self.network.is_some();
        let is_settled = move |stage: &Stage| match stage {
            Stage::Serving { awaits_vote } => !(*awaits_vote && needs_vote),
            stage => stage.has_ended(),
        };
        match self.has_transport {
            _ if within.is_zero() || is_settled(&self.cycle.stage()) => {}
            true => drop(timeout(within, self.cycle.until(is_settled)).await),
            // The runtime of the task may be idle.
            false => self.catch_up_alone(within).await,
        }
    }

    /// Serves once the log is replayed, which has all rules and revocations. It needs no timer.
    async fn catch_up_alone(&self, within: Duration) {
        let Some(replicator) = self.replicator.upgrade() else { return };
        for shard in replicator.shard_of_each_active_group() {
            let passed = replicator.read_barrier(&shard, Consistency::Linearizable, within).await;
            if !has_answered(&passed) {
                return;
            }
        }
        self.enter(Stage::Serving { awaits_vote: false });
    }

    /// Runs until the replicator is gone.
    async fn live(&self) -> Option<()> {
        let mut catching_up = std::pin::pin!(self.catch_up());
        while timeout(INTERVALS[0], &mut catching_up).await.is_err() {
            self.enter(self.early_stage(&self.status()?));
        }
        while self.awaits_vote(&self.status()?) {
            self.enter(Stage::Serving { awaits_vote: true });
            sleep(INTERVALS[0]).await;
        }
        loop {
            // The health is cheaper than the status of all groups. A validator can be added again.
            let is_member = self.replicator.upgrade()?.health() == Health::Ready
                || !is_outsider(&self.status()?);
            self.enter(if is_member {
                Stage::Serving { awaits_vote: false }
            } else {
                Stage::Removed
            });
            sleep(INTERVALS[1]).await;
        }
    }

    fn enter(&self, stage: Stage) {
        self.cycle.enter(self.end.get().copied().unwrap_or(stage));
    }

    fn status(&self) -> Option<Status> {
        let status = self.replicator.upgrade()?.status();
        if status.groups.first()?.membership.is_removed {
            self.end.get_or_init(|| Stage::Removed);
        }
        Some(status)
    }

    /// Returns the stage of a process that has not caught up yet.
    fn early_stage(&self, status: &Status) -> Stage {
        if self.known_policy.is_none_or(|known| self.policy_version() < known)
            || self.lacks_first_rule()
        {
            let waits = self.role.is_some() && status.groups.iter().all(|it| it.members.is_empty());
            if waits { Stage::Waiting } else { Stage::CatchingUp }
        } else if status.active_groups().all(|group| group.halt.is_some()) {
            // Writes fail at once, and should say why.
            Stage::Serving { awaits_vote: false }
        } else {
            Stage::Resuming
        }
    }

    /// Returns a number that grows with each change of any group's policy.
    fn policy_version(&self) -> u64 {
        self.shards.iter().flat_map(Shards::policies).map(|policy| policy.version()).sum()
    }

    /// Completes when the node has the rules and revocations from before its start.
    async fn catch_up(&self) -> Option<()> {
        loop {
            let replicator = self.replicator.upgrade()?;
            let shards = replicator.shard_of_each_active_group();
            let barriers = shards
                .iter()
                .map(|it| replicator.read_barrier(it, Consistency::Linearizable, ATTEMPT_TIMEOUT));
            let passed = join_unordered(barriers.collect()).await;
            // Each group has all revocations, so one without a quorum need not hold up a member.
            let has_rules = self.cycle.stage().admits(false) || passed.iter().all(has_answered);
            if has_rules && passed.iter().any(Result::is_ok) {
                match self.grant_admin(replicator).await {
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

    /// Returns whether `cluster.admin` is set, but some group allows everyone everything.
    fn lacks_first_rule(&self) -> bool {
        // An added group may not be founded yet.
        let policies = self.shards.iter().flat_map(Shards::policies);
        !self.admin.is_empty() && policies.take(self.home_groups).any(|it| !it.is_enforced())
    }

    /// Makes the first rule, before any client is served.
    async fn grant_admin(&self, replicator: Arc<dyn Replicator>) -> Result<(), Error> {
        let Some(shards) = self.shards.as_ref().filter(|_| self.lacks_first_rule()) else {
            return Ok(());
        };
        let session = Session::new(Arc::new(Caller::embedded(replicator, shards)))?;
        let grant = |policy: &mut Policy| match policy.is_enforced() {
            false => policy.grant(&self.admin, "*".parse()?, &[Right::Admin]),
            true => Ok(()),
        };
        Access::new(Kv::new(Arc::new(session), shards)).change(grant, ATTEMPT_TIMEOUT).await?;
        tracing::info!("found no access rules, so cluster.admin has turned them on");
        Ok(())
    }

    fn awaits_vote(&self, status: &Status) -> bool {
        let network = self.network.as_ref().and_then(Weak::upgrade);
        let addresses = network.map(|it| it.addresses()).unwrap_or_default();
        let has_own_address = |it: &NodeId| addresses.get(it) == addresses.get(&status.node);
        let is_to_vote = |group: &GroupStatus| match self.role {
            Some(ClusterRole::Voter) => true,
            Some(ClusterRole::Spare) => group.members.iter().any(has_own_address),
            _ => false,
        };
        is_outsider(status)
            || status.active_groups().any(|it| {
                it.membership.is_pending || is_to_vote(it) && !it.members.contains(&status.node)
            })
    }

    async fn keep_stored(&self, mut note: DataNote) {
        loop {
            let stage = self.cycle.stage();
            let text = match (self.end.get(), stage, self.known_policy) {
                (Some(Stage::Damaged), ..) => Some(DAMAGED.into()),
                (Some(_), ..) => Some(REMOVED.into()),
                (_, Stage::Serving { .. }, _) => {
                    Some(format!("{CAUGHT_UP}{}", self.policy_version()))
                }
                (.., known) => known.is_none().then(|| NEW.into()),
            };
            if let Some(text) = text {
                self.reports.set(ProblemKind::StageNotStored, note.write(&text).await.err());
            }
            let _ = timeout(INTERVALS[1], self.cycle.until(|now| *now != stage)).await;
        }
    }
}

/// Returns whether a group has caught up, or has stopped and so serves nothing.
fn has_answered(barrier: &Result<Position, ReadError>) -> bool {
    matches!(barrier, Ok(_) | Err(ReadError::Faulted { .. }))
}

/// Returns whether the node knows the members, and is none of them. A driver need not report any.
fn is_outsider(status: &Status) -> bool {
    status.groups.first().is_some_and(|it| !it.members.is_empty()) && !is_listed(status)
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
