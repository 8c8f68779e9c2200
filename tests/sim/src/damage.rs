//! Simulates whole nodes whose files get damaged, with power cuts while they heal.
//!
//! All damage of a run hits one machine. The exceptions are lost checkpoints, and damage to log
//! entries that checkpoints cover, which can hit all machines.

mod checkpoints;
mod injury;
mod outages;

use std::sync::Arc;
use std::time::Duration;

use quorate_host::DamagedNode;
use quorate_replicator::{DamageMetrics, NodeId, OpenError, Tolerance, Transport as _};
use quorate_storage::{Keep, SimDisk};
use tokio::time::{sleep, timeout};

use self::injury::{Injury, Target, blocks};
use crate::coverage::Coverage;
use crate::lockstep::in_paused_time;
use crate::simulation::Driver;
use crate::violation::{Checked, Violation, violation};
use crate::whole_nodes::ledger::Program;
use crate::whole_nodes::{Cluster, PATIENCE, SPARES, healing};

/// After this time without load, the inventory records every write. Damage to a write in the last
/// second before a power cut looks like a torn write.
const QUIET: Duration = Duration::from_secs(4);

/// Runs one seed, and passes a description of each fault to `trace`.
///
/// # Errors
///
/// Returns the first violated invariant.
pub fn run_damage(
    driver: Driver,
    seed: u64,
    trace: &mut dyn FnMut(&str),
) -> Result<Coverage, Violation> {
    in_paused_time(async {
        let mut cluster =
            Cluster::draw_among(driver, &[1, 2, 3, 3, 4, 4, 5], &[1, 1, 2, 3], seed, trace);
        cluster.hosts.config.scrub_interval = Duration::from_secs(5);
        cluster.hosts.config.log.segment_bytes >>= cluster.rng.u32(..3);
        let outcome = episodes(&mut cluster).await;
        cluster.end(outcome).await
    })
}

async fn episodes(cluster: &mut Cluster<'_>) -> Checked {
    cluster.start_all(Program::Usual).await?;
    cluster.check_ledgers().await?;
    if cluster.rng.u8(..3) == 0 {
        outages::interrupt_reads(cluster).await?;
    }
    if cluster.rng.u8(..4) == 0 {
        covered_log_everywhere(cluster).await?;
    }
    if !cluster.has_databases && cluster.rng.bool() && !checkpoints::lose(cluster).await? {
        cluster.record("cases for an operator");
        return Ok(());
    }
    let mut victim = cluster.any_running();
    let mut has_bad_spare = false;
    for successor in SPARES {
        let ms = cluster.rng.u64(..3000);
        cluster.run_for(ms).await?;
        cluster.draw_load();
        let injury = Injury::draw(&mut cluster.rng);
        cluster.log(&format!("{victim} will get the damage {injury}"));
        cluster.damaged.extend([victim, successor]);
        has_bad_spare |= injury.is_unreadable_spare();
        let mut episode = Episode { cluster, victim, successor, injury, has_bad_spare };
        let goes_on = match episode.cluster.rng.u8(..3) {
            0 => episode.while_running().await,
            kind => episode.while_stopped(kind == 1).await,
        }?;
        if !goes_on {
            cluster.record("cases for an operator");
            return Ok(());
        }
        victim = episode.victim;
        cluster.is_idle = false;
        cluster.check_ledgers().await?;
        cluster.check_findings()?;
    }
    Ok(())
}

/// All nodes lose power, and each returns with a flipped bit in a part of the log that its
/// checkpoints cover.
async fn covered_log_everywhere(cluster: &mut Cluster<'_>) -> Checked {
    cluster.record("covered log on all nodes");
    cluster.run_for(1000).await?;
    let mut places = Vec::new();
    for (id, disk) in &cluster.hosts.disks {
        let (path, bytes) = disk
            .files()
            .into_iter()
            .rfind(|(it, _)| it.starts_with("log/segment-"))
            .expect("the node has a log");
        places.extend(cluster.rng.choice(blocks(&bytes)).map(|at| (*id, path, at as u64)));
    }
    for group in cluster.groups().chain(cluster.groups()) {
        cluster.serves_in("a group takes no writes", group).await?;
    }
    sleep(QUIET).await;
    for node in cluster.running.values() {
        node.backend
            .admin()
            .checkpoint(PATIENCE)
            .await
            .or_else(|error| violation(error.to_string()))?;
    }
    cluster.run_for(1500).await?;
    for (id, path, at) in places {
        cluster.crash(id).await;
        cluster.damaged.insert(id);
        if cluster.hosts.disks[&id].files().contains_key(&path) {
            cluster.hosts.disks[&id].flip_bits(&path, at, 1);
        }
    }
    for id in cluster.ids.clone() {
        interrupt_starts(cluster, id).await;
        cluster.start(id, Program::Usual).await?;
    }
    cluster.check_ledgers().await
}

/// Starts a stopped node up to three times, and cuts its power at a random operation.
async fn interrupt_starts(cluster: &mut Cluster<'_>, id: NodeId) {
    for _ in 0..cluster.rng.u8(..4) {
        schedule_cut(cluster, id);
        match cluster.try_start(id, Program::Usual).await {
            Ok(()) => cluster.crash(id).await,
            Err(_) => {
                cluster.record("power cuts during starts");
                cluster.hosts.disks[&id].reboot(Keep::Random);
            }
        }
    }
}

fn schedule_cut(cluster: &mut Cluster<'_>, id: NodeId) {
    let disk = &cluster.hosts.disks[&id];
    disk.cut_at(disk.ops() + cluster.rng.u64(..200));
}

/// One damaged file. Its methods return whether the run can go on without an operator.
struct Episode<'a, 'b> {
    cluster: &'a mut Cluster<'b>,
    victim: NodeId,
    /// The id under which a Raft node joins again.
    successor: NodeId,
    injury: Injury,
    /// Whether an unreadable sector can come to follow the last block, and so hide another one.
    has_bad_spare: bool,
}

impl Episode<'_, '_> {
    fn disk(&self) -> SimDisk {
        self.cluster.hosts.disks[&self.victim].clone()
    }

    async fn while_running(&mut self) -> Checked<bool> {
        self.cluster.record("damage to running nodes");
        let (id, target) = (self.victim, self.injury.target);
        let metrics = |it: &Cluster<'_>| it.running[&id].backend.admin().metrics().damage;
        let scrubs = metrics(self.cluster).scrubs + 2;
        self.injury.inflict(&self.disk());
        // A validator drops its last entry only after the next write.
        self.cluster.is_idle &= self.cluster.hosts.driver != Driver::Quorum
            || !matches!(target, Target::Log | Target::LogEnd);
        let is_interrupted = self.cluster.rng.u8(..3) == 0;
        let is_done = |it: DamageMetrics| match it.is_unmended {
            true => is_interrupted || target == Target::Checkpoint,
            false => it.scrubs >= scrubs,
        };
        self.cluster.until("the damage is never mended", |it| is_done(metrics(it))).await?;
        let is_mended = !metrics(self.cluster).is_unmended;
        if !is_mended {
            self.cluster.doomed = Some(id);
            schedule_cut(self.cluster, id);
            let ms = self.cluster.rng.u64(..3000);
            self.cluster.run_for(ms).await?;
        }
        self.cluster.crash(id).await;
        self.cluster.doomed = None;
        self.revive(is_mended, &[]).await
    }

    /// With `has_laggards`, some nodes miss the last writes, and return before the intact ones.
    async fn while_stopped(&mut self, has_laggards: bool) -> Checked<bool> {
        self.cluster.record("damage to stopped nodes");
        let others =
            Vec::from_iter(self.cluster.ids.iter().copied().filter(|it| *it != self.victim));
        let (laggards, late) = if has_laggards {
            others.split_at(self.cluster.failures_tolerated())
        } else {
            (&[][..], &[][..])
        };
        for id in laggards {
            self.cluster.crash(*id).await;
        }
        self.cluster.serves("a quorum takes no writes").await?;
        let target = self.injury.target;
        if matches!(target, Target::Log | Target::LogEnd) {
            sleep(QUIET).await;
        }
        for id in late.iter().chain([&self.victim]) {
            self.cluster.crash(*id).await;
        }
        self.injury.inflict(&self.disk());
        for id in laggards {
            self.cluster.start(*id, Program::Usual).await?;
        }
        self.revive(matches!(target, Target::Spare | Target::Inventory | Target::Note), late).await
    }

    /// Starts the victim, and then the `late` nodes.
    async fn revive(&mut self, must_start: bool, late: &[NodeId]) -> Checked<bool> {
        let id = self.victim;
        interrupt_starts(self.cluster, id).await;
        let mut started = self.cluster.try_start(id, Program::Usual).await;
        if matches!(started, Err(OpenError::Restore(_))) {
            started = self.cluster.try_start(id, Program::Usual).await;
        }
        match started {
            Ok(()) => {
                if self.cluster.running[&id].backend.admin().metrics().damage.found > 0 {
                    self.cluster.record("starts that mend");
                }
                self.cluster.run_for(1000).await?;
                self.start_all(late).await?;
                self.cluster.until_ready().await.map(|()| true)
            }
            Err(error) if must_start && !self.has_bad_spare => {
                violation(format!("{id} cannot start: {error}"))
            }
            Err(_) if self.injury.target == Target::Manifest || self.cluster.ids.len() == 1 => {
                Ok(false)
            }
            Err(error) => self.rejoin(late, &error).await,
        }
    }

    async fn start_all(&mut self, ids: &[NodeId]) -> Checked {
        for id in ids {
            self.cluster.start(*id, Program::Usual).await?;
        }
        Ok(())
    }

    async fn rejoin(&mut self, late: &[NodeId], cause: &OpenError) -> Checked<bool> {
        let (id, is_needed) = (self.victim, self.cluster.failures_tolerated() == 0);
        if (is_needed || !late.is_empty()) && self.set_aside(QUIET).await.is_some() {
            return violation(format!("{id} waits for no quorum after: {cause}"));
        }
        if is_needed {
            return Ok(false);
        }
        self.start_all(late).await?;
        if self.cluster.rng.bool() {
            schedule_cut(self.cluster, id);
            self.set_aside(PATIENCE).await;
            self.disk().reboot(Keep::Random);
        }
        let outcome = self.set_aside(PATIENCE).await;
        if !matches!(outcome, Some(Ok(()))) {
            return violation(format!("{id} keeps its damaged data: {outcome:?}"));
        }
        self.cluster.record("nodes that join again");
        self.cluster.volumes.remove(&id);
        if self.cluster.hosts.driver == Driver::Quorum {
            return self.cluster.start(id, Program::Usual).await.map(|()| true);
        }
        self.cluster.hosts.disks.insert(self.successor, self.disk());
        self.cluster.ids.retain(|it| *it != id);
        self.victim = self.successor;
        healing::admit(self.cluster, self.victim, Some(id)).await.map(|()| true)
    }

    /// Returns `None` if the victim still waits for its peers.
    async fn set_aside(&self, within: Duration) -> Option<Result<(), OpenError>> {
        let damaged = match DamagedNode::find(Arc::new(self.disk()), &self.cluster.hosts.config) {
            Ok(Some(damaged)) => damaged,
            found => return Some(found.map(drop)),
        };
        let tolerance = if self.cluster.hosts.driver == Driver::Quorum {
            Tolerance::Lies
        } else {
            Tolerance::Crashes
        };
        let transport = self.cluster.hosts.hub.connect(self.victim);
        let outcome = timeout(within, damaged.set_aside(&*transport, tolerance, None)).await;
        transport.close().await;
        outcome.ok()
    }
}
